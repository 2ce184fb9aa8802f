package relay

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"cistern/bridge/interest"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// This file decides which gateways get a message, and which record it has to follow there. That is the last one that the
// gateway's subscribers get only from the log:
//
//	the record                                              is followed by
//	may not go live, or there was no capacity for it        its publisher's later messages
//	was not wanted then, but a newer subscription wants it  the same
//	was sent on a connection that has failed                all later messages

const (
	// maxRecent is the number of records that a new subscription is compared with. If more are uncommitted, all messages
	// wait for the next commit.
	maxRecent = 512
	// maxRecentTopic bounds their memory. A longer topic counts as wanted.
	maxRecentTopic = 256
	// followTime is how long a completed record is still named. A gateway that takes longer to read it has lost its connection.
	followTime = time.Minute
)

// partition numbers this gateway's records in one partition, and sends their messages. It implements ingest.Watcher.
type partition struct {
	relay *Relay
	id    metadata.PartitionID

	mu       sync.Mutex
	last     uint64 // the number of the last record
	progress record.Progress
	load     load
	outlets  []*outlet
	targets  []interest.Target // scratch memory

	recent    []recentRecord // a ring
	oldest    int            // its index there
	forgotten uint64         // the last record that has left it
}

// recentRecord is a record that a new subscription may want.
type recentRecord struct {
	number        uint64
	topic, client string
	sentTo        uint64 // a bit for each outlet
}

// outlet is the state of a partition's messages to one gateway. Its numbers are those of records.
type outlet struct {
	gateway string
	link    *link  // nil for this gateway
	bit     uint64 // see recentRecord.sentTo; 0 beyond 64 gateways, which is safe
	version uint64 // see interest.Target
	epoch   uint64 // see link

	sent      uint64 // the last record at the time of its last message; it needs reports until that is completed
	forgotten uint64 // the last one that has left partition.recent without having been sent
	after     uint64 // all messages follow this one

	afterByClient map[string]uint64
	prunedAt      time.Time
	prunable      uint64 // the last record that was completed by then
}

// Watch implements ingest.Config.Watch.
func (r *Relay) Watch(id metadata.PartitionID) ingest.Watcher { return r.partition(id) }

func (r *Relay) partition(id metadata.PartitionID) *partition {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.partitions[id]
	if p == nil {
		p = &partition{relay: r, id: id}
		r.partitions[id] = p
	}
	return p
}

// Queued implements ingest.Watcher.
func (p *partition) Queued(from ingest.Sender, r *batch.Record) (isAwaited bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last++
	if from.Topic == "" { // it is no MQTT message
		return false
	}
	recent := recentRecord{number: p.last, topic: from.Topic, client: from.Client}
	p.targets = p.relay.cfg.Interest.AppendTargets(p.targets[:0], from.Topic)
	live := record.Live{Number: p.last}
	isFlooded := p.load.add(r.Timestamp)
	isLive := from.IsLive && (from.IsQuiet || !isFlooded)
	if isLive && len(p.targets) > 0 {
		live.Message = record.FromRecord(metadata.PartitionID{}, r, from.Topic)
		live.SentAt = time.Now()
	}
	for _, target := range p.targets {
		o := p.outletTo(target)
		if isLive && p.sendMessage(o, from.Client, live) {
			recent.sentTo |= o.bit
			isAwaited = isAwaited || o.after > p.progress.Completed
		} else {
			o.follow(from.Client, p.last)
			isAwaited = true
		}
	}
	p.remember(recent)
	return isAwaited
}

