package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/agent/status"
	"cistern/gossip/human"
)

// otherGateway returns a client for another gateway of the site, or nil for the name of this gateway.
func (a *Agent) otherGateway(name string) (*status.Client, error) {
	switch {
	case name == a.config.Gateway.Name:
		return nil, nil
	case a.site == nil:
		return nil, fmt.Errorf("%q: %w", name, status.ErrNoSite)
	}
	return a.site.client(name)
}

// client returns a client for the site port of a member that is in touch.
func (s *site) client(name string) (*status.Client, error) {
	m, err := s.member(name)
	if err != nil {
		return nil, err
	}
	address := m.Address
	for _, g := range s.gossip.Members() {
		if g.Name != name {
			continue
		}
		if !g.State.Present() {
			return nil, fmt.Errorf("%s is not in touch (%s for %s): check its power and its network", name, g.State, human.Age(time.Since(g.Since)))
		}
		address = cmp.Or(g.Meta.Address, address)
	}
	return status.NewRemoteClient(address, s.port.Dial), nil
}

// reply is the answer of another gateway.
type reply[T any] struct {
	gateway string
	answer  T
	err     error
}

// ask sends requests to several gateways at the same time.
func ask[T any](s *site, gateways []string, request func(*status.Client) (T, error)) []reply[T] {
	all := make([]reply[T], len(gateways))
	var asking sync.WaitGroup
	for i, name := range gateways {
		asking.Go(func() {
			all[i].gateway = name
			c, err := s.client(name)
			if err == nil {
				all[i].answer, err = request(c)
			}
			all[i].err = err
		})
	}
	asking.Wait()
	return all
}

// pauseElsewhere pauses or resumes partitions at the gateways that drain them.
func (s *site) pauseElsewhere(ctx context.Context, o status.PauseOrder, left []status.DrainedAt) (done []string, failed []status.DrainedAt) {
	var gateways []string
	for _, p := range left {
		if p.Gateway != "" && p.Gateway != s.a.config.Gateway.Name && !slices.Contains(gateways, p.Gateway) {
			gateways = append(gateways, p.Gateway)
		}
	}
	o.Here = true
	for _, r := range ask(s, gateways, func(c *status.Client) (status.PauseAnswer, error) { return status.PauseDrain.Send(ctx, c, o) }) {
		for i := range left {
			p := &left[i]
			if p.Gateway != r.gateway {
				continue
			}
			if r.err != nil {
				p.Error = r.err.Error()
			}
			for _, failed := range r.answer.Elsewhere {
				if failed.Partition == p.Partition {
					p.Error = failed.Error
				}
			}
			if slices.Contains(r.answer.Done, p.Partition) {
				done = append(done, p.Partition)
			}
		}
	}
	return done, slices.DeleteFunc(left, func(p status.DrainedAt) bool { return slices.Contains(done, p.Partition) })
}
