//go:build e2e && verify

package site

import (
	"fmt"
	"testing"
	"time"
)

// Subscribers continue their sessions at another gateway when their own is killed, cut off or
// evacuated. They miss no message. (90 s)
func TestSubscribersMoveWithTheirSessions(t *testing.T) {
	s := startSite(t, 3, Stream(2, 1))
	ctx := t.Context()
	var subscribers []*Subscriber
	for i := range s.Gateways {
		homes := append(append([]*Gateway{}, s.Gateways[i:]...), s.Gateways[:i]...)
		subscribers = append(subscribers, s.Subscribe(ctx, fmt.Sprint("qos-1 of ", i+1), 1, homes...), s.Subscribe(ctx, fmt.Sprint("qos-2 of ", i+1), 2, homes...))
	}
	f := s.StartFleet(ctx, 12, interval, devicesStay, s.Gateways...)
	for _, fault := range faults {
		for _, g := range s.Gateways {
			t.Logf("%s: %s", g.Gateway.Name, fault.name)
			must(t, s.AwaitInSync(ctx))
			awaitAcked(t, s, 100)
			fault.begin(t, s, g)
			awaitAcked(t, s, 100)
			time.Sleep(3 * time.Second)
			fault.end(t, s, g)
		}
	}
	checkReceived(t, s, f, subscribers...)
	finishAndCheck(t, s, f)
}
