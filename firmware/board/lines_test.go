package board

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"periph.io/x/conn/v3/gpio"
	"periph.io/x/conn/v3/gpio/gpiotest"
)

const ms = time.Millisecond

// fakeChip is a GPIO chip named "fake". Create it inside synctest.Test, because its lines rely on the fake
// clock.
type fakeChip struct {
	*testing.T
	pins     map[int]gpio.PinIO // by offset
	released int                // number of lines released
}

func newFakeChip(t *testing.T) *fakeChip { return &fakeChip{T: t, pins: map[int]gpio.PinIO{}} }

// pin returns a line, creating it on first use.
func (f *fakeChip) pin(offset int) *gpiotest.Pin {
	if f.pins[offset] == nil {
		f.pins[offset] = &gpiotest.Pin{N: "fake", Num: offset, EdgesChan: make(chan gpio.Level)}
	}
	return f.pins[offset].(*gpiotest.Pin)
}

// openLine is a lineOpener.
func (f *fakeChip) openLine(l Line) (gpio.PinIO, func(), error) {
	if l.Chip != "fake" {
		return nil, nil, errors.New("no such chip")
	}
	if f.pins[l.Offset] == nil {
		f.pin(l.Offset)
	}
	return f.pins[l.Offset], func() { f.released++ }, nil
}

// openBoard opens a board that uses this chip's lines. It is closed when the test ends.
func (f *fakeChip) openBoard(c Config) *Board {
	b := open(c, f.TempDir(), f.openLine)
	f.Cleanup(func() {
		b.Close()
		if f.released != len(f.pins) {
			f.Errorf("Close released %d of %d lines", f.released, len(f.pins))
		}
	})
	synctest.Wait()
	return b
}

// setLevel changes the level of a line and reports an edge.
func (f *fakeChip) setLevel(offset int, l gpio.Level) {
	f.pin(offset).EdgesChan <- l
	synctest.Wait()
}

// expectNoEvent fails the test if an event arrives within d.
func expectNoEvent(t *testing.T, b *Board, d time.Duration) {
	t.Helper()
	select {
	case e := <-b.Events:
		t.Fatalf("got event %v, want none", e)
	case <-time.After(d):
	}
}

// expectEvent fails the test unless the next event is of the given kind and arrives after hold.
func expectEvent(t *testing.T, b *Board, kind EventKind, hold time.Duration) {
	t.Helper()
	start := time.Now()
	select {
	case e := <-b.Events:
		took, since := time.Since(start), time.Since(e.At)
		if e.Kind != kind {
			t.Fatalf("got %q, want %q", e.Kind, kind)
		}
		if took < hold || took > hold+3*edgeDelay {
			t.Fatalf("got %q after %v, want %v to %v", kind, took, hold, hold+3*edgeDelay)
		}
		if since < hold || since > took {
			t.Fatalf("got %q %v after the level changed, want %v to %v", kind, since, hold, took)
		}
	case <-time.After(time.Hour):
		t.Fatalf("got no event within an hour, want %q", kind)
	}
}

func powerFail() Config {
	return Config{PowerFail: PowerFail{Line: Line{Chip: "fake", Offset: 4, ActiveLow: true, Pull: "up"}, Settle: 50 * ms}}
}

func button() Config {
	return Config{Button: Button{Line: Line{Chip: "fake", Offset: 7, ActiveLow: true, Pull: "up"}}}
}

func TestPowerFailEvents(t *testing.T) {
	for name, test := range map[string]struct {
		pull   string // determines the initial level
		low    bool   // a low level means a power failure
		events func(t *testing.T, f *fakeChip, b *Board)
	}{
		"power fails and returns": {"up", true, func(t *testing.T, f *fakeChip, b *Board) {
			expectNoEvent(t, b, time.Minute)
			f.setLevel(4, gpio.Low)
			expectEvent(t, b, PowerFailed, 50*ms)
			expectNoEvent(t, b, time.Minute)
			f.setLevel(4, gpio.High)
			expectEvent(t, b, PowerBack, 50*ms)
		}},
		"high level means failure": {"down", false, func(t *testing.T, f *fakeChip, b *Board) {
			f.setLevel(4, gpio.High)
			expectEvent(t, b, PowerFailed, 50*ms)
		}},
		"no power at startup": {"down", true, func(t *testing.T, f *fakeChip, b *Board) { expectEvent(t, b, PowerFailed, 50*ms) }},
		"contact bounces": {"up", true, func(t *testing.T, f *fakeChip, b *Board) {
			for i := range 5 {
				time.Sleep(20 * ms)
				f.setLevel(4, i%2 == 1)
			}
			expectEvent(t, b, PowerFailed, 50*ms)
			expectNoEvent(t, b, time.Minute)
		}},
		"power returns within the settle time": {"up", true, func(t *testing.T, f *fakeChip, b *Board) {
			for range 3 {
				f.setLevel(4, gpio.Low)
				time.Sleep(49 * ms)
				f.setLevel(4, gpio.High)
				expectNoEvent(t, b, 10*time.Second)
			}
		}},
		"kernel loses the edge": {"up", true, func(t *testing.T, f *fakeChip, b *Board) {
			expectNoEvent(t, b, time.Second+ms)
			_ = f.pin(4).Out(gpio.Low)
			time.Sleep(readInterval - ms)
			expectEvent(t, b, PowerFailed, 50*ms)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, c := newFakeChip(t), powerFail()
				c.PowerFail.Pull, c.PowerFail.ActiveLow = test.pull, test.low
				b := f.openBoard(c)
				test.events(t, f, b)
				if p := b.Problems(); len(p) > 0 {
					t.Error(p)
				}
			})
		})
	}
}

func TestUnstableLineIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeChip(t)
		b := f.openBoard(powerFail())
		for i := range 250 { // for 5 s
			f.setLevel(4, i%2 == 1)
			time.Sleep(20 * ms)
		}
		if p := b.Problems(); len(p) != 1 || !strings.HasPrefix(p[0], "power fail: line 4 of fake: the level keeps changing") {
			t.Errorf("while the level changes: got problems %v, want one", p)
		}
		expectNoEvent(t, b, 10*time.Second)
		if p := b.Problems(); len(p) > 0 {
			t.Errorf("with a stable level: got problems %v, want none", p)
		}
	})
}

// brokenLine is a line whose WaitForEdge returns immediately.
type brokenLine struct {
	gpiotest.Pin
	edge  bool         // the result of WaitForEdge
	waits atomic.Int64 // number of WaitForEdge calls
}

func (b *brokenLine) WaitForEdge(time.Duration) bool { b.waits.Add(1); return b.edge }

// A failing driver or a disconnected line must not use much CPU. Events are still sent as long as the level
// can be read.
func TestBrokenLineUsesLittleCPU(t *testing.T) {
	for edge, maxWaits := range map[bool]int64{false: 10, true: 1001} {
		synctest.Test(t, func(t *testing.T) {
			f, line := newFakeChip(t), &brokenLine{Pin: gpiotest.Pin{EdgesChan: make(chan gpio.Level)}, edge: edge}
			f.pins[4] = line
			b := f.openBoard(powerFail())
			time.Sleep(10 * time.Second)
			if n := line.waits.Load() / 10; n > maxWaits {
				t.Errorf("edge %t: got %d calls of WaitForEdge per second, want at most %d", edge, n, maxWaits)
			}
			if edge != (len(b.Problems()) == 1) {
				t.Errorf("edge %t: got problems %v, want one: %v", edge, b.Problems(), edge)
			}
			_ = line.Out(gpio.Low)
			if !edge {
				if e := <-b.Events; e.Kind != PowerFailed {
					t.Errorf("got event %v, want %q", e, PowerFailed)
				}
			}
		})
	}
}

// The board must close even if nothing receives its events.
func TestCloseWithPendingEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeChip(t)
		b := f.openBoard(powerFail())
		for i := range maxPendingEvents + 1 {
			f.setLevel(4, i%2 == 1)
			time.Sleep(time.Second)
		}
		if n := len(b.Events); n != maxPendingEvents {
			t.Errorf("got %d pending events, want %d", n, maxPendingEvents)
		}
	})
}

func TestButtonMustBeHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeChip(t)
		b := f.openBoard(button())
		for range 3 { // released too early
			f.setLevel(7, gpio.Low)
			expectNoEvent(t, b, buttonHold-100*ms)
			f.setLevel(7, gpio.High)
			expectNoEvent(t, b, 10*time.Second)
		}
		f.setLevel(7, gpio.Low)
		expectEvent(t, b, ButtonHeld, buttonHold) // while it is still pressed
		expectNoEvent(t, b, time.Minute)          // only one event
		f.setLevel(7, gpio.High)
		expectNoEvent(t, b, time.Minute)
		f.setLevel(7, gpio.Low)
		expectEvent(t, b, ButtonHeld, buttonHold)
	})
}

// Otherwise a stuck button would power off the gateway after every start.
func TestButtonPressedAtStartIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFakeChip(t), button()
		c.Button.Pull = "down"
		b := f.openBoard(c)
		expectNoEvent(t, b, time.Hour)
		if p := b.Problems(); len(p) != 1 || !strings.Contains(p[0], "pressed since startup") {
			t.Fatalf("got problems %v, want one about a button pressed since startup", p)
		}
		f.setLevel(7, gpio.High)
		expectNoEvent(t, b, time.Second)
		if p := b.Problems(); len(p) > 0 {
			t.Fatalf("got problems %v, want none", p)
		}
		f.setLevel(7, gpio.Low)
		expectEvent(t, b, ButtonHeld, buttonHold)
	})
}

func TestMissingPartsAreProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFakeChip(t), powerFail()
		c.PowerFail.Chip = "pinctrl-rp1"
		c.Button = button().Button
		c.LED.Name = "led0"
		b := f.openBoard(c)
		want := []string{"power fail: line 4 of pinctrl-rp1: no such chip", "led: open "}
		if !slices.EqualFunc(b.Problems(), want, strings.HasPrefix) {
			t.Errorf("got problems %q, want %q", b.Problems(), want)
		}
		expectNoEvent(t, b, time.Second)
		f.setLevel(7, gpio.Low)
		expectEvent(t, b, ButtonHeld, buttonHold)
	})
}

func TestOpenWithUnknownChip(t *testing.T) {
	c := powerFail()
	c.PowerFail.Chip = "no-such-chip"
	b := Open(c)
	if len(b.Problems()) != 1 {
		t.Errorf("got problems %v, want one", b.Problems())
	}
	b.Close()
}
