package downlink

import (
	"sync"
	"time"

	"cistern/bridge/status"
)

// countFinal increments the counter in c for a final state.
func countFinal(c *status.CommandCounts, final State) {
	switch final {
	case Delivered:
		c.Delivered++
	case Expired:
		c.Expired++
	case Rejected:
		c.Rejected++
	case Unknown:
		c.Unknown++
	}
}

// Status returns the state of the downlink, or nil if there is no Source.
func (d *Downlink) Status() *status.Downlink {
	if d.c.Source == nil {
		return nil
	}
	c, _ := d.checkpoint() // the reader reports the error
	s := &status.Downlink{CommandCounts: c.Counts, LastRejection: c.LastRejection, LastFailure: c.LastFailure, LastHeldBack: c.LastHeldBack, LastGap: c.LastGap}
	now, source := d.now()
	for _, e := range []*status.DownlinkEvent{s.LastRejection, s.LastFailure, s.LastHeldBack, s.LastGap} {
		if e != nil {
			e.AgeSeconds = now.Sub(time.UnixMilli(e.At)).Abs().Seconds()
		}
	}
	s.Stalled, s.StalledSeconds = d.stalls.longest()
	d.mu.Lock()
	defer d.mu.Unlock()
	s.Reading = d.reading
	s.AwaitsTime = source == NoTime && time.Since(d.waitedForTimeAt) < time.Minute
	s.NameConflict = time.Since(d.duplicateSiteAt) < time.Hour
	if d.err != nil {
		s.Error = d.err.Error()
		s.FailingSeconds = time.Since(d.failingSince).Seconds()
	}
	return s
}

// markWaitingForTime records that a command is waiting for the time to become known.
func (d *Downlink) markWaitingForTime() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waitedForTimeAt = time.Now()
}

// The writes that can stall, as reported in [status.Downlink.Stalled].
const (
	stalledNotices  = "this gateway can't record deliveries"
	stalledLedger   = "the states of commands can't be stored"
	stalledReceipts = "delivery receipts can't be stored"
)

// stalls tracks the writes that have started but not yet succeeded.
type stalls struct {
	mu  sync.Mutex
	all map[string]stalledWrite
}

type stalledWrite struct {
	since time.Time
	err   error // error from the last attempt, or nil
}

// set records that a write has started or, if err is not nil, that it has failed.
func (s *stalls) set(what string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w, known := s.all[what]
	if !known {
		w.since = time.Now()
	}
	if err != nil {
		w.err = err
	}
	s.all[what] = w
}

func (s *stalls) clear(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.all, what)
}

// longest describes the write that has been stalled the longest. It ignores stalls of a second or less.
func (s *stalls) longest() (text string, seconds float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for what, w := range s.all {
		if waited := time.Since(w.since).Seconds(); waited > max(seconds, 1) {
			text = what
			seconds = waited
			if w.err != nil {
				text += ": " + w.err.Error()
			}
		}
	}
	return text, seconds
}
