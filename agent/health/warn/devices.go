package warn

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/bridge/problem"
	"cistern/gossip/base/human"
)

// checkDevices covers what the servers have rejected.
func (c *check) checkDevices() {
	c.when(c.SessionError != "", api.TaskFailed, "Devices may miss messages while offline, because their sessions are not stored: %s.", c.SessionError)
	c.when(c.RetainedError != "", api.QuotaExceeded, "In the last day, %s. Delete retained messages with `mosquitto_pub -h GATEWAY -r -n -t TOPIC`.", c.RetainedError)
	c.when(c.RetainedInMemory, api.TaskFailed, "Some retained messages are only in memory, because no copy can be written. Free up space before you stop the gateway.")
	for i := range c.MQTT.Problems {
		p := &c.MQTT.Problems[i]
		f := c.checkProblem(p)
		f.Subject = api.Subject{WrongPassword: f.WrongPassword}
		if f.count == 1 {
			f.Device = human.Shorten(p.Client, api.MaxReportName)
			f.User = human.Shorten(p.User, api.MaxReportName)
		}
	}
}

func (c *check) checkProblem(p *problem.Problem) *finding {
	who := deviceText(p)
	often := times(p.Count)
	// A rejection is over once it is overdue, judging by how often it has recurred.
	unlessOver := func(code api.Code) api.Code {
		if p.Count > 0 && c.now.Sub(p.Last) > overAfter+2*p.LongestPause {
			return api.RecentFault
		}
		return code
	}
	switch p.Kind {
	case problem.CertificateUnusable:
		return c.raise(api.ListenerDown, "TLS does not work, because %s. Put a valid certificate and its key in cert_file and key_file.", p.Reason)
	case problem.CertificateExpiring:
		return c.raise(api.CertificateExpiring, "%s.", human.Capitalize(p.Reason))
	case problem.FileInvalid:
		return c.raise(api.ConfigInvalid, "A file has errors, so its last valid version stays in use: %s.", p.Reason)
	case problem.BridgeLoop:
		return c.raise(unlessOver(api.ConfigInvalid), "The bridge %s was rejected: %s. Give it and the gateway's [[bridge]] topics that don't overlap.", who, p.Reason)
	case problem.ClientIDShared:
		return c.raise(api.ClientIDShared, "The ID %q is not unique: %s.", p.Client, p.Reason)
	case problem.SubscriptionsRejected: // the device goes on missing messages without asking again
		return c.raise(api.RequestsRejected, "The gateway denied a subscription by %s: %s.", who, p.Reason)
	case problem.MessagesRejected:
		return c.raise(unlessOver(api.RequestsRejected), "The gateway rejected %s from %s: %s.", human.Plural(p.Count, "message"), who, p.Reason)
	case problem.MessagesWithheld:
		return c.raise(unlessOver(api.RequestsRejected), "The gateway could not keep %s from %s: %s.", human.Plural(p.Count, "message"), who, p.Reason)
	case problem.KafkaRequestRejected:
		return c.raise(unlessOver(api.RequestsRejected), "The gateway rejected a request from %s: %s. Configure the client for Kafka 2.8.", who, p.Reason)
	case problem.QuotaExceeded, problem.DevicesLimited:
		return c.raise(unlessOver(api.QuotaExceeded), "A limit has affected %s %s: %s.", who, often, p.Reason)
	case problem.AccessRevoked:
		return c.raise(unlessOver(api.DevicesRejected), "The credentials of %s are no longer valid (%s).", who, p.Reason)
	}
	if p.Count == 0 {
		return c.raise(api.DevicesRejected, "Logins fail: %s.", p.Reason)
	}
	code := unlessOver(api.DevicesRejected)
	sentence := fmt.Sprintf("The gateway rejected %s %s: %s.", who, often, p.Reason)
	if code != api.DevicesRejected || !p.WrongPassword {
		return c.add(code, "rejected", sentence)
	}
	f := c.add(code, "wrong password", sentence)
	f.Warning = api.WrongPassword
	f.WrongPassword = true
	return f
}

// deviceText names the device that has the problem, such as press-7 (user "press7", 10.0.0.17, topic a/b).
func deviceText(p *problem.Problem) string {
	known := []string{p.Client}
	if p.User != "" {
		known = append(known, fmt.Sprintf("user %q", p.User))
	}
	known = slices.DeleteFunc(append(known, p.Address), func(s string) bool { return s == "" })
	if len(known) == 0 {
		known = []string{"devices"}
	}
	if p.Topic != "" {
		known = append(known, "topic "+p.Topic)
	}
	if len(known) == 1 {
		return known[0]
	}
	return fmt.Sprintf("%s (%s)", known[0], strings.Join(known[1:], ", "))
}

// checkRoster covers the devices that have stopped. The details have no ages, so that all gateways of a site agree.
func (c *check) checkRoster() {
	if c.Roster == nil {
		return
	}
	total, first := c.Roster.Missing(2)
	var names []string
	for _, d := range first {
		names = append(names, human.Shorten(human.Printable(d.Client), api.MaxReportName))
	}
	switch length, usual, isSilent := c.Roster.Silence(); {
	case total > 1:
		c.raise(api.DevicesOffline, "They include %s and %s. `cistern devices` has the reasons.", names[0], names[1])
	case total == 1 && first[0].SleepSeconds > 0:
		c.raise(api.DevicesOffline, "%s is usually back within %s.", names[0], human.Seconds(float64(first[0].SleepSeconds))).Device = names[0]
	case total == 1:
		reason, _, _ := strings.Cut(first[0].LastDisconnect.Reason, ":")
		c.raise(api.DevicesOffline, "%s has not reconnected (%s).", names[0], reason).Device = names[0]
	case isSilent:
		c.raise(api.DevicesOffline, "No message has arrived for %s, although this site rarely pauses for more than %s.",
			human.Age(length.Truncate(time.Minute)), human.Age(usual.Round(5*time.Second)))
	}
}
