//go:build e2e && verify

package site

import (
	"fmt"
	"testing"

	"cistern/gossip/base/await"
)

// isConnectedElsewhere reports whether the subscriber is connected to another gateway than g.
func (s *Subscriber) isConnectedElsewhere(g *Gateway) bool {
	at := s.connectedTo.Load()
	return at != nil && *at != g.Address
}

// Subscribers continue their sessions at another gateway when their own is killed, cut off or
// evacuated. They miss no message.
func TestSubscribersMoveWithTheirSessions(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(2, 1))
	ctx := t.Context()
	var subscribers []*Subscriber
	for i := range s.Gateways {
		homes := append(append([]*Gateway{}, s.Gateways[i:]...), s.Gateways[:i]...)
		subscribers = append(subscribers, s.Subscribe(ctx, fmt.Sprint("qos-1 of ", i+1), 1, homes...), s.Subscribe(ctx, fmt.Sprint("qos-2 of ", i+1), 2, homes...))
	}
	f := s.StartFleet(ctx, 12, slowInterval, devicesStay, s.Gateways...)
	for _, fault := range faults {
		for _, g := range s.Gateways {
			t.Logf("%s: %s", g.Gateway.Name, fault.name)
			must(t, s.AwaitInSync(ctx))
			awaitAcked(t, s, 100)
			fault.begin(t, s, g)
			awaitReplaced(t, s, g)
			if fault.name != "evacuated" { // an evacuated gateway keeps its clients
				for _, x := range subscribers {
					await.True(t, func() bool { return x.isConnectedElsewhere(g) }, "%s to leave %s", x.name, g.Gateway.Name)
				}
			}
			awaitAcked(t, s, 100)
			fault.end(t, s, g)
		}
	}
	checkReceived(t, s, f, subscribers...)
	finishAndCheck(t, s, f)
}
