package gossip

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/base/retry"
)

// republishPause is the least time between two updates of Meta.
const republishPause = 250 * time.Millisecond

// Run takes part in gossip until ctx ends. Then it announces that this gateway
// leaves, which takes at most LeaveTimeout, and waits for all its goroutines. A
// Membership can run only once.
func (m *Membership) Run(ctx context.Context) error {
	if m.ran.Swap(true) {
		return errors.New("gossip: has run already, or was closed")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var parts, logger sync.WaitGroup
	endLog := make(chan struct{})
	changed, unwatch := m.roster.watchers.Watch()
	logger.Go(func() { m.logChanges(changed, endLog) })
	defer logger.Wait()
	defer close(endLog)
	defer unwatch()

	m.transport.start()
	list, err := memberlist.Create(m.memberlistConfig())
	if err != nil {
		return fmt.Errorf("gossip: %w", errors.Join(err, m.transport.Shutdown()))
	}
	m.list.Store(list)
	parts.Go(func() { m.keepJoined(ctx, list) })
	parts.Go(func() { m.joinRestarted(ctx, list) })
	parts.Go(func() { m.transport.paths.keepExchanging(ctx, list) })
	parts.Go(func() { m.keepPublished(ctx, list) })
	parts.Go(func() { m.keepSpreading(ctx, list) })
	parts.Go(func() { m.keepResting(ctx, list) })
	parts.Go(func() { m.keepDiscovering(ctx) })
	<-ctx.Done()
	parts.Wait()

	m.leave(list)
	m.list.Store(nil)
	if err := list.Shutdown(); err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	return nil
}

// keepPublished sends this gateway's Meta after each change. It is a goroutine of its
// own because memberlist's UpdateNode blocks until the new Meta is sent.
func (m *Membership) keepPublished(ctx context.Context, list *memberlist.Memberlist) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.republish:
		}
		// After a timeout, the next push/pull has the new Meta.
		_ = m.spread(list, list.UpdateNode, republishPause)
		if retry.Sleep(ctx, republishPause) != nil {
			return
		}
	}
}

const (
	spreadPause  = 10 * time.Millisecond // between two rounds of probes
	spreadRounds = 2                     // after a state change of another member
)

// keepSpreading forwards state changes of other members at once. For this it probes some members, because
// memberlist adds pending changes to each probe. Otherwise memberlist sends them every GossipInterval. That is
// long, to save CPU on an idle site.
func (m *Membership) keepSpreading(ctx context.Context, list *memberlist.Memberlist) {
	changed, unwatch := m.roster.watchers.Watch()
	defer unwatch()
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		for range spreadRounds {
			m.probeSome(list)
			if retry.Sleep(ctx, spreadPause) != nil {
				return
			}
		}
	}
}

// spread calls announce and probes other members until it returns. announce blocks until a state change of
// this gateway is sent, and the probes carry it.
func (m *Membership) spread(list *memberlist.Memberlist, announce func(time.Duration) error, limit time.Duration) error {
	done := make(chan error, 1)
	go func() { done <- announce(limit) }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(spreadPause):
			m.probeSome(list)
		}
	}
}

// probeSome probes up to GossipNodes members at the same time.
func (m *Membership) probeSome(list *memberlist.Memberlist) {
	others := m.others()
	rand.Shuffle(len(others), func(i, k int) { others[i], others[k] = others[k], others[i] })
	var probes sync.WaitGroup
	for _, x := range others[:min(len(others), m.config.Profile.GossipNodes)] {
		if at, err := net.ResolveUDPAddr("udp", x.Addr); err == nil {
			probes.Go(func() { _, _ = list.Ping(x.Name, at) })
		}
	}
	probes.Wait()
}

// leave announces that this gateway stops. memberlist's own message does not
// distinguish that from a death, so Meta.Leaving is sent before.
//
// Leave may only follow when the Meta is sent. Otherwise memberlist would replace the
// pending Meta by the later message, and the others would take the stop for a death.
func (m *Membership) leave(list *memberlist.Memberlist) {
	end := time.Now().Add(m.config.Profile.LeaveTimeout)
	err := m.UpdateMeta(func(meta *Meta) { meta.Leaving = true })
	if err == nil {
		err = m.spread(list, list.UpdateNode, m.config.Profile.LeaveTimeout)
	}
	for _, x := range m.Members() {
		if x.UDPBlocked && x.State.Present() && time.Now().Before(end) {
			_, _ = list.Join([]string{x.Addr}) // after an error it takes the stop for a death
		}
	}
	if err == nil {
		err = m.spread(list, list.Leave, max(time.Until(end), time.Millisecond)) // 0 would mean no timeout
	}
	if err != nil {
		m.config.Logger.Info("left the site, but could not announce it; the others will notice", "error", err)
	}
	m.roster.gone(m.config.Name)
}
