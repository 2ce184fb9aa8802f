package fanout

import (
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// The model performs random operations on the publishers of several gateways, their relays, logs and subscribers. Each
// subscriber must receive every stored message that was published while it had a matching subscription, once, and in order
// per publisher. Its last retained message on each topic must be the retained value. The exceptions are at QoS 0, where it must not
// receive late records, and for retained messages that have crossed.
const (
	modelPartitions  = 2
	modelOrigins     = 3
	modelSubscribers = 4
	modelSteps       = 160
)

var (
	modelTopics  = []string{"a/x", "a/y", "b/x", "b/y", "c"}
	modelFilters = []string{"a/x", "a/+", "a/#", "+/x", "#", "b/y", "c"}
)

// published is a message in the model. Its payload is its number.
type published struct {
	number, partition int
	offset            int64 // -1 before it is committed
	topic             string
	qos               byte
	retain            bool
	client            string // it stays at one gateway
	gone              bool   // deleted, lost, or never stored
	at                time.Time
	late              bool // an outage has delayed its record
}

type model struct {
	t        *testing.T
	rng      *rand.Rand
	f        *Fanout
	index    *testIndex
	logs     []*testLog
	origins  []*testOrigin // the first one is the subscribers' gateway
	all      []*published
	sessions []*modelSession
	memory   *budget
	began    time.Time

	hasOutages  bool // commits are rare, and time passes in between
	isTraced    bool
	hasFailures bool // records and connections are lost
}

// modelSession is a client with a queue of random size. It may be offline.
type modelSession struct {
	m      *model
	id     int
	reader *Reader // nil while the client is offline

	saved          map[metadata.PartitionID]int64 // positions when the client disconnected
	starts         map[string]map[metadata.PartitionID]int64
	ahead          []uint64
	subs           []packet.Subscription // its subscriptions at that time
	connectedAfter int                   // number of messages that had been published when it last connected

	mu              sync.Mutex
	wanted          map[string]*modelFilter
	capacity        int                   // number of messages that it can accept
	subscribedAfter int                   // like connectedAfter, for its last SUBSCRIBE too
	hasRejected     bool                  // it has rejected a message
	got             map[int]int           // delivery count by message number, excluding retained deliveries
	mayRepeat       map[int]bool          // by message number
	last            map[order]int         // number of the last message + 1; see checkOrder
	state           map[string]*published // the last retained message on each topic, on this connection
}

// modelFilter is a subscription.
type modelFilter struct {
	options   packet.Options
	lowestQoS byte                   // including the subscriptions that it has replaced
	earliest  [modelPartitions]int64 // it gets no records below these offsets
	after     int                    // number of messages that were published before it
}

// timestamp increases with each message, although little time passes in the model.
func (p published) timestamp() int64 { return p.at.UnixMilli() + int64(p.number) }

func (p published) String() string {
	return fmt.Sprintf("message %d on %s from %s (QoS %d, retain %t, offset %d, gone %t, late %t)", p.number, p.topic, p.client, p.qos, p.retain, p.offset, p.gone, p.late)
}

func partitionOf(i int) metadata.PartitionID {
	return metadata.PartitionID{Stream: "s", Partition: int32(i)}
}

func (m *model) ends() (ends [modelPartitions]int64) {
	for i, l := range m.logs {
		ends[i] = l.HighWatermark()
	}
	return ends
}

func (s *modelSession) Flush() {}

func (s *modelSession) Deliver(msg *record.Message, delivery Delivery) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.capacity == 0 {
		s.hasRejected = true
		return false
	}
	s.capacity--
	n, _ := strconv.Atoi(string(msg.Payload))
	p := s.m.all[n]
	s.m.tracef("client %d gets message %d (live %t, retained %t)", s.id, n, delivery.Pending != nil, delivery.Retained)
	if p.retain {
		s.state[p.topic] = p
	}
	if delivery.Retained {
		return true
	}
	isLive := delivery.Pending != nil
	if isLive && p.qos == 2 {
		s.m.t.Errorf("%+v was delivered ahead of its record", *p)
	}
	if s.m.isStale(p) && delivery.QoS == 0 && !isLive {
		s.m.t.Errorf("%+v was delivered at QoS 0 from a late record", *p)
	}
	if !s.isDue(p, func(f *modelFilter) bool { return isLive || p.offset >= f.earliest[p.partition] }) {
		s.m.t.Errorf("%+v was delivered without a subscription", *p)
	}
	s.got[n]++
	switch {
	case s.mayRepeat[n]:
	case p.retain && s.m.mayHaveCrossed(p):
	case p.retain && p.number < s.subscribedAfter: // it may be the value for a new subscription or connection
	case s.got[n] > 1:
		s.m.t.Errorf("%+v was delivered %d times", *p, s.got[n])
	default:
		s.checkOrder(p, delivery.QoS)
	}
	return true
}

