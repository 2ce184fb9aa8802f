package main

import (
	"context"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/metadata"
)

// statusTimeout is short because keys wait while the gateways are asked for their status.
const statusTimeout = time.Second

type gatewayState string

const (
	up           gatewayState = "up"
	unresponsive gatewayState = "no reply"
	killed       gatewayState = "killed" // with a key
	exited       gatewayState = "exited" // for any other reason
)

// state is what the playground has observed.
type state struct {
	gateways [gateways]gatewayState
	summary  api.Summary
	arrived  arrivals // only with the stand-in

	// The highest offsets that any gateway has reported, by partition. They stay valid when that gateway dies.
	highWatermarks, cursors [partitions]int64
}

// acked returns the number of messages that the site has committed, from any client.
func (s *state) acked() int64 { return sum(s.highWatermarks) }

// drained returns the number of messages that Kafka has acknowledged to the gateways.
func (s *state) drained() int64 { return sum(s.cursors) }

func sum(offsets [partitions]int64) (n int64) {
	for _, offset := range offsets {
		n += offset
	}
	return n
}

// observe updates p.state.
func (p *playground) observe(ctx context.Context) {
	s := &p.state
	if c := p.upstream.consumer; c != nil {
		s.arrived = c.arrivals() // first, or Kafka could seem to have more than was acknowledged
	}
	var documents [gateways]*api.Document
	for i := range documents {
		documents[i] = p.observeGateway(ctx, i)
	}
	p.vip.follow(s.gateways)

	// The summary is the one that the web UI and `cistern status` show at the virtual IP.
	owner := documents[p.vip.owner.Load()]
	var others []*api.Document
	for _, d := range documents {
		if d == nil {
			continue
		}
		s.addOffsets(d)
		if d != owner {
			others = append(others, d)
		}
	}
	if owner == nil {
		s.summary = api.Summary{Text: "No gateway responds.", Severity: api.Failing}
		return
	}
	s.summary = fleet.SiteView(owner, others).Summary
}

// observeGateway updates the state of a gateway. It returns its status, or nil if it does not respond.
func (p *playground) observeGateway(ctx context.Context, i int) *api.Document {
	g := p.site.Gateways[i]
	state := &p.state.gateways[i]
	if !g.Running() {
		if *state != killed && *state != exited {
			*state = exited
			p.event = fmt.Sprintf("%s has exited. Press %d to restart it. Its last output: %s", g.Name, i+1, lastLine(g.Process().Output()))
		}
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	d, err := g.Status(ctx)
	if err != nil {
		*state = unresponsive
		return nil
	}
	*state = up
	return d
}

func (s *state) addOffsets(d *api.Document) {
	for stream, p := range d.Partitions() {
		if stream.Name == metadata.DefaultStream && p.Partition < partitions {
			i := p.Partition
			s.cursors[i] = max(s.cursors[i], p.Cursor)
			s.highWatermarks[i] = max(s.highWatermarks[i], p.HighWatermark, p.Cursor)
		}
	}
}
