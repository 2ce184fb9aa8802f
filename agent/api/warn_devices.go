package api

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/bridge/problem"
	"cistern/gossip/base/human"
)

// problemsShown is the number of problems that the detail of a warning names.
const problemsShown = 3

// deviceCodes are the kinds of problem.Problem that name devices.
var deviceCodes = []Code{DevicesRefused, AccessEnded, DevicesLimited, ShareUsedUp, ClientIDShared, MessagesRefused, SubscriptionsRefused, BridgeLoop, KafkaRequestRefused}

// withoutDevices returns d without client ids, users and topics. A client id is enough to disturb its device.
func withoutDevices(d Document) *Document {
	d.MQTT.Problems, d.LastReports, d.Health = nil, nil, slices.Clone(d.Health)
	for i, w := range d.Health {
		if slices.Contains(deviceCodes, w.Code) || slices.Contains([]Code{SessionsNotKept, RetainedNotKept, UsersIgnored, UsersUnsigned}, w.Code) {
			d.Health[i].Detail, d.Health[i].Subject = "`cistern status` has the names", Subject{}
		}
		if w.Device != "" && strings.Contains(d.Summary.Text, w.Device) {
			d.Summary.Text = "`cistern status` has the verdict."
		}
	}
	return &d
}

// WarnOfDevices sets and clears the warnings about devices that can't connect, and about
// messages and subscriptions that are refused.
func WarnOfDevices(h *Health, m *MQTT) {
	for _, code := range append([]Code{FileWrong, CertificateExpires, CertificateUnusable}, deviceCodes...) {
		var all []string
		var subject Subject
		for _, t := range m.Problems {
			if t.Kind == string(code) {
				all = append(all, problemText(&t))
				subject = Subject{Device: shorten(t.Client, reportNameMax), User: shorten(t.User, reportNameMax)}
			}
		}
		if len(all) > 1 {
			subject = Subject{}
		}
		if more := len(all) - problemsShown; more > 0 {
			all = append(all[:problemsShown], fmt.Sprintf("and %d more in `cistern status --json`", more))
		}
		h.Update(code, len(all) > 0, "%s", strings.Join(all, "; "))
		h.SetSubject(code, subject)
	}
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
		text += fmt.Sprintf(", %s turned away", human.Count(t.Count))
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