// mayHaveCrossed reports whether a retained message may have been stored after one that subscribers got later.
func (m *model) mayHaveCrossed(p *published) bool {
	if p.offset >= 0 && (m.hasOutages || m.hasFailures) {
		return true
	}
	return slices.ContainsFunc(m.all, func(other *published) bool {
		isRival := other.retain && other.topic == p.topic && other.client != p.client
		return isRival && 0 <= other.offset && other.offset < p.offset
	})
}

// order identifies messages that must stay in order.
type order struct {
	client, topic string
	partition     int
	mayGoAhead    bool
	isQoS0        bool // as published
}

// checkOrder checks the order of a publisher's messages on a topic and, from the subscription onward, in a partition. A stall
// lets those at QoS 0 go ahead.
func (s *modelSession) checkOrder(p *published, qos byte) {
	mayGoAhead := s.m.hasOutages && qos == 0
	if mayGoAhead && s.m.hasFailures { // a subscriber that is behind at a failure gets the message from the log, even if it is overtaken
		return
	}
	orders := []order{{client: p.client, topic: p.topic, mayGoAhead: mayGoAhead, isQoS0: mayGoAhead && p.qos == 0}}
	isReplayedInStall := s.m.hasOutages && p.number < s.connectedAfter
	isInAnyOrder := mayGoAhead || p.gone || isReplayedInStall
	if !isInAnyOrder && s.isDue(p, func(f *modelFilter) bool { return p.number >= f.after }) {
		orders = append(orders, order{client: p.client, partition: p.partition})
	}
	for _, order := range orders {
		if s.last[order] > p.number {
			s.m.t.Errorf("%+v came after message %d", *p, s.last[order]-1)
		}
		s.last[order] = p.number + 1
	}
}

// isDue reports whether a subscription for which counts returns true matches a message.
func (s *modelSession) isDue(p *published, counts func(*modelFilter) bool) bool {
	for filter, f := range s.wanted {
		if packet.Match(filter, p.topic) && counts(f) {
			return true
		}
	}
	return false
}

// isStale reports whether a message's record must not be delivered at QoS 0.
func (m *model) isStale(p *published) bool { return p.late && !p.retain && !m.f.c.QueueQoS0 }

// isOwed reports whether the client must have received a stored message by the end of the run.
func (s *modelSession) isOwed(p *published) bool {
	isReplaced := slices.ContainsFunc(s.m.all, func(x *published) bool { return x.topic == p.topic && !x.at.Before(p.at) && x != p })
	mayBeOvertaken := s.m.hasOutages && isReplaced // a stall may let the newer one go ahead
	return s.isDue(p, func(f *modelFilter) bool {
		wasOffline := p.number < s.connectedAfter && !s.m.f.c.QueueQoS0
		isQoS0 := min(p.qos, f.lowestQoS) == 0
		mayMissAtQoS0 := wasOffline || mayBeOvertaken || s.m.isStale(p)
		return p.number >= f.after && !(isQoS0 && mayMissAtQoS0)
	})
}

// tracef logs a step if a single seed is run.
func (m *model) tracef(format string, args ...any) {
	if m.isTraced {
		m.t.Logf("%s: %s", time.Since(m.began), fmt.Sprintf(format, args...))
	}
}

// change calls f while no subscriber reads the messages.
func (m *model) change(f func()) {
	for _, s := range m.sessions {
		s.mu.Lock()
		defer s.mu.Unlock()
	}
	f()
}

