package board

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"periph.io/x/conn/v3/gpio"

	"cistern/gossip/base/retry"
)

// Pattern is a blinking pattern of the status LED. It shows the gateway's state.
type Pattern int

// The patterns: the states of a running gateway from the best to the worst, then the
// shutdown.
//
// No pattern is always on, since the LED of a gateway that hangs may stay on. If the LED
// is dark, the gateway is off, and its power can be cut.
const (
	Dark         Pattern = iota // before the first Show
	OK                          // on, with a short gap every 3 s
	NoUplink                    // the centre is unreachable: one flash, pause
	Site                        // a problem of the site: two flashes, pause
	Card                        // a problem of the card: three flashes, pause
	Failing                     // any other problem: fast blinking
	ShuttingDown                // one second on, one off
	SafeToCut                   // the power can be cut: dark, with a short flash every 5 s
)

const (
	short = 150 * time.Millisecond // the shortest change that is always seen
	flash = 200 * time.Millisecond
	gap   = 300 * time.Millisecond  // between two flashes
	pause = 1500 * time.Millisecond // between two groups of flashes
)

// patterns has the name of each pattern, and its steps: on, off, on, off… They are
// repeated.
var patterns = [...]struct {
	name  string
	steps []time.Duration
}{
	Dark:         {"dark", nil},
	OK:           {"ok", []time.Duration{3*time.Second - short, short}},
	NoUplink:     {"no uplink", []time.Duration{flash, pause}},
	Site:         {"site", []time.Duration{flash, gap, flash, pause}},
	Card:         {"card", []time.Duration{flash, gap, flash, gap, flash, pause}},
	Failing:      {"failing", []time.Duration{short, short}},
	ShuttingDown: {"shutting down", []time.Duration{time.Second, time.Second}},
	SafeToCut:    {"safe to cut", []time.Duration{short, 5*time.Second - short}},
}

func (p Pattern) String() string { return patterns[p].name }

// Show shows a pattern from now on. After ShuttingDown, only SafeToCut is accepted.
func (b *Board) Show(p Pattern) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if p == b.pattern || p < ShuttingDown && b.pattern >= ShuttingDown {
		return
	}
	b.pattern = p
	retry.Wake(b.changed)
}

// Shown returns the current pattern.
func (b *Board) Shown() Pattern {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.pattern
}

// lightSwitch switches the LED.
type lightSwitch func(on bool) error

func (b *Board) openLED(l LED, root string, openLine lineOpener) {
	setLight, release, err := openLight(l, root, openLine)
	if err == nil {
		b.release = append(b.release, func() {
			_ = setLight(false) // release also after an error
			release()
		})
		err = setLight(false)
	}
	if err != nil {
		b.setProblem("led: "+err.Error(), true)
		return
	}
	b.parts.Go(func() { b.play(setLight) })
}

// play shows the current pattern until Close.
func (b *Board) play(setLight lightSwitch) {
	next := time.NewTimer(0)
	defer next.Stop()
	for step := 0; ; step++ {
		steps := patterns[b.Shown()].steps
		if err := setLight(len(steps) > 0 && step%2 == 0); err != nil {
			b.setProblem("led: "+err.Error(), true)
			return
		}
		next.Stop()
		if len(steps) > 0 {
			next.Reset(steps[step%len(steps)])
		}
		select {
		case <-b.ctx.Done():
			return
		case <-b.changed:
			step = -1
		case <-next.C:
		}
	}
}

// openLight opens a named LED or a line. release restores or closes it.
func openLight(l LED, root string, openLine lineOpener) (setLight lightSwitch, release func(), err error) {
	if l.Name != "" {
		return openNamedLED(filepath.Join(root, ledsDir, l.Name))
	}
	pin, release, err := openLine(l.Line)
	if err != nil {
		return nil, nil, err
	}
	setLight = func(on bool) error { return pin.Out(gpio.Level(on != l.Line.ActiveLow)) }
	return setLight, release, nil
}

// ledsDir has a folder for each named LED.
const ledsDir = "sys/class/leds"

// openNamedLED removes the LED's trigger, which switches it. release sets the trigger
// again.
func openNamedLED(dir string) (setLight lightSwitch, release func(), err error) {
	brightness, trigger := filepath.Join(dir, "brightness"), filepath.Join(dir, "trigger")
	brightest, oldTrigger := read(dir, "max_brightness"), ledTrigger(dir)
	setLight = func(on bool) error {
		if on {
			return os.WriteFile(brightness, []byte(brightest), 0)
		}
		return os.WriteFile(brightness, []byte("0"), 0)
	}
	err = os.WriteFile(trigger, []byte("none"), 0)
	return setLight, func() { _ = os.WriteFile(trigger, []byte(oldTrigger), 0) }, err
}

// ledTrigger returns an LED's trigger. The file lists all triggers, the current one in
// brackets.
func ledTrigger(dir string) string {
	_, after, _ := strings.Cut(read(dir, "trigger"), "[")
	trigger, _, _ := strings.Cut(after, "]")
	return trigger
}
