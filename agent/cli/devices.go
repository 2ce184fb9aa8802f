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

const devicesHelp = `Devices lists the MQTT clients of the whole site: the connected ones, those that
are away and have a session, and those that are refused, with the reason.

    $ cistern devices press-7
    $ cistern devices 10.0.0.17
    $ cistern devices --json | jq '.devices[] | select(.rejected)'

FILTER is a part of the client id, the user, the address or the reason.
--node NAME lists only the devices of one gateway.

SEEN is the time since the last packet of the device. PER MIN is the rate of its
messages over about the last minute. QoS lists their levels: at 0 the device
gets no confirmation, and does not repeat a lost message. --wide adds the user,
and the messages of the present connection.
`

func newDevices() *cobra.Command {
	var wide bool
	c := readCommand(&cobra.Command{
		Use:   "devices [FILTER]",
		Short: "find a device: is it connected, where, is it refused?",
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

// Characters of a client id, and of a gateway's name, in a table of 80 columns.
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
		state, messages, rate := "away", "-", "-"
		switch {
		case d.Connected:
			state, messages, rate = "connected", human.Count(d.Messages), human.Count(int64(math.Round(d.Rate*60)))
		case d.Rejected != "":
			state = "refused"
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
		writeLine(b, "no such device is connected, is refused, or has a session")
	} else {
		t.write(b)
	}
	writeNotes(b, &notes)
	if more := list.Total - len(list.Devices); more > 0 {
		writeLine(b, "and %s; a filter finds them", human.Plural(int64(more), "more device"))
	}
	if len(list.Unreachable) > 0 {
		writeLine(b, "no answer from %s: devices there are not listed", strings.Join(list.Unreachable, ", "))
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

// rejection describes why a device or its messages are refused, or returns "".
func rejection(d *api.Device) string {
	if d.Rejected == "" {
		return ""
	}
	return "refused " + human.Plural(d.RejectedCount, "time") + ": " + human.Printable(d.Rejected)
}

const devicesForgetHelp = `Forget ends the sessions of all users with a client id, at all gateways of the
site. The device does not get the messages that it has missed, and its will is
not published. If it is connected, it is disconnected. The next user that
connects with the id becomes its owner.

    $ cistern devices forget press-7

To keep a device out, remove its user: see "cistern user remove".
`

func newDevicesForget() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "forget ID",
		Short: "end the session of a client id, and free the id",
		Long:  devicesForgetHelp,
		Args:  arguments(1, 1, "one client ID"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		if err := api.ForgetDevice.Send(c.Context(), client, api.DeviceOrder{Client: args[0]}); err != nil {
			return err
		}
		return printf(c, "%s is forgotten\n", human.Printable(args[0]))
	})
}
