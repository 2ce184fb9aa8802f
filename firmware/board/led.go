package board

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"periph.io/x/conn/v3/gpio"

	"cistern/gossip/base/chans"
)

// Pattern is a blink pattern of the status LED, which indicates the gateway's state.
type Pattern int

// The patterns list the states of a running gateway from best to worst, followed by the shutdown states.
//
// No pattern is permanently on, because the LED of a hung gateway may be stuck on. If the LED stays dark, the
// gateway is off and can safely be unplugged.
const (
	Dark         Pattern = iota // before the first Show
	OK                          // on, with a short gap every 3 s
	NoUplink                    // the upstream is unreachable: one blink, pause
	SiteProblem                 // a site problem: two blinks, pause
	DiskProblem                 // a disk problem: three blinks, pause
	Failing                     // any other problem: fast blinking
	ShuttingDown                // one second on, one off
	SafeToCut                   // power can be cut: dark, with a short blink every 5 s
)

const (
	short = 150 * time.Millisecond // the shortest change that is reliably visible
	blink = 200 * time.Millisecond
	gap   = 300 * time.Millisecond  // between two blinks
	pause = 1500 * time.Millisecond // between two groups of blinks
)

// patterns holds the name of each pattern and the durations of its steps, which alternate between on and off
// and repeat.
var patterns = [...]struct {
	name  string
	steps []time.Duration
}{
	Dark:         {"dark", nil},
	OK:           {"ok", []time.Duration{3*time.Second - short, short}},
	NoUplink:     {"no uplink", []time.Duration{blink, pause}},
	SiteProblem:  {"site", []time.Duration{blink, gap, blink, pause}},
	DiskProblem:  {"disk", []time.Duration{blink, gap, blink, gap, blink, pause}},
	Failing:      {"failing", []time.Duration{short, short}},
	ShuttingDown: {"shutting down", []time.Duration{time.Second, time.Second}},
	SafeToCut:    {"safe to cut", []time.Duration{short, 5*time.Second - short}},
}

func (p Pattern) String() string { return patterns[p].name }

// Show switches the LED to pattern p. After ShuttingDown, only SafeToCut is accepted.
func (b *Board) Show(p Pattern) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if p == b.pattern || (p < ShuttingDown && b.pattern >= ShuttingDown) {
		return
	}
	b.pattern = p
	chans.Wake(b.changed)
}

// Shown returns the current pattern.
func (b *Board) Shown() Pattern {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.pattern
}

// lightSwitch turns the LED on or off.
type lightSwitch func(on bool) error

func (b *Board) openLED(l LED, root string, openLine lineOpener) {
	setLight, release, err := openLight(l, root, openLine)
	if err == nil {
		b.release = append(b.release, func() {
			_ = setLight(false) // release the LED even if this fails
			release()
		})
		err = setLight(false)
	}
	if err != nil {
		b.setProblem("led: "+err.Error(), true)
		return
	}
	b.wg.Go(func() { b.blinkLoop(setLight) })
}

// blinkLoop shows the current pattern until Close.
func (b *Board) blinkLoop(setLight lightSwitch) {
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
		if !l.HasPolarity {
			l.ActiveLow = isInverted(root, l.Name)
		}
		return openNamedLED(filepath.Join(root, ledsDir, l.Name), l.ActiveLow)
	}
	pin, release, err := openLine(l.Line)
	if err != nil {
		return nil, nil, err
	}
	setLight = func(on bool) error { return pin.Out(gpio.Level(on != l.Line.ActiveLow)) }
	return setLight, release, nil
}

// ledsDir contains a directory for each named LED.
const ledsDir = "sys/class/leds"

// openNamedLED takes control of the LED by removing its kernel trigger. release restores the trigger.
func openNamedLED(dir string, activeLow bool) (setLight lightSwitch, release func(), err error) {
	brightness := filepath.Join(dir, "brightness")
	trigger := filepath.Join(dir, "trigger")
	maxBrightness := read(dir, "max_brightness")
	oldTrigger := ledTrigger(dir)
	setLight = func(on bool) error {
		if on != activeLow {
			return os.WriteFile(brightness, []byte(maxBrightness), 0)
		}
		return os.WriteFile(brightness, []byte("0"), 0)
	}
	err = os.WriteFile(trigger, []byte("none"), 0)
	return setLight, func() { _ = os.WriteFile(trigger, []byte(oldTrigger), 0) }, err
}

// ledTrigger returns an LED's current trigger. The file lists all triggers, with the current one in brackets.
func ledTrigger(dir string) string {
	_, after, _ := strings.Cut(read(dir, "trigger"), "[")
	trigger, _, _ := strings.Cut(after, "]")
	return trigger
}
