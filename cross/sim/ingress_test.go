package sim

import (
	"errors"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// maxOutstanding is the maximum number of batches awaiting a response at one gateway.
const maxOutstanding = 40

// ingress accepts batches from devices and forwards them to the leader through a forward.Queue.
type ingress struct {
	g           *gateway
	queue       *forward.Queue
	leader      metadata.NodeID // according to the gateway's metadata
	epoch       int32           // the leader's epoch
	outstanding int             // batches awaiting a response
	wake        time.Duration   // time of the queue's next Tick
}

// clockTime returns the simulated time for the queue.
func (s *Simulation) clockTime() time.Time { return time.Unix(1e6, 0).Add(s.now) }

func (in *ingress) open(g *gateway) {
	newID := func() int64 { g.s.producers++; return 1<<62 | g.s.producers }
	*in = ingress{g: g, leader: metadata.NoNode, queue: forward.NewQueue(partition, newID)}
}

// publishLoop publishes batches at random intervals.
func (g *gateway) publishLoop() {
	if g.s.producing && g.ingress.outstanding < maxOutstanding {
		g.ingress.publish()
	}
	g.later(g.s.randomTime(g.s.Produce), g.publishLoop)
}

// origin is the process that accepted a batch from a device. Batches from the same origin stay in order.
type origin struct{ gateway, process int }

func (in *ingress) publish() {
	s := in.g.s
	s.uids++
	n := 1 + s.random.IntN(3)
	b := batch.NewBuilder(metadata.CodecNone)
	for range n {
		if _, err := b.Append(&batch.Record{Timestamp: s.uids, Value: []byte{1}}); err != nil {
			panic("sim: " + err.Error())
		}
	}
	data, err := b.AppendTo(nil, batch.NoProducer)
	if err != nil {
		panic("sim: " + err.Error())
	}
	in.outstanding++
	s.check.batchPublished(s.uids, origin{in.g.n, in.g.process})
	it := &forward.Item{Data: data, Records: int32(n), Acks: metadata.AcksAll, Owner: s.uids}
	in.apply(in.queue.Submit(s.clockTime(), it))
}

// metadataChanged notifies the queue if the partition's leader or epoch has changed.
func (in *ingress) metadataChanged(img *metadata.Image) {
	p := img.Partition(partition)
	if p == nil {
		return
	}
	changed := p.Leader != in.leader || p.LeaderEpoch != in.epoch
	in.leader, in.epoch = p.Leader, p.LeaderEpoch
	if changed {
		in.apply(in.queue.Changed(in.g.s.clockTime(), true))
	}
}

// apply carries out the queue's effects.
func (in *ingress) apply(e *forward.Effects) {
	g, s := in.g, in.g.s
	// Make copies, because the queue reuses its slices.
	responses, sends := slices.Clone(e.Completed), slices.Clone(e.Send)
	wake := e.Wake
	for _, it := range responses {
		in.outstanding--
		s.check.batchResponded(g, it)
	}
	for _, a := range sends {
		in.send(a)
	}
	if !wake.IsZero() {
		in.tickAt(wake.Sub(time.Unix(1e6, 0)))
	}
}

// tickAt schedules the next Tick of the queue, unless an earlier one is scheduled.
func (in *ingress) tickAt(at time.Duration) {
	g := in.g
	if in.wake > g.s.now && in.wake <= at {
		return
	}
	in.wake = max(at, g.s.now+time.Microsecond)
	g.later(in.wake-g.s.now, func() { in.apply(in.queue.Tick(g.s.clockTime())) })
}

// send sends a batch to the gateway that this gateway's metadata names as the leader.
func (in *ingress) send(a *forward.Attempt) {
	g, s := in.g, in.g.s
	bytes := slices.Clone(a.Batch) // the queue may modify it
	responded, process := false, g.process
	response := func(base int64, err error) {
		if s.tracing() && !responded && g.process == process {
			s.trace("%s receives the response for batch %d: offset %d, %v", g.name, a.Item.Owner, base, err)
		}
		if !responded && g.process == process {
			responded = true
			in.apply(in.queue.Responded(s.clockTime(), a, base, err))
		}
	}
	to := s.byID(in.leader)
	if to == nil {
		g.later(0, func() { response(-1, replica.ErrNoLeader) })
		return
	}
	g.later(s.randomBetween(time.Second, 2*time.Second), func() { response(-1, replica.ErrUnreachable) })
	s.request(g, to, func() {
		to.produce(bytes, a.Acks, func(base int64, err error) {
			s.reply(to, g, process, func() { response(base, err) })
		})
	})
}

// produce appends a batch to the log if this gateway is the leader.
func (g *gateway) produce(bytes []byte, acks metadata.Acks, reply func(int64, error)) {
	if g.part == nil {
		reply(-1, replica.ErrNotLeader)
		return
	}
	response := func(base int64, err error) {
		if err == nil {
			h, _ := batch.ParseHeader(bytes)
			g.s.check.batchAccepted(g, h.BaseTimestamp, base)
		}
		reply(base, err)
	}
	g.submit(entry{bytes: bytes, leads: true, acks: acks, done: func(base, end int64, err error) {
		var dup *replica.DuplicateError
		switch {
		case errors.As(err, &dup):
			g.s.count("duplicates recognized")
			g.wait(dup.Base, dup.End, response)
		case err != nil:
			response(-1, err)
		default:
			g.wait(base, end, response)
		}
	}})
}

// wait calls response when the high watermark reaches end.
func (g *gateway) wait(base, end int64, respond func(int64, error)) {
	switch {
	case end <= g.part.HighWatermark():
		respond(base, nil)
	case g.part.Role() != replica.RoleLeader:
		respond(-1, replica.ErrNotLeader)
	default:
		g.pending = append(g.pending, pendingAppend{base, end, respond})
		slices.SortStableFunc(g.pending, func(a, b pendingAppend) int { return int(a.end - b.end) })
	}
}