func (m *model) publish() {
	origin := m.rng.IntN(modelOrigins)
	p := &published{
		number: len(m.all), offset: -1, at: time.Now(), topic: modelTopics[m.rng.IntN(len(modelTopics))],
		qos: []byte{0, 0, 0, 1, 1, 1, 1, 2}[m.rng.IntN(8)], retain: m.rng.IntN(4) == 0, client: fmt.Sprint("device ", origin, m.rng.IntN(2)),
	}
	p.partition = int(p.topic[len(p.topic)-1]) % modelPartitions
	p.gone = m.hasFailures && p.qos == 0 && m.rng.IntN(10) == 0
	m.change(func() { m.all = append(m.all, p) })
	isFull := m.rng.IntN(30) == 0
	m.tracef("publish %v; memory is full: %t", *p, isFull)
	m.memory.setFull(isFull)
	defer m.memory.setFull(false)
	r := testRecord(p.topic, strconv.Itoa(p.number), p.qos, p.retain)
	r.Timestamp = p.timestamp()
	if p.gone {
		m.origins[origin].relay.PublishUnstored(partitionOf(p.partition), ingest.Sender{Client: p.client, Topic: p.topic}, r, false)
	} else {
		m.origins[origin].publish(p.partition, p.client, r)
	}
}

// commit stores some of an origin's records. The origin learns of that later.
func (m *model) commit(o *testOrigin, partition, n int) {
	fails := m.hasFailures && m.rng.IntN(8) == 0
	for _, r := range o.take(partition, n) {
		number, _ := strconv.Atoi(string(r.Value))
		p := m.all[number]
		m.tracef("commit message %d; fails: %t", number, fails)
		if fails {
			m.change(func() { p.gone = true })
			o.addResult(partition, -1, ingest.ErrUnavailable)
			continue
		}
		m.change(func() {
			p.offset = m.logs[partition].HighWatermark()
			p.late = time.Since(p.at) >= replica.LateAfter
		})
		m.logs[partition].commitWith(batch.Rewrite{Late: p.late}, r)
		o.addResult(partition, p.offset+1, nil)
	}
}

// commitAll stores all records, and lets all messages arrive.
func (m *model) commitAll() {
	for _, o := range m.origins {
		for partition := range m.logs {
			m.commit(o, partition, math.MaxInt)
		}
		o.report()
		o.transmit(math.MaxInt)
	}
}

// lose deletes the oldest records, or damages a batch.
func (m *model) lose(partition int) {
	l := m.logs[partition]
	l.change(func() {
		if len(l.batches) == 0 {
			return
		}
		i := m.rng.IntN(len(l.batches))
		h, err := batch.ParseHeader(l.batches[i])
		if err != nil {
			m.t.Fatal(err)
		}
		first := h.BaseOffset
		if m.rng.IntN(2) == 0 {
			l.lost[first] = true
		} else {
			l.start, l.batches, first = max(l.start, h.NextOffset()), l.batches[i+1:], 0
		}
		for _, p := range m.all {
			p.gone = p.gone || (p.partition == partition && p.offset >= first && p.offset < h.NextOffset())
		}
	})
}

func (s *modelSession) subscribe() {
	filter := modelFilters[s.m.rng.IntN(len(modelFilters))]
	options := packet.Options(s.m.rng.IntN(2) | s.m.rng.IntN(3)<<4)
	if s.m.f.Partitions() == 0 {
		time.Sleep(time.Nanosecond) // as in join
	}
	s.m.tracef("client %d subscribes to %s with options %#x", s.id, filter, options)
	s.mu.Lock()
	old := s.wanted[filter]
	f := &modelFilter{options: options, lowestQoS: options.QoS(), earliest: s.m.ends(), after: len(s.m.all)}
	if old != nil {
		f.earliest = old.earliest
		f.after = old.after
		f.lowestQoS = min(f.lowestQoS, old.lowestQoS)
	}
	s.wanted[filter] = f
	s.subscribedAfter = len(s.m.all)
	s.mu.Unlock()
	if err := s.reader.Subscribe(packet.Subscription{Filter: filter, Options: options}, modelPartitionIDs); err != nil {
		s.m.t.Error(err)
	}
}

var modelPartitionIDs = []metadata.PartitionID{partitionOf(0), partitionOf(1)}

func (s *modelSession) unsubscribe() {
	for filter := range s.wanted {
		s.m.tracef("client %d unsubscribes from %s", s.id, filter)
		if !s.reader.Unsubscribe(filter) {
			s.m.t.Errorf("%s was not subscribed", filter)
		}
		s.mu.Lock()
		delete(s.wanted, filter)
		for n := range s.got { // a later subscription may get the records of the live ones
			s.mayRepeat[n] = s.mayRepeat[n] || packet.Match(filter, s.m.all[n].topic)
		}
		clear(s.last)
		maps.DeleteFunc(s.state, func(topic string, _ *published) bool { return packet.Match(filter, topic) })
		s.mu.Unlock()
		return
	}
}

