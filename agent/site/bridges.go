package site

import (
	"context"
	"sync"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// WhileAssigned calls run whenever the site assigns a bridge to this gateway, until ctx is
// canceled. The context passed to run is canceled when the assignment ends.
func (s *ReplicatedSite) WhileAssigned(ctx context.Context, bridge string, run func(context.Context) error) error {
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	gossiped, cancel := s.Gossip.Watch() // see isAssigned
	defer cancel()
	for ctx.Err() == nil {
		assigned := s.isAssigned(bridge)
		unchanged, stop := context.WithCancel(ctx)
		var watch sync.WaitGroup
		watch.Go(func() {
			defer stop()
			for s.isAssigned(bridge) == assigned {
				select {
				case <-unchanged.Done():
					return
				case <-changed:
				case <-gossiped:
				}
			}
		})
		var err error
		if assigned && s.confirmAssignment(unchanged, bridge) {
			s.log.Info("this gateway runs a bridge now", "bridge", bridge)
			err = run(unchanged)
		} else {
			<-unchanged.Done()
		}
		stop()
		watch.Wait()
		if err != nil {
			return err
		}
	}
	return nil
}

// isAssigned reports whether the site assigns a bridge to this gateway. Without a majority the others may have
// moved it, and two gateways would keep disconnecting each other at the broker.
func (s *ReplicatedSite) isAssigned(bridge string) bool {
	node, ok := s.Quorum.Image().Bridges[bridge]
	self, _ := s.Replicas.Self()
	isCurrent := s.seesMajority() && !s.isLeftBehind()
	return ok && node == self && isCurrent
}

// confirmAssignment waits until the quorum agrees that this gateway has a bridge, since the local metadata is stale
// after a network partition. It returns false if ctx is canceled first.
func (s *ReplicatedSite) confirmAssignment(ctx context.Context, bridge string) bool {
	for s.TakeBridge(ctx, bridge, s.name) != nil {
		if retry.Sleep(ctx, checkInterval) != nil {
			return false
		}
	}
	return true
}

// GatewayOf returns the name of the gateway that runs a bridge, or "" if none does.
func (s *ReplicatedSite) GatewayOf(bridge string) string {
	image := s.Quorum.Image()
	if n, ok := image.Bridges[bridge]; ok && !image.Members[n].Fenced && s.seesMajority() {
		return image.NameOf(n)
	}
	return ""
}

// TakeBridge moves a bridge from the named gateway to this one. It returns [metadata.ErrNotAllowed] if the bridge is no
// longer there or would move to an evacuated gateway, and otherwise the errors of Propose.
func (s *ReplicatedSite) TakeBridge(ctx context.Context, bridge, from string) error {
	self, _ := s.Replicas.Self()
	if from != s.name && s.Image().Members[self].Evacuated {
		return metadata.ErrNotAllowed
	}
	_, err := s.Propose(ctx, metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: bridge, Node: self, From: from}})
	return err
}
