package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
	"cistern/gossip/base/human"
)

const boardHelp = `Board lists the hardware that can be used in the [board] section of the config:
LEDs and GPIO chips. It also shows the wear of SD cards and other disks. None of
this hardware is required.

    $ cistern board
    $ cistern board --json | jq '.disks[] | select(.pre_eol != "normal")'

Board changes nothing, requests no GPIO line, and needs no running gateway. It
shows the bytes written to a disk since boot; ` + "`cistern status --wide`" + ` shows
those of the last day. ` + "`cistern config --all`" + ` prints the [board] options.
`

// boardInfo is the output of --json. Fields may be added, but never renamed.
type boardInfo struct {
	*hardware.Report
	LEDs    []board.NamedLED `json:"leds"`
	Chips   []board.Chip     `json:"gpio_chips"`
	Problem string           `json:"gpio_problem,omitempty"`
}

func newBoard() *cobra.Command {
	return withJSON(&cobra.Command{
		Use:   "board",
		Short: "list the LEDs, GPIO chips and disks of this host",
		Long:  boardHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			h := &boardInfo{Report: board.ReadReport("/"), LEDs: board.LEDs("/")}
			var err error
			if h.Chips, err = board.Chips(); err != nil {
				h.Problem = err.Error()
			}
			return printResult(c, h, showHardware)
		},
	})
}

// showHardware prints a line for each disk, LED and GPIO chip.
func showHardware(b *strings.Builder, p colors, h *boardInfo) {
	var t pairs
	boardLines(&t, &api.Board{Report: *h.Report})
	for i := range h.Disks {
		t.add("disk", diskLine(&h.Disks[i]))
	}
	for _, l := range h.LEDs {
		t.add("led", fmt.Sprintf("%s, driven by %s", l.Name, orDash(l.Trigger)))
	}
	for _, c := range h.Chips {
		t.add("gpio", fmt.Sprintf("%s: %s, %d lines", c.Device, c.Label, c.Lines))
	}
	if h.Problem != "" {
		t.add("gpio", h.Problem)
	}
	t.write(b, p)
}

// boardLines adds a line for the board, including its last power failure, and one for the data disk. Unknown
// values are omitted.
func boardLines(t *pairs, b *api.Board) {
	if b == nil {
		return
	}
	var about []string
	if b.Model != "" {
		about = append(about, human.Printable(b.Model))
	}
	if celsius := b.Hottest(); celsius > 0 {
		about = append(about, fmt.Sprintf("%.0f °C", celsius))
	}
	if b.Supply != nil && b.Supply.UnderVoltage {
		about = append(about, "under-voltage")
	}
	if p := b.PowerFail; p != nil {
		stop := "no clean stop in time"
		if p.Clean {
			stop = fmt.Sprintf("clean stop after %d ms", time.Duration(p.CleanSeconds*float64(time.Second)).Milliseconds())
		}
		about = append(about, fmt.Sprintf("power failed %s ago, %s", human.Age(time.Since(p.At)), stop))
	}
	if len(about) > 0 {
		t.add("board", strings.Join(about, ", "))
	}
	for i := range b.Disks {
		if d := &b.Disks[i]; d.Device == b.DataOn {
			t.add("drive", diskLine(d))
		}
	}
}

func diskLine(d *hardware.Disk) string {
	line := strings.TrimSpace(d.Device+" "+strings.TrimPrefix(d.Kind, hardware.Other)+" "+human.Printable(d.Name)) + ", " + human.Bytes(d.Bytes)
	if d.WriteProtected {
		line += ", write-protected"
	}
	if l := d.Recent; l != nil {
		line += fmt.Sprintf(", %s written since this gateway first used it, %s in the last %s of uptime (%s by the journal)",
			human.Bytes(d.WrittenTotal), human.Bytes(l.Bytes), human.Seconds(l.Seconds), human.Bytes(l.Journal))
	} else {
		line += fmt.Sprintf(", %s written since boot", human.Bytes(d.BytesWritten))
	}
	if life := d.LifeUsed(); life > 0 {
		line += fmt.Sprintf(", up to %d %% of its life used", life)
	}
	return line
}
