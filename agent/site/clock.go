package site

import (
	"context"
	"errors"
	"time"

	"cistern/agent/api"
	"cistern/agent/host/clock"
	"cistern/gossip/metadata"
)

// clockTimeout limits a request for another gateway's clock, and with it the error of the reading.
const clockTimeout = time.Second

// BootAt implements clock.Site.
func (s *ReplicatedSite) BootAt(name string) (int64, bool) {
	c, ok := s.Image().Clocks[name]
	return c.BootAt, ok && c.Base == ""
}

// PutBoot implements clock.Site.
func (s *ReplicatedSite) PutBoot(ctx context.Context, name, base string, at int64) error {
	if image := s.Image(); base != "" && image.ClockOf(name).Base == image.ClockOf(base).Base {
		return nil // the site already knows how far apart they are
	}
	node, incarnation := s.Registration()
	if incarnation == 0 {
		return errors.New("this gateway is not registered with the site yet")
	}
	_, err := s.Propose(ctx, metadata.Change{PutClock: &metadata.PutClock{Boot: name, Node: node, Base: base, BootAt: at}})
	return err
}

// PeerBoots implements clock.Site.
func (s *ReplicatedSite) PeerBoots(ctx context.Context, uptime func() time.Duration) (all []clock.PeerBoot) {
	ctx, cancel := context.WithTimeout(ctx, clockTimeout)
	defer cancel()
	var names []string
	for _, m := range s.Peers() {
		names = append(names, m.Name)
	}
	replies := api.Ask(s, names, func(c *api.Client) (clock.PeerBoot, error) {
		r, err := api.GetClock.Send(ctx, c)
		return clock.PeerBoot{Name: r.Boot, At: r.BootAt, Earlier: r.Uptime - uptime().Milliseconds()}, errors.Join(err, ctx.Err())
	})
	for _, reply := range replies {
		if reply.Err == nil {
			all = append(all, reply.Response)
		}
	}
	return all
}

// LastArrival implements clock.Site.
func (s *ReplicatedSite) LastArrival() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastArrival
}

// noteArrivals updates LastArrival after a metadata change.
func (s *ReplicatedSite) noteArrivals(before, image *metadata.Image) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, m := range image.Members {
		if m.Incarnation != before.Members[id].Incarnation {
			s.lastArrival = time.Now()
		}
	}
}