// setCapacity lets the client accept n messages.
func (s *modelSession) setCapacity(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.capacity = n
	if s.hasRejected && s.reader != nil {
		s.hasRejected = false
		s.reader.Resume()
	}
}

func (s *modelSession) leave() {
	s.m.tracef("client %d leaves", s.id)
	s.mu.Lock()
	s.capacity = 0
	s.mu.Unlock()
	ahead := s.reader.Ahead()
	for _, p := range s.m.all { // a session does not save again what it has only restored
		sum := record.Sum(record.ContentSum(p.topic, []byte(strconv.Itoa(p.number))), p.timestamp())
		if slices.Contains(s.ahead, sum) && !slices.Contains(ahead, sum) {
			s.mayRepeat[p.number] = true
		}
	}
	s.ahead, s.subs, s.saved = ahead, s.reader.Subscriptions(), s.reader.Positions()
	s.starts = s.reader.Starts()
	s.reader.Leave()
	s.reader = nil
}

func (s *modelSession) join() {
	s.m.tracef("client %d joins", s.id)
	time.Sleep(time.Nanosecond) // a real clock tells what was published before
	s.mu.Lock()
	s.state, s.hasRejected = map[string]*published{}, false
	s.connectedAfter = len(s.m.all)
	s.subscribedAfter = len(s.m.all)
	maps.DeleteFunc(s.last, func(o order, _ int) bool { return o.mayGoAhead })
	s.mu.Unlock()
	s.reader = s.m.f.Join(s, "", s.saved)
	s.reader.RestoreAhead(s.ahead)
	for _, sub := range s.subs {
		if err := s.reader.Restore(sub, modelPartitionIDs); err != nil {
			s.m.t.Error(err)
		}
	}
	s.reader.RestoreStarts(s.starts)
	s.reader.Restored()
	s.setCapacity(s.m.rng.IntN(8))
}

func (m *model) step() {
	s, partition := m.sessions[m.rng.IntN(len(m.sessions))], m.rng.IntN(modelPartitions)
	o := m.origins[m.rng.IntN(modelOrigins)]
	switch n := m.rng.IntN(100); {
	case n < 30:
		m.publish()
	case n < 42:
		o.transmit(1 + m.rng.IntN(6))
	case n < 47:
		o.report()
	case n < 54 && m.hasOutages:
		time.Sleep(time.Duration(m.rng.IntN(1500)) * time.Millisecond)
	case n < 60:
		m.commit(o, partition, 1+m.rng.IntN(6))
	case n < 61 && m.hasFailures:
		m.change(func() { m.lose(partition) })
	case n < 63 && m.hasFailures && o != m.origins[0]:
		m.tracef("gateway %d is disconnected", o.id)
		o.disconnect()
	case n < 65 && m.hasOutages:
		l := m.logs[partition]
		l.change(func() { l.down = !l.down })
	case n < 67 && m.hasOutages:
		time.Sleep(time.Duration(m.rng.IntN(1+m.rng.IntN(15_000))) * time.Millisecond)
	case n < 68 && !m.hasOutages && time.Since(m.began) < stallTime/2:
		time.Sleep(time.Duration(m.rng.IntN(300)) * time.Millisecond)
	case n < 75:
		synctest.Wait()
	case s.reader == nil:
		s.join()
	case n < 85:
		s.setCapacity(m.rng.IntN(8))
	case n < 92:
		s.subscribe()
	case n < 95:
		s.unsubscribe()
	default:
		s.leave()
	}
}

