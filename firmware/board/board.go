package board

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"periph.io/x/conn/v3/gpio"
)

// Config selects the peripherals to use. The zero value uses none. Limits and defaults are defined in
// agent/config.
type Config struct {
	PowerFail PowerFail `toml:"power_fail"`
	Button    Button    `toml:"button"`
	LED       LED       `toml:"led"`
}

// Line identifies a GPIO line. It is unused if Chip is empty.
type Line struct {
	Chip      string `toml:"chip"`   // chip label or device name: "pinctrl-rp1", "gpiochip0"
	Offset    int    `toml:"line"`   // offset on the chip, NOT the pin number on a header
	ActiveLow bool   `toml:"active"` // a low level means "on"
	Pull      string `toml:"pull"`   // pull resistor of an input: "up", "down", or "" to leave it unchanged
}

// PowerFail is a line that is active during a power failure, such as the output of a UPS HAT or of a
// supervisor chip in front of a capacitor.
type PowerFail struct {
	Line
	Settle   time.Duration `toml:"settle"`    // how long a new level must be stable
	OffAfter time.Duration `toml:"off_after"` // how long a stopped agent waits for power to return before it powers off the gateway
}

// Button is a line that is active while the button is pressed.
type Button struct {
	Line
}

// buttonHold is how long the button must be pressed.
const buttonHold = 3 * time.Second

// LED is the status LED: either a named kernel LED or a GPIO line.
type LED struct {
	Name string `toml:"name"` // in /sys/class/leds: "ACT", "led0"
	Line
	// HasPolarity means that ActiveLow says whether a named LED is lit at brightness 0. Otherwise the board's model decides.
	HasPolarity bool
}

// EventKind identifies what an Event reports.
type EventKind string

const (
	PowerFailed EventKind = "power failed" // also sent if the power was already out at startup
	PowerBack   EventKind = "power back"
	ButtonHeld  EventKind = "button held" // sent while the button is still pressed
)

// Event reports a change on an input line.
type Event struct {
	Kind EventKind
	At   time.Time // when the level changed
}

// maxPendingEvents is the capacity of the Events channel.
const maxPendingEvents = 4

// Board holds the open peripherals. The zero value has none.
type Board struct {
	Events chan Event // events from the power-fail line and the button

	ctx     context.Context // canceled by Close
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	release []func()      // close the lines and restore the LED
	changed chan struct{} // signaled when pattern changes

	mu       sync.Mutex
	pattern  Pattern // current LED pattern
	problems []string
}

// lineOpener opens a line and returns a function that closes it.
type lineOpener func(Line) (pin gpio.PinIO, release func(), err error)

// Open opens the configured peripherals and watches the input lines until Close is called.
//
// Call it before opening any other file, because gpioioctl may close a descriptor that it does not own. See
// findChips.
func Open(c Config) *Board { return open(c, "/", openLine) }

func open(c Config, root string, openLine lineOpener) *Board {
	b := &Board{Events: make(chan Event, maxPendingEvents), changed: make(chan struct{}, 1)}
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
	b.wg.Go(func() { watch(in) })
}

// setProblem adds text to Problems if present is true, and removes it otherwise. The text names the
// peripheral and the reason.
func (b *Board) setProblem(text string, present bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.problems, text)
	if present && i < 0 {
		b.problems = append(b.problems, text)
	} else if !present && i >= 0 {
		b.problems = slices.Delete(b.problems, i, i+1)
	}
}

// Problems describes each configured peripheral that is currently not working, and why.
func (b *Board) Problems() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.problems)
}

// Close closes the lines and restores the LED's trigger.
func (b *Board) Close() {
	b.cancel()
	b.wg.Wait()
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
