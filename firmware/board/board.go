package board

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"periph.io/x/conn/v3/gpio"
)

// Config has the parts that are used. The zero value uses none. Limits and defaults are
// in agent/config.
type Config struct {
	PowerFail PowerFail `toml:"power_fail"`
	Button    Button    `toml:"button"`
	LED       LED       `toml:"led"`
}

// Line is a GPIO line. It is not used if Chip is empty.
type Line struct {
	Chip      string `toml:"chip"`   // label or device of the chip: "pinctrl-rp1", "gpiochip0"
	Offset    int    `toml:"line"`   // on the chip; NOT the number of a pin on a header
	ActiveLow bool   `toml:"active"` // the low level means "on"
	Pull      string `toml:"pull"`   // resistor of an input: "up", "down", or "" to leave it as it is
}

// PowerFail is a line that is active during a power failure: the output of a UPS HAT, or
// of a supervisor chip before a capacitor.
type PowerFail struct {
	Line
	Settle   time.Duration `toml:"settle"`    // how long a new level must be stable
	OffAfter time.Duration `toml:"off_after"` // how long a stopped agent waits for the power before it switches the gateway off
}

// Button is a line that is active while the button is pressed.
type Button struct {
	Line
}

// buttonHold is how long the button must be pressed.
const buttonHold = 3 * time.Second

// LED is the status LED: a named LED of the kernel, or a line.
type LED struct {
	Name string `toml:"name"` // in /sys/class/leds: "ACT", "led0"
	Line
}

// EventKind is the kind of an event.
type EventKind string

const (
	PowerFailed EventKind = "power failed" // now, or before the start
	PowerBack   EventKind = "power back"
	ButtonHeld  EventKind = "button held" // sent while the button is still pressed
)

// Event is an event of a line.
type Event struct {
	Kind EventKind
	At   time.Time // when the level changed
}

// eventsPending bounds the events that are not yet received.
const eventsPending = 4

// Board has the open parts of the board. The zero value has none.
type Board struct {
	Events chan Event // of the power-fail line and the button

	ctx     context.Context // done at Close
	cancel  context.CancelFunc
	parts   sync.WaitGroup
	release []func()      // close the lines, and restore the LED
	changed chan struct{} // has a value when pattern has changed

	mu       sync.Mutex
	pattern  Pattern // of the LED
	problems []string
}

// lineOpener opens a line. release closes it.
type lineOpener func(Line) (pin gpio.PinIO, release func(), err error)

// Open opens the configured parts, and watches the lines until Close.
//
// Call it before any other file is opened: gpioioctl may close a descriptor that is not
// its own, see findChips.
func Open(c Config) *Board { return open(c, "/", openLine) }

func open(c Config, root string, openLine lineOpener) *Board {
	b := &Board{Events: make(chan Event, eventsPending), changed: make(chan struct{}, 1)}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	if c.PowerFail.Chip != "" {
		b.openInput("power fail", c.PowerFail.Line, openLine, func(in *input) { in.watchPower(c.PowerFail.Settle) })
	}
	if c.Button.Chip != "" {
		b.openInput("button", c.Button.Line, openLine, func(in *input) { in.watchButton(buttonHold) })
	}
	if c.LED != (LED{}) {
		b.openLED(c.LED, root, openLine)
	}
	return b
}

func (b *Board) openInput(part string, l Line, openLine lineOpener, watch func(*input)) {
	pin, release, err := openLine(l)
	if err == nil {
		b.release = append(b.release, release)
		pull := map[string]gpio.Pull{"": gpio.PullNoChange, "up": gpio.PullUp, "down": gpio.PullDown}
		err = pin.In(pull[l.Pull], gpio.BothEdges)
	}
	in := &input{b, fmt.Sprintf("%s: line %d of %s: ", part, l.Offset, l.Chip), l, pin}
	if err != nil {
		b.setProblem(in.prefix+err.Error(), true)
		return
	}
	b.parts.Go(func() { watch(in) })
}

// setProblem adds a problem to Problems if isPresent is set, and otherwise removes it. The
// text names the part and the reason.
func (b *Board) setProblem(text string, isPresent bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.problems, text)
	if isPresent && i < 0 {
		b.problems = append(b.problems, text)
	} else if !isPresent && i >= 0 {
		b.problems = slices.Delete(b.problems, i, i+1)
	}
}

// Problems returns the parts that are configured but don't work now, with the reason.
func (b *Board) Problems() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.problems)
}

// Close closes the lines and restores the LED's trigger.
func (b *Board) Close() {
	b.cancel()
	b.parts.Wait()
	for _, release := range b.release {
		release()
	}
}

// Chip is a GPIO chip.
type Chip struct {
	Device string `json:"device"` // gpiochip0
	Label  string `json:"label"`
	Lines  int    `json:"lines"`
}
