package replica

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"cistern/segstore"
	"cistern/segstore/batch"
)

// urgency is how soon a follower should get an answer.
type urgency int

const (
	wakeSoon urgency = iota // the high watermark moved: answer with the next records, or after watermarkDelay
	wakeNow                 // there are records or another epoch: answer at once
)

// watermarkDelay is how long a new high watermark waits for records, to be sent in the same answer, unless
// subscribers wait for it.
const watermarkDelay = 20 * time.Millisecond

// poll is one follower's open fetch request.
type poll struct {
	request *FetchRequest
	wake    chan struct{} // gets a value when dirty has changed
	ended   chan struct{} // closed when the follower has sent a newer request
	once    sync.Once

	mu    sync.Mutex
	dirty map[int]urgency // changed partitions, by index in the request
}

func (p *poll) end() { p.once.Do(func() { close(p.ended) }) }

// markDirty notes that partition i of the request has changed.
func (p *poll) markDirty(i int, u urgency) {
	p.mu.Lock()
	p.dirty[i] = max(u, p.dirty[i])
	p.mu.Unlock()
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// takeDirty returns the changed partitions, and the highest urgency among them.
func (p *poll) takeDirty(into []int) ([]int, urgency) {
	p.mu.Lock()
	defer p.mu.Unlock()
	most := wakeSoon
	for i, u := range p.dirty {
		into, most = append(into, i), max(most, u)
	}
	clear(p.dirty)
	return into, most
}

// wake marks this partition as changed in all open requests; l.mu is held.
func (l *local) wake(u urgency) {
	for p, i := range l.polls {
		p.markDirty(i, u)
	}
}

// Fetch answers a follower's request as soon as it has records or other changes for it.
func (m *Manager) Fetch(ctx context.Context, r *FetchRequest) *FetchAnswer {
	p := &poll{request: r, wake: make(chan struct{}, 1), ended: make(chan struct{}), dirty: map[int]urgency{}}
	if !m.register(p) {
		return refuseAll(r, ErrNotLeader)
	}
	defer m.unregister(p)
	answer := &answerBuilder{m: m, r: r, left: min(r.MaxBytes, FetchBytesMax)}
	first := rand.IntN(len(r.Partitions) + 1) // a random first partition, so that all get their share of MaxBytes
	for k := range r.Partitions {
		answer.add((first + k) % len(r.Partitions))
	}
	if !answer.urgent {
		m.await(ctx, p, answer)
	}
	return &answer.FetchAnswer
}

func refuseAll(r *FetchRequest, err error) *FetchAnswer {
	a := &FetchAnswer{}
	for _, p := range r.Partitions {
		a.Partitions = append(a.Partitions, FetchedPartition{Partition: p.Partition, Err: err})
	}
	return a
}

// await adds changed partitions to the answer until it is urgent, or watermarkDelay or MaxWait is over.
func (m *Manager) await(ctx context.Context, p *poll, answer *answerBuilder) {
	expired := time.NewTimer(min(p.request.MaxWait, FetchWaitMax))
	defer expired.Stop()
	var soon <-chan time.Time
	if len(answer.Partitions) > 0 {
		soon = time.After(watermarkDelay)
	}
	var changed []int
	for !answer.urgent {
		select {
		case <-ctx.Done():
			return
		case <-p.ended:
			return
		case <-expired.C:
			answer.all = true // send all positions again, since an earlier answer may have been lost
			for i := range p.request.Partitions {
				answer.add(i)
			}
			return
		case <-soon:
			return
		case <-p.wake:
		}
		var u urgency
		changed, u = p.takeDirty(changed[:0])
		if u == wakeSoon && soon == nil {
			soon = time.After(watermarkDelay)
		}
		for _, i := range changed {
			answer.add(i)
		}
	}
	// A commit has batches of several partitions, and the first of them woke this goroutine. So the others
	// are added too.
	changed, _ = p.takeDirty(changed[:0])
	for _, i := range changed {
		answer.add(i)
	}
}

// register makes p the follower's only open request. It returns false if the manager does not run.
func (m *Manager) register(p *poll) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == nil {
		return false
	}
	if old := m.polls[p.request.Node]; old != nil {
		old.end()
	}
	m.polls[p.request.Node] = p
	for i, fp := range p.request.Partitions {
		if l := m.locals[fp.Partition]; l != nil {
			l.mu.Lock()
			l.polls[p] = i
			l.mu.Unlock()
		}
	}
	return true
}

