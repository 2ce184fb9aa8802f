package fullstack

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/uplink"
	"cistern/gossip/base/retry"
	"cistern/segstore"
)

// otherTopic is where the main stream is redirected to.
const otherTopic = "other"

// streamConfig is what a process's config says about the main stream.
type streamConfig struct{ redirected, removed bool }

func (p *process) declares(stream string) bool { return stream != p.s.stream.Name || !p.config.removed }

func (p *process) topicOf(stream string) string {
	if stream == p.s.stream.Name && p.config.redirected {
		return otherTopic
	}
	return ""
}

func (p *process) retire(ctx context.Context) error {
	for retry.Sleep(ctx, 5*time.Second) == nil {
		p.retirer.Poll((*segstore.Log).HighWatermark)
	}
	return nil
}

// readStream returns the upstream records of the main stream, topic by topic.
func (s *site) readStream() []*kgo.Record {
	all := s.upstream.read(s.stream.Name)
	if s.intervals[topicChanged] > 0 {
		all = append(all, s.upstream.read(otherTopic)...)
	}
	return all
}

// changeTopic redirects the main stream, or changes it back.
func (s *site) changeTopic(*gateway, time.Duration) func() {
	return s.rollOut(func(c *streamConfig) { c.redirected = !c.redirected })
}

// removeStream removes the main stream from the config, or declares it again. The clients keep writing to it,
// as a gateway with an older config would.
func (s *site) removeStream(*gateway, time.Duration) func() {
	return s.rollOut(func(c *streamConfig) { c.removed = !c.removed })
}

// rollOut changes the config, and restarts the running gateways one after another, some of them by a power cut.
func (s *site) rollOut(change func(*streamConfig)) func() {
	if s.intervals[upstreamLost] > 0 { // a topic that is no longer in use is not refilled
		return nil
	}
	s.mu.Lock()
	change(&s.config)
	s.mu.Unlock()
	for _, g := range s.shuffled() {
		switch {
		case g.running() == nil:
			continue
		case s.pick(2) == 0:
			g.shutDown()
		default:
			g.crash(true)
		}
		g.boot()
		time.Sleep(s.upTo(2 * time.Second))
	}
	return func() {}
}

// checkRetired checks that a removed stream is retired and emptied on all gateways, and that it does not miss its
// topics after a blackout.
func (s *site) checkRetired() {
	if !s.config.removed {
		return
	}
	time.Sleep(uplink.RetiredGrace + time.Minute)
	if err := s.notRetiredErr(); err != nil {
		s.t.Error(err)
		return
	}
	powerOn := s.blackout()
	s.upstream.delete(s.stream.Name, otherTopic)
	powerOn()
	if err := s.settle(); err != nil {
		s.t.Errorf("after the topics of the retired stream were deleted: %v", err)
	}
	s.count("retired streams")
}

func (s *site) notRetiredErr() error {
	for _, g := range s.gateways {
		p := g.running()
		if !p.retirer.IsRetired(s.stream.Name) {
			return fmt.Errorf("gateway %s has not retired the stream", g.name)
		}
		for _, id := range s.partitions() {
			if log := p.store.Log(id); log != nil && log.StartOffset() < log.HighWatermark() {
				return fmt.Errorf("gateway %s still has offsets %d to %d of the retired %s", g.name, log.StartOffset(), log.HighWatermark(), id)
			}
		}
	}
	return nil
}
