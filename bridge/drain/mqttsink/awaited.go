package mqttsink

import (
	"cistern/bridge/drain"
	"cistern/bridge/status"
)

// awaited returns the value for drain.Uplink.Awaited. The broker acknowledges messages one by one, so the
// next response waits for at most one message to be transferred.
func (s *Sink) awaited() (a status.PendingResponse) {
	c, up := s.uplink.Current()
	if !up {
		return a
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range c.inflight {
		a.Since = c.progress
		a.Transfer = max(a.Transfer, drain.TransferTime(int(f.credit.bytes), 0))
	}
	return a
}