func (m *Manager) unregister(p *poll) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.polls[p.request.Node] == p {
		delete(m.polls, p.request.Node)
	}
	for _, fp := range p.request.Partitions {
		if l := m.locals[fp.Partition]; l != nil {
			l.mu.Lock()
			delete(l.polls, p)
			l.mu.Unlock()
		}
	}
}

// answerBuilder collects the answer to one request.
type answerBuilder struct {
	FetchAnswer
	m      *Manager
	r      *FetchRequest
	left   int   // bytes of records that still fit
	at     []int // index in r of each partition in the answer
	urgent bool  // the answer should be sent at once
	all    bool  // include partitions without changes
}

// add adds the answer for partition i of the request if the partition has changed.
func (a *answerBuilder) add(i int) {
	fp := &a.r.Partitions[i]
	l := a.m.local(fp.Partition)
	if l == nil {
		a.put(i, FetchedPartition{Partition: fp.Partition, Err: ErrUnknownPartition}, true)
		return
	}
	answer, changed := l.fetch(a.r, fp, a.left)
	a.left -= len(answer.Records)
	switch {
	case answer.Err != nil || answer.Diverging != nil || len(answer.Records) > 0:
		a.put(i, answer, true)
	case changed || a.all && a.left > 0:
		a.put(i, answer, changed && fp.HasSubscribers)
	}
}

func (a *answerBuilder) put(i int, answer FetchedPartition, urgent bool) {
	a.urgent = a.urgent || urgent
	for k, at := range a.at {
		if at == i {
			a.Partitions[k] = answer
			return
		}
	}
	a.at, a.Partitions = append(a.at, i), append(a.Partitions, answer)
}

// fetch returns the leader's answer to one follower. changed reports whether the high watermark or the
// drained offset has changed since the last answer to the follower.
func (l *local) fetch(r *FetchRequest, fp *FetchPartition, sizeMax int) (answer FetchedPartition, changed bool) {
	l.mu.Lock()
	answer, read, e := l.p.Fetch(l.m.now(), r.Node, r.Incarnation, fp)
	if answer.Err == nil && answer.Diverging == nil { // both logs agree, so its drained offset counts
		l.learnDrained(r.Node, fp.Drained)
	}
	answer.Drained = l.log.Drained()
	changed = answer.Err == nil && (l.p.HasNewHighWatermark(r.Node) || l.drainedSent[r.Node] != answer.Drained)
	if read && sizeMax <= 0 { // an answer without records would mean that the follower has them all
		read, changed = false, false
	}
	if read {
		l.p.Serve(r.Node, Reading)
	}
	l.finish(e)
	serving := Served
	if read {
		var err error
		if answer.Records, err = l.read(fp.Offset, sizeMax); err != nil {
			serving = Unreadable
			l.refuseRead(fp, &answer, err)
		}
	}
	if !read && !changed {
		return answer, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if read {
		l.p.Serve(r.Node, serving)
	}
	if answer.Err == nil {
		l.drainedSent[r.Node] = answer.Drained
		l.p.SentHighWatermark(r.Node, answer.HighWatermark)
	}
	return answer, changed
}

// read returns batches from offset on, with those that are being written. One read of the log
// returns either synced or unsynced batches. A follower that lags needs both, or it would never
// catch up under load.
func (l *local) read(offset int64, sizeMax int) ([]byte, error) {
	records, err := l.log.ReadPlaced(offset, nil, sizeMax)
	if err != nil || len(records) == 0 || len(records) >= sizeMax {
		return records, err
	}
	var h batch.Header
	for rest := records; len(rest) > 0; rest = rest[h.Size():] {
		if h, err = batch.ParseHeader(rest); err != nil || h.Size() > len(rest) {
			return records, nil // the follower reports the malformed batch
		}
	}
	if h.NextOffset() >= l.log.PlacedOffset() {
		return records, nil
	}
	if more, err := l.log.ReadPlaced(h.NextOffset(), records, sizeMax-len(records)); err == nil {
		return more, nil
	}
	return records, nil
}

// readRefusal returns the error to send if a log can't be read.
func readRefusal(err error) error {
	switch e := (*segstore.CorruptError)(nil); {
	case errors.As(err, &e):
		return ErrCorrupt
	case errors.Is(err, segstore.ErrOffsetOutOfRange):
		return ErrOffsetOutOfRange
	}
	return ErrJournal
}
