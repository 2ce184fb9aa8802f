package gossip

import (
	"context"
	"crypto/rand"
	"net/netip"
	"sync"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/metadata"
)

// processTokenLen is the length of a process token: random bytes that a process includes in its responses to
// probes.
const processTokenLen = 8

// restartDetector detects gateways that restarted so quickly that no probe failed. They are still considered
// alive, so the joiner does not contact them, yet they may know no other gateway if their configured
// addresses are unreachable. This gateway therefore joins a member again whenever its process token changes.
type restartDetector struct {
	own       [processTokenLen]byte
	restarted chan netip.AddrPort // addresses of restarted gateways

	mu   sync.Mutex
	seen map[string][processTokenLen]byte // each member's last token, by name
}

func newRestartDetector() *restartDetector {
	p := &restartDetector{restarted: make(chan netip.AddrPort, metadata.MaxMembers), seen: map[string][processTokenLen]byte{}}
	rand.Read(p.own[:]) // never fails
	return p
}

// setToken stores the token from a member's response. It does not block.
func (r *restartDetector) setToken(name, addr string, token []byte) {
	if len(token) != processTokenLen {
		return
	}
	at, err := netip.ParseAddrPort(addr)
	if err != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	before, known := r.seen[name]
	current := [processTokenLen]byte(token)
	if known && before != current {
		select {
		case r.restarted <- at:
		default:
			return // keep the old token, so that the next response counts as a change again
		}
	}
	if !known && len(r.seen) >= 2*metadata.MaxMembers {
		clear(r.seen) // drops departed members; the next responses repopulate it
	}
	r.seen[name] = current
}

// joinRestarted joins restarted gateways until ctx is canceled.
func (m *Membership) joinRestarted(ctx context.Context, list *memberlist.Memberlist) {
	for {
		select {
		case <-ctx.Done():
			return
		case at := <-m.restarts.restarted:
			if _, err := list.Join([]string{at.String()}); err != nil && ctx.Err() == nil {
				m.config.Logger.Info("a restarted gateway could not be joined", "address", at, "error", err)
			}
		}
	}
}