// finish waits until all messages have been delivered, and checks the result.
func (m *model) finish() {
	for _, l := range m.logs {
		l.change(func() { l.down = false })
	}
	m.commitAll()
	for _, s := range m.sessions {
		if s.reader == nil {
			s.join()
		}
		s.setCapacity(1 << 30)
	}
	synctest.Sleep(time.Minute)
	for i, s := range m.sessions {
		for _, p := range m.all {
			if !p.gone && s.got[p.number] == 0 && s.isOwed(p) {
				m.t.Errorf("client %d with filters %v did not receive %+v", i, slices.Collect(maps.Keys(s.wanted)), *p)
			}
		}
		s.checkState()
	}
	m.checkLive()
	for _, s := range m.sessions {
		if noted := s.reader.ahead.list(); len(noted) > 0 {
			m.t.Errorf("client %d has caught up, but still has %d messages to skip", s.id, len(noted))
		}
		s.leave()
	}
	m.f.Wait()
	type summary struct {
		Used, Queue, Partitions, CatchUps, Resumed, Pending int
		TreeIsEmpty                                         bool
	}
	gotSummary := summary{
		m.memory.used,
		len(m.f.queue),
		len(m.f.partitions),
		m.f.catchUps,
		len(m.f.resumed),
		int(m.f.pendingCount.Load()),
		m.f.tree.root.isEmpty(),
	}
	wantSummary := summary{Used: 0, Queue: 0, Partitions: 0, CatchUps: 0, Resumed: 0, TreeIsEmpty: true}
	if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
		m.t.Errorf("after the last client has left (-want +got):\n%s", diff)
	}
}

// checkState checks that the client's last retained message on each topic is the retained value.
func (s *modelSession) checkState() {
	for topic, last := range s.state {
		value := s.m.index.Get(topic)
		if value == nil || string(value.Payload) == strconv.Itoa(last.number) {
			continue
		}
		number, _ := strconv.Atoi(string(value.Payload))
		// Neither a deleted record nor one from before the subscription has to replace what the client has.
		if p := s.m.all[number]; !p.gone && s.isOwed(p) {
			s.m.t.Errorf("the last retained message is %+v, but the value is %+v", *last, *p)
		}
	}
}

// checkLive checks that, whatever has happened, a message reaches its subscribers without a commit.
func (m *model) checkLive() {
	for _, o := range m.origins {
		number := len(m.all)
		p := &published{number: number, offset: -1, at: time.Now(), topic: "a/x", partition: 'x' % modelPartitions, qos: 1, client: fmt.Sprint("last ", number)}
		m.change(func() { m.all = append(m.all, p) })
		o.publish(p.partition, p.client, testRecord(p.topic, strconv.Itoa(number), 1, false))
		o.transmit(math.MaxInt)
		synctest.Wait()
		for i, s := range m.sessions {
			if s.isDue(p, func(*modelFilter) bool { return true }) && s.got[number] == 0 {
				m.t.Errorf("client %d did not receive %+v live", i, *p)
			}
		}
	}
}

func runModel(t *testing.T, seed uint64) {
	synctest.Test(t, func(t *testing.T) {
		defer func() {
			if t.Failed() {
				t.Logf("seed %d", seed)
			}
		}()
		m := &model{t: t, rng: rand.New(rand.NewPCG(seed, 1)), index: newTestIndex(), memory: &budget{}, began: time.Now(), hasOutages: seed%4 >= 2, hasFailures: seed%8 >= 4}
		m.isTraced = os.Getenv("CISTERN_SEED") != ""
		for range modelPartitions {
			m.logs = append(m.logs, newTestLog())
		}
		m.f = New(Config{
			Logs:     func(p metadata.PartitionID) (Log, error) { return m.logs[p.Partition], nil },
			Retained: m.index, Memory: m.memory, Missed: new(metrics.Counter), Logger: slog.New(slog.DiscardHandler),
			QueueQoS0: seed%2 == 0, HasPeers: true, Interest: newTestInterest(),
		})
		for id := range uint64(modelOrigins) {
			m.origins = append(m.origins, newTestOrigin(m.f, id))
		}
		m.f.limits = tailLimits{readBytes: 1 << m.rng.IntN(12), catchUps: 1 + m.rng.IntN(2), turnReads: 1 + m.rng.IntN(5), joinRecords: int64(m.rng.IntN(30))}
		for id := range modelSubscribers {
			s := &modelSession{m: m, id: id, wanted: map[string]*modelFilter{}, got: map[int]int{}, mayRepeat: map[int]bool{}, last: map[order]int{}}
			m.sessions = append(m.sessions, s)
			s.join()
		}
		for range modelSteps {
			m.step()
		}
		m.finish()
	})
}

// Across many random runs, each subscriber receives its messages once and in order, and ends up with the
// retained values. Set the CISTERN_SEED environment variable to run a single seed.
func TestModel(t *testing.T) {
	if seed, err := strconv.ParseUint(os.Getenv("CISTERN_SEED"), 10, 64); err == nil {
		runModel(t, seed)
		return
	}
	runs := uint64(4000)
	if testing.Short() {
		runs = 400
	}
	for seed := range runs {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runModel(t, seed) })
	}
}
