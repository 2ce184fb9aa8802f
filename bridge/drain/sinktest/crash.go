package sinktest

import (
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
)

// Crash ends a gateway at one step. The moments before and after a request, after an answer, and before and after a write
// of state count as steps. All connections are closed then, and later steps fail.
type Crash struct {
	At   int           // the number of the step, from 1
	Once bool          // later steps succeed: the gateway only loses its connections
	Done chan struct{} // closed at the step

	steps   atomic.Int64
	network Network
}

// AtEveryStep calls test with a crash at step 1, 1+stride and so on, eight at a time, until a test ends before its
// step. There must be at least stepsMin steps.
func AtEveryStep(t *testing.T, stepsMin, stride int, test func(*Crash)) {
	for at := 1; !t.Failed(); {
		var last *Crash
		var group sync.WaitGroup
		for range 8 {
			c := &Crash{At: at, Done: make(chan struct{})}
			group.Go(func() { test(c) })
			last, at = c, at+stride
		}
		group.Wait()
		t.Logf("crashed up to step %d", last.At)
		if steps := int(last.steps.Load()); steps < last.At {
			if last.At < stepsMin {
				t.Errorf("got %d steps, want at least %d", steps, stepsMin)
			}
			return
		}
	}
}

// Step counts a step. It returns an error from the crash on.
func (c *Crash) Step() error {
	n := int(c.steps.Add(1))
	if n == c.At {
		close(c.Done)
	} else if n < c.At || c.Once {
		return nil
	}
	c.network.Cut()
	return errors.New("crashed")
}

// Wrap returns a connection that ends with the crash.
func (c *Crash) Wrap(nc net.Conn) net.Conn {
	return &Conn{Conn: c.network.Wrap(nc), BeforeWrite: func([]byte) error { return c.Step() }, AfterWrite: c.Step, AfterRead: c.Step}
}
