package config

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/firmware/board"
	"cistern/gossip/base/await"
)

func TestBoardOptions(t *testing.T) {
	c, err := Parse("f", []byte(`
[board]
power_fail = { chip = "gpiochip0", line = 4, active = "high", pull = "down", settle = "1ms", off_after = "0" }
button = { chip = "pinctrl-bcm2711", line = 3 }
led = { chip = "gpiochip0", line = 17 }
`))
	await.NoError(t, err)
	if b := c.Board; b.PowerFail.OffAfter != 0 {
		t.Errorf("got %+v, want the values of the file", b)
	}
	want := board.Config{
		PowerFail: board.PowerFail{Line: board.Line{Chip: "gpiochip0", Offset: 4, Pull: "down"}, Settle: time.Millisecond},
		Button:    board.Button{Line: board.Line{Chip: "pinctrl-bcm2711", Offset: 3, ActiveLow: true, Pull: "up"}},
		LED:       board.LED{Line: board.Line{Chip: "gpiochip0", Offset: 17}},
	}
	if diff := cmp.Diff(want, c.Board); diff != "" {
		t.Errorf("board (-want +got):\n%s", diff)
	}
	if c, err = Parse("f", []byte("board.led.name = 'ACT'")); err != nil || c.Board.LED != (board.LED{Name: "ACT"}) {
		t.Errorf("LED by name: got %+v, %v", c.Board.LED, err)
	}
	for active, want := range map[string]board.LED{
		"low":  {Name: "ACT", HasPolarity: true, Line: board.Line{ActiveLow: true}},
		"high": {Name: "ACT", HasPolarity: true},
	} {
		if c, err = Parse("f", []byte("board.led = { name = 'ACT', active = '"+active+"' }")); err != nil || c.Board.LED != want {
			t.Errorf("LED by name, active %s: got %+v, %v; want %+v", active, c.Board.LED, err, want)
		}
	}
	if b := Default().Board; b.PowerFail.Chip != "" || b.Button.Chip != "" || b.LED != (board.LED{}) {
		t.Errorf("default: got %+v, want no hardware", b)
	}
}

func TestBoardErrors(t *testing.T) {
	checkErrors(t, map[string]errorCase{
		"no chip":         {"[board.button]\nline = 2", "f:1:8: board.button: chip is missing (`cistern board` lists the available hardware)"},
		"no line":         {"[board.power_fail]\nchip = 'gpiochip0'", `f:2:1: board.power_fail.chip: names a chip, but line is missing`},
		"active":          {"[board.button]\nchip = 'c'\nline = 1\nactive = 0", `f:4:1: board.button.active: is 0; allowed values are "low", "high" (for example active = "low")`},
		"two LEDs":        {"[board.led]\nname = 'ACT'\nchip = 'c'\nline = 1", `f:2:1: board.led.name: can't be used together with chip and line`},
		"machine option":  {"[machine]\nhostnam = 'x'", `f:2:1: machine.hostnam: unknown option (did you mean "hostname"?)`},
		"machine address": {"[machine]\naddress = '10.0.0.5'", `f:2:1: machine.address: has "10.0.0.5"; must be "dhcp", or`},
		"machine router":  {"[machine]\nrouter = '10.0.0.1'", `f:2:1: machine.router: has "10.0.0.1"; is only allowed with a static address`},
		"machine type":    {"[machine]\nhostname = 5", `f:2:1: machine.hostname: is 5; must look like hostname = "..."`},
		"no machine":      {"machine = 5", `f:1:1: machine: is 5; must look like [machine]`},
	})
}
