package sinktest

import (
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
)

// Crash kills a gateway at a given step. The steps are the moments before and after a request, after a
// response, and before and after a state write. At the chosen step all connections are closed, and later
// steps fail.
type Crash struct {
	At   int           // the step at which to crash, counting from 1
	Once bool          // later steps succeed, so the gateway only loses its connections
	Done chan struct{} // closed when the step is reached

	steps   atomic.Int64
	network Network
}

// AtEveryStep calls test with a crash at step 1, 1+stride and so on, eight at a time, until a test finishes
// before reaching its step. There must be at least minSteps steps.
func AtEveryStep(t *testing.T, minSteps, stride int, test func(*Crash)) {
	for at := 1; !t.Failed(); {
		var last *Crash
		var group sync.WaitGroup
		for range 8 {
			c := &Crash{At: at, Done: make(chan struct{})}
			group.Go(func() { test(c) })
			last = c
			at += stride
		}
		group.Wait()
		t.Logf("crashed up to step %d", last.At)
		if steps := int(last.steps.Load()); steps < last.At {
			if last.At < minSteps {
				t.Errorf("got %d steps, want at least %d", steps, minSteps)
			}
			return
		}
	}
}

// Step counts a step. It returns an error at the crash and, unless Once is set, at every later step.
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

// Wrap returns a connection that is closed by the crash.
func (c *Crash) Wrap(nc net.Conn) net.Conn {
	return &Conn{Conn: c.network.Wrap(nc), BeforeWrite: func([]byte) error { return c.Step() }, AfterWrite: c.Step, AfterRead: c.Step}
}
