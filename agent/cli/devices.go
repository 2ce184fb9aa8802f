package cli

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/human"
)

const devicesHelp = `Devices lists the MQTT clients of the whole site: those that are connected,
those that are offline but have a session, and those that were rejected, with
the reason.

    $ cistern devices press-7
    $ cistern devices 10.0.0.17
    $ cistern devices --json | jq '.devices[] | select(.rejected)'

FILTER matches part of the client id, user, address or reason. --node NAME lists
only the devices of one gateway.

SEEN is the time since the device's last packet. PER MIN is its message rate
over roughly the last minute. QoS lists the levels it uses: at QoS 0 the device
gets no acknowledgment and does not resend a lost message. --wide adds the user
and the number of messages on the current connection.
`

func newDevices() *cobra.Command {
	var wide bool
	c := readCommand(&cobra.Command{
		Use:   "devices [FILTER]",
		Short: "list devices: connected, offline or rejected",
		Long:  devicesHelp,
		Args:  arguments(0, 1, "one FILTER at most"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		list, err := client.Devices(c.Context(), strings.Join(args, ""))
		if err != nil {
			return err
		}
		return printResult(c, list, func(b *strings.Builder, _ colors, list *api.DeviceList) { showDevices(b, list, wide) })
	})
	wideFlag(c, &wide)
	c.AddCommand(newDevicesForget())
	return withJSON(c)
}

// Maximum lengths of a client id and a gateway name in an 80-column table.
const maxClient, maxGateway = 15, 11

func showDevices(b *strings.Builder, list *api.DeviceList, wide bool) {
	t := table{left: []int{1, 2, 3, 7}, wide: wide}
	head := []string{"CLIENT", "STATE", "GATEWAY", "ADDRESS", "SEEN", "PER MIN", "QoS"}
	if wide {
		head = append(head, "USER", "MESSAGES")
	}
	t.row(head...)
	var notes human.Groups
	for _, d := range list.Devices {
		state, messages, rate := "offline", "-", "-"
		switch {
		case d.Connected:
			state, messages, rate = "connected", human.Count(d.Messages), human.Count(int64(math.Round(d.Rate*60)))
		case d.Rejected != "":
			state = "rejected"
		}
		seen := "-"
		if !d.Seen.IsZero() {
			seen = human.Age(max(0, time.Since(d.Seen)))
		}
		name := orDash(human.Printable(d.Client))
		cells := []string{name, state, orDash(d.Gateway), orDash(d.Address), seen, rate, qosText(d.QoS)}
		if wide {
			cells = append(cells, orDash(human.Printable(d.User)), messages)
		} else {
			cells[0], cells[2] = clip(cells[0], maxClient), clip(cells[2], maxGateway)
		}
		t.row(cells...)
		notes.Add(name, rejection(&d))
	}
	if len(list.Devices) == 0 {
		writeLine(b, "no such device is connected, is rejected, or has a session")
	} else {
		t.write(b)
	}
	writeNotes(b, &notes)
	if more := list.Total - len(list.Devices); more > 0 {
		writeLine(b, "and %s; use a filter to find them", human.Plural(int64(more), "more device"))
	}
	if len(list.Unreachable) > 0 {
		writeLine(b, "no response from %s: devices there are not listed", strings.Join(list.Unreachable, ", "))
	}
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
connect with the id becomes its owner.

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
