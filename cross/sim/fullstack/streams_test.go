package fullstack

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/uplink"
)

// otherTopic is where the main stream is redirected to.
const otherTopic = "other"

// configVariant has the parts of a gateway's config that change during a run.
type configVariant struct {
	standalone          bool
	redirected, removed bool // the main stream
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
	return s.rollOut(func(c *configVariant) { c.redirected = !c.redirected })
}

// removeStream removes the main stream from the config, or declares it again. The clients keep writing to it,
// as a gateway with an older config would.
func (s *site) removeStream(*gateway, time.Duration) func() {
	return s.rollOut(func(c *configVariant) { c.removed = !c.removed })
}

// rollOut changes the config, and restarts the running gateways one after another, some of them by a power cut.
func (s *site) rollOut(change func(*configVariant)) func() {
	if s.intervals[upstreamLost] > 0 { // a topic that is no longer in use is not refilled
		return nil
	}
	change(&s.config)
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
		if !p.upstream.Retirer.IsRetired(s.stream.Name) {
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
