package warn

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/problem"
	"cistern/gossip/base/human"
)

// problemsShown is the number of problems listed in a warning's detail.
const problemsShown = 3

// CheckDevices sets and clears the warnings about devices that can't connect, and about rejected messages and
// subscriptions.
func CheckDevices(h *Health, m *api.MQTT) {
	for _, code := range append([]api.Code{api.FileInvalid, api.CertificateExpiring, api.CertificateUnusable}, api.DeviceCodes...) {
		var all []string
		var subject api.Subject
		for _, t := range m.Problems {
			if t.Kind == string(code) {
				all = append(all, problemText(&t))
				subject = api.Subject{Device: human.Shorten(t.Client, api.MaxReportName), User: human.Shorten(t.User, api.MaxReportName)}
			}
		}
		if len(all) > 1 {
			subject = api.Subject{}
		}
		if more := len(all) - problemsShown; more > 0 {
			all = append(all[:problemsShown], fmt.Sprintf("and %d more in `cistern status --json`", more))
		}
		h.Update(code, len(all) > 0, "%s", strings.Join(all, "; "))
		h.SetSubject(code, subject)
	}
}

// CheckRoster sets and clears the warnings about devices that have stopped, and sets m.DevicesOffline.
func CheckRoster(h *Health, m *api.MQTT, r *roster.Roster) {
	total, first := r.Missing(problemsShown)
	m.DevicesOffline = int64(total)
	var all []string // without ages, so that all gateways of a site have the same detail
	var subject api.Subject
	for _, d := range first {
		name := human.Shorten(human.Printable(d.Client), api.MaxReportName)
		reason, _, _ := strings.Cut(d.LastDisconnect.Reason, ":")
		if d.SleepSeconds > 0 {
			reason = "usually back within " + human.Seconds(float64(d.SleepSeconds))
		}
		all = append(all, fmt.Sprintf("%s (%s)", name, reason))
		if total == 1 {
			subject.Device = name
		}
	}
	if more := total - len(first); more > 0 {
		all = append(all, fmt.Sprintf("and %s more in `cistern devices`", human.Count(more)))
	}
	h.Update(api.DevicesOffline, total > 0, "%s", strings.Join(all, ", "))
	h.SetSubject(api.DevicesOffline, subject)

	length, usual, silent := r.Silence()
	h.Update(api.DevicesSilent, silent, "none for %s, although this site rarely pauses for more than %s",
		human.Age(length.Truncate(time.Minute)), human.Age(usual.Round(5*time.Second)))
}

// problemText describes a problem in one sentence.
func problemText(t *problem.Problem) string {
	text := t.Reason
	if device := deviceText(t); device != "" {
		text = device + ": " + text
	}
	switch {
	case t.Count == 0:
		return text
	case t.Kind == problem.DevicesLimited:
		text += fmt.Sprintf(", %s rejected", human.Count(t.Count))
	default:
		text += ", " + human.Plural(t.Count, "time")
	}
	if age := time.Since(t.Last); age >= time.Minute {
		text += fmt.Sprintf(", last %s ago", human.Age(age))
	}
	return text
}

// deviceText names the device that has the problem, such as press-7 (user "press7", 10.0.0.17), topic
// a/b.
func deviceText(t *problem.Problem) string {
	user := ""
	if t.User != "" {
		user = fmt.Sprintf("user %q", t.User)
	}
	known := slices.DeleteFunc([]string{t.Client, user, t.Address}, func(s string) bool { return s == "" })
	text := strings.Join(known, ", ")
	if len(known) > 1 {
		text = fmt.Sprintf("%s (%s)", known[0], strings.Join(known[1:], ", "))
	}
	if t.Topic != "" {
		text += ", topic " + t.Topic
	}
	return text
}
