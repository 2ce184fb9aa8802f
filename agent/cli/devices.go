package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const devicesHelp = `Devices lists the MQTT clients of the whole site: those that are connected,
those that are offline, and those that were rejected. Devices with a problem
come first, and the reasons follow the table.

    $ cistern devices press-7
    $ cistern devices 10.0.0.17
    $ cistern devices --json | jq '.devices[] | select(.absence == "unexpected")'

FILTER matches part of the client id, user, address or rejection reason. If it
matches one device, or is a whole client id, the command also shows that
device's last message, its own last value on each topic, its connection and
its session. --node NAME omits the devices that are connected to other gateways.

A device is "silent" if it is connected but has stopped publishing, and
"offline" if it died or has missed its schedule. It has "left" if it said
goodbye, stayed only for a moment, or was dismissed, and is "asleep" if it
connects at regular intervals. It stays listed for a week.

SENT is the time since the device's last message; pings don't count. PER MIN is
its recent message rate. QoS lists the levels it uses: at QoS 0 it does not
resend a lost message. --wide adds the time since its last packet (SEEN), the
user, and the number of messages on the current connection.
`

func newDevices() *cobra.Command {
	var wide bool
	c := readCommand(&cobra.Command{
		Use:   "devices [FILTER]",
		Short: "list devices: connected, offline or rejected",
		Long:  devicesHelp,
		Args:  arguments(0, 1, "one FILTER at most"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		list, err := findDevices(c.Context(), client, strings.Join(args, ""))
		if err != nil {
			return err
		}
		return printResult(c, list, func(b *strings.Builder, _ colors, list *api.DeviceList) { showDevices(b, list, wide) })
	})
	wideFlag(c, &wide)
	c.AddCommand(newDevicesForget())
	return withJSON(c)
}

// findDevices returns the devices that match filter. If it singles out a client id, those with the id have a Session
// and the values of their topics.
func findDevices(ctx context.Context, client *api.Client, filter string) (*api.DeviceList, error) {
	list, err := client.Devices(ctx, api.DeviceQuery{Filter: filter})
	if err != nil || filter == "" {
		return list, err
	}
	id := filter // "press-1" also matches press-10
	if len(list.Devices) == 1 {
		id = list.Devices[0].Client
	}
	if id == "" || !slices.ContainsFunc(list.Devices, func(d api.Device) bool { return d.Client == id }) {
		return list, nil
	}
	details, err := client.Devices(ctx, api.DeviceQuery{Filter: filter, Client: id, Values: true})
	if errors.Is(err, fault.Invalid) { // the gateway runs an earlier version
		details, err = client.Devices(ctx, api.DeviceQuery{Filter: filter, Client: id})
	}
	if err != nil || len(details.Devices) == 0 {
		return list, err
	}
	others := slices.DeleteFunc(list.Devices, func(d api.Device) bool { return d.Client == id })
	list.Time = details.Time
	list.Devices = slices.Concat(details.Devices, others)
	return list, nil
}

// Maximum lengths of a client id and a gateway name in an 80-column table.
const maxClient, maxGateway = 15, 11

func showDevices(b *strings.Builder, list *api.DeviceList, wide bool) {
	t := table{left: []int{1, 2, 3, 8}, wide: wide}
	head := []string{"CLIENT", "STATE", "GATEWAY", "ADDRESS", "SENT", "PER MIN", "QoS"}
	if wide {
		head = append(head, "SEEN", "USER", "MESSAGES")
	}
	t.row(head...)
	var notes human.Groups
	for _, d := range list.Devices {
		messages := "-"
		rate := "-"
		if d.Connected {
			messages = human.Count(d.Messages)
			rate = human.Count(int64(math.Round(d.Rate * 60)))
		}
		sent := ageOrDash(d.Published, list.Time)
		if d.Connected && d.Messages == 0 && d.Published.IsZero() {
			sent = "never"
		} else if d.PublishedStale {
			sent = "≤" + sent
		}
		name := orDash(human.Printable(d.Client))
		cells := []string{name, deviceState(&d), orDash(cmp.Or(d.Gateway, d.LastGateway)), orDash(d.Address), sent, rate, qosText(d.QoS)}
		if wide {
			cells = append(cells, ageOrDash(d.Seen, list.Time), orDash(human.Printable(d.User)), messages)
		} else {
			cells[0], cells[2] = clip(cells[0], maxClient), clip(cells[2], maxGateway)
		}
		t.row(cells...)
		notes.Add(name, rejection(&d))
		if d.Absence == status.AbsenceUnexpected && d.Session == nil {
			notes.Add(name, "offline since "+timeOfDay(d.Seen, list.Time)+", "+human.Printable(d.LastDisconnect.Reason))
		}
	}
	if len(list.Devices) == 0 {
		writeLine(b, "no such device is connected, offline or rejected")
	} else {
		t.write(b)
	}
	writeNotes(b, &notes)
	if more := list.Total - len(list.Devices); more > 0 {
		writeLine(b, "and %s; use a filter to find them", human.Plural(int64(more), "more device"))
	}
	if len(list.Unreachable) > 0 {
		writeLine(b, "no response from %s: its devices may be missing from this list", strings.Join(list.Unreachable, ", "))
	}
	for i := range list.Devices {
		if d := &list.Devices[i]; d.Session != nil {
			showDevice(b, d, list.Time)
		}
	}
}

// ageOrDash returns how long before now t was, or "-" for the zero time.
func ageOrDash(t, now time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return human.Age(max(0, now.Sub(t)))
}

func deviceState(d *api.Device) string {
	switch {
	case d.Silent:
		return "silent"
	case d.Connected:
		return "connected"
	case d.Rejected != "":
		return "rejected"
	case d.Absence == status.AbsenceUnexpected, d.LastDisconnect.Reason == "":
		return "offline"
	case d.SleepSeconds > 0:
		return "asleep"
	}
	return "left"
}

// showDevice prints the details of a device that has a Session.
func showDevice(b *strings.Builder, d *api.Device, now time.Time) {
	fmt.Fprintf(b, "\n%s\n", human.Printable(d.Client))
	var fields pairs
	defer fields.write(b, colors{})
	field := func(label, text string) { fields.add("  "+label, human.Printable(text)) }
	when := func(t time.Time) string {
		return fmt.Sprintf("%s (%s ago)", timeOfDay(t, now), ageOrDash(t, now))
	}
	switch {
	case d.Published.IsZero():
		field("last message", "none known")
	case d.PublishedStale:
		field("last message", when(d.Published)+", or later")
	default:
		field("last message", when(d.Published))
	}
	label := "topics"
	for _, line := range topicLines(d, now) {
		field(label, line)
		label = ""
	}
	switch {
	case d.Connected:
		field("last packet", when(d.Seen))
		field("connected since", when(d.Since))
	case d.PublishedStale:
		field("offline since", when(d.Seen)+", or later")
	case !d.Seen.IsZero():
		field("offline since", when(d.Seen))
	}
	if last := d.LastDisconnect; last.Reason != "" {
		field("last disconnect", when(last.Time)+", "+last.Reason)
	} else {
		field("last disconnect", "none known")
	}
	if d.SleepSeconds > 0 {
		field("schedule", "usually back within "+human.Seconds(float64(d.SleepSeconds)))
	}
	if d.User != "" {
		field("user", d.User)
	}
	if d.Protocol != "" {
		keepAlive := "none"
		if d.KeepAliveSeconds > 0 {
			keepAlive = fmt.Sprintf("%ds", d.KeepAliveSeconds)
		}
		field("protocol", "MQTT "+d.Protocol)
		field("keep-alive", keepAlive)
	}
	if d.Persistent {
		field("session", "persistent")
	} else {
		field("session", "clean: it ends with the connection")
	}
	if d.Session.Unknown {
		field("queue", "unknown")
		field("subscriptions", "unknown")
		return
	}
	field("queue", queuedText(d.Session)+", "+human.Count(d.Session.InFlight)+" in flight")
	label = "subscriptions"
	for _, s := range d.Session.Subscriptions {
		field(label, fmt.Sprintf("%s (QoS %d)", s.Filter, s.QoS))
		label = ""
	}
	if len(d.Session.Subscriptions) == 0 {
		field(label, "none")
	}
}

// topicLines describes a device's topics and their latest values.
func topicLines(d *api.Device, now time.Time) (lines []string) {
	for _, topic := range d.Topics {
		i := slices.IndexFunc(d.Latest, func(v api.TopicValue) bool { return v.Topic == topic })
		if i < 0 {
			lines = append(lines, topic+" (no value found)")
			continue
		}
		v := d.Latest[i]
		age := ageOrDash(v.Time, now) + " ago"
		if v.TimeUncertain {
			age += "?"
		}
		lines = append(lines, fmt.Sprintf("%s = %s (%s)", topic, valueText(v.Payload), age))
	}
	if d.MoreTopics {
		lines = append(lines, "and others")
	}
	if d.LatestProblem != "" {
		lines = append(lines, "values may be missing or outdated: "+d.LatestProblem)
	}
	return lines
}

// valueText returns the start of a payload.
func valueText(p api.Payload) string {
	const maxCharacters, maxBinaryBytes = 200, 16
	switch {
	case p.Size == 0:
		return "(empty)"
	case p.Binary != nil:
		return fmt.Sprintf("(binary) %s", clip(fmt.Sprintf("% x", p.Binary), 3*maxBinaryBytes+1))
	}
	return clip(p.Text, maxCharacters)
}

func queuedText(s *status.Session) string {
	switch {
	case !s.Incomplete:
		return human.Count(s.Queued) + " waiting"
	case s.Queued > 0:
		return "at least " + human.Count(s.Queued) + " waiting"
	}
	return "an unknown number waiting"
}

// clip returns at most n characters of s. The last one is an ellipsis if s is longer.
func clip(s string, n int) string {
	if all := []rune(s); len(all) > n {
		return string(all[:n-1]) + "…"
	}
	return s
}

// qosText returns levels of QoS, such as "0,1", or "-".
func qosText(levels []int) string {
	return orDash(strings.ReplaceAll(strings.Trim(fmt.Sprint(levels), "[]"), " ", ","))
}

// rejection describes why a device or its messages are rejected, or returns "".
func rejection(d *api.Device) string {
	if d.Rejected == "" {
		return ""
	}
	return "rejected " + human.Plural(d.RejectedCount, "time") + ": " + human.Printable(d.Rejected)
}

const devicesForgetHelp = `Forget deletes the sessions of all users with a client id, on all gateways of
the site. The device does not receive the messages it has missed, and its will
is not published. If it is connected, it is disconnected. The next user to
connect with the id becomes its owner. An offline device is no longer listed.

    $ cistern devices forget press-7

To keep a device out, remove its user: see "cistern user remove".
`

func newDevicesForget() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "forget ID",
		Short: "delete the session of a client id and release the id",
		Long:  devicesForgetHelp,
		Args:  arguments(1, 1, "one client ID"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		if err := api.ForgetDevice.Send(c.Context(), client, api.DeviceRequest{Client: args[0]}); err != nil {
			return err
		}
		return printf(c, "%s is forgotten\n", human.Printable(args[0]))
	})
}