// PublishUnstored sends a client's message that has no record, after those that the client has stored in the partition.
// isFull means that a full disk is the cause. It never blocks.
func (r *Relay) PublishUnstored(id metadata.PartitionID, from ingest.Sender, rejected *batch.Record, isFull bool) {
	p := r.partition(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.targets = r.cfg.Interest.AppendTargets(p.targets[:0], from.Topic)
	if len(p.targets) == 0 {
		return
	}
	// A flood that overflows the memory must not slow down the commits too.
	if isFlooded := p.load.add(rejected.Timestamp); isFlooded && !from.IsQuiet && !isFull {
		r.cfg.Missed.Inc()
		return
	}
	m := record.FromRecord(metadata.PartitionID{}, rejected, from.Topic)
	m.QoS = 0 // it can't be redelivered
	for _, target := range p.targets {
		if !p.sendMessage(p.outletTo(target), from.Client, record.Live{Message: m, SentAt: time.Now(), IsFull: isFull}) {
			r.cfg.Missed.Inc()
		}
	}
}

// Completed implements ingest.Watcher.
func (p *partition) Completed(records int, end int64, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.progress.Completed
	p.progress.Completed += uint64(records)
	if end >= 0 {
		p.progress.End = end
	}
	for _, o := range p.outlets {
		if o.sent > before {
			p.send(o, record.Live{IsFull: errors.Is(err, ingest.ErrFull)})
		}
		o.prune(p.progress.Completed)
	}
}

// outletTo returns the outlet to a gateway, brought up to date with its interests.
func (p *partition) outletTo(target interest.Target) *outlet {
	i := slices.IndexFunc(p.outlets, func(o *outlet) bool { return o.gateway == target.Gateway })
	if i < 0 {
		i = len(p.outlets)
		o := &outlet{gateway: target.Gateway, bit: 1 << i, forgotten: p.forgotten, afterByClient: map[string]uint64{}}
		if target.Gateway != interest.ThisGateway {
			p.relay.mu.Lock()
			o.link = p.relay.linkTo(target.Gateway)
			p.relay.mu.Unlock()
		}
		p.outlets = append(p.outlets, o)
	}
	o := p.outlets[i]
	if o.version != target.Version {
		o.version = target.Version
		p.followUnsent(o)
	}
	return o
}

// followUnsent keeps messages from overtaking the records that a gateway wants only since they were queued.
func (p *partition) followUnsent(o *outlet) {
	o.after = max(o.after, o.forgotten)
	for i := range p.recent {
		r := &p.recent[i]
		if r.sentTo&o.bit == 0 && (r.topic == "" || p.relay.cfg.Interest.IsTarget(o.gateway, r.topic)) {
			o.follow(r.client, r.number)
			r.sentTo |= o.bit
		}
	}
}

// remember adds a record to the recent ones.
func (p *partition) remember(r recentRecord) {
	if len(r.topic) > maxRecentTopic {
		r.topic = ""
	}
	if len(p.recent) < maxRecent {
		p.recent = append(p.recent, r)
		return
	}
	old := &p.recent[p.oldest]
	p.forgotten = old.number
	for _, o := range p.outlets {
		if old.sentTo&o.bit == 0 {
			o.forgotten = old.number
		}
	}
	*old = r
	p.oldest = (p.oldest + 1) % maxRecent
}

// follow makes a client's later messages wait for a record.
func (o *outlet) follow(client string, number uint64) {
	o.afterByClient[client] = max(o.afterByClient[client], number)
}

// prune forgets the clients whose records were completed followTime ago.
func (o *outlet) prune(completed uint64) {
	if len(o.afterByClient) == 0 || time.Since(o.prunedAt) < followTime {
		return
	}
	maps.DeleteFunc(o.afterByClient, func(_ string, number uint64) bool { return number <= o.prunable })
	o.prunedAt = time.Now()
	o.prunable = completed
}

// sendMessage reports whether a client's message is on its way.
func (p *partition) sendMessage(o *outlet, client string, l record.Live) bool {
	l.After = o.afterByClient[client]
	if !p.send(o, l) {
		return false
	}
	o.sent = p.last
	return true
}

// send adds the partition's state to l, and reports whether it is on its way.
func (p *partition) send(o *outlet, l record.Live) bool {
	l.Partition = p.id
	l.Progress = p.progress
	l.After = max(l.After, o.after)
	if o.link == nil {
		return p.relay.deliver(l)
	}
	for {
		isQueued, epoch := o.link.enqueue(l, o.epoch)
		if epoch == o.epoch {
			return isQueued
		}
		o.epoch = epoch
		o.after = max(o.after, o.sent)
		l.After = max(l.After, o.after)
	}
}
