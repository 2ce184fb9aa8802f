package board

import (
	"strings"
	"testing"

	"periph.io/x/host/v3/gpioioctl"
)

func TestFindChipErrors(t *testing.T) {
	found := gpioioctl.Chips
	defer func() { gpioioctl.Chips = found }()
	for _, test := range []struct {
		chips []*gpioioctl.GPIOChip
		want  string
	}{
		{nil, "this host has no GPIO chip"},
		{[]*gpioioctl.GPIOChip{{}}, "there is no such GPIO chip; this host has "},
	} {
		gpioioctl.Chips = test.chips
		if _, err := findChip("gpiochip7"); err == nil || !strings.HasPrefix(err.Error(), test.want) {
			t.Errorf("with %d chips: got %v, want %s…", len(test.chips), err, test.want)
		}
	}
}
