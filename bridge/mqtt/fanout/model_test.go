package fanout

import (
	"fmt"
	"log/slog"
	"maps"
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
)

// The model performs random operations on publishers, logs and subscribers. Each subscriber must receive
// every record that matches its subscriptions exactly once, in order per partition. The exceptions are at QoS 0:
// it must not receive late records, and is not owed those that were published before it subscribed.
const (
	modelPartitions  = 2
	modelSubscribers = 4
	modelSteps       = 120
)

var (
	modelTopics  = []string{"a/x", "a/y", "b/x", "b/y", "c"}
	modelFilters = []string{"a/x", "a/+", "a/#", "+/x", "#", "b/y", "c"}
)

// published is a message in the model. Its payload is its number.
type published struct {
	number, partition int
	offset            int64 // -1 before it is committed
	readBefore        int64 // the live tail's position when it was published
	topic             string
	qos               byte
	retain            bool
	remote            bool // published on another gateway
	gone              bool // deleted, lost, or never stored
	at                time.Time
	late              bool // an outage has delayed its record
}

type model struct {
	t           *testing.T
	rng         *rand.Rand
	f           *Fanout
	logs        []*testLog
	all         []*published
	uncommitted [modelPartitions][]*published // not committed yet
	sessions    []*modelSession
	memory      *budget
	hasOutages  bool // commits are rare, and time passes in between
}

// modelSession is a client with a queue of random size. It may be offline.
type modelSession struct {
	m      *model
	reader *Reader // nil while the client is offline

	saved          map[metadata.PartitionID]int64 // positions when the client disconnected
	subs           []packet.Subscription          // its subscriptions at that time
	connectedAt    [modelPartitions]int64         // high watermarks when the client last connected
	connectedAfter int                            // number of messages that had been published by then

	mu                sync.Mutex
	wanted            map[string]*modelFilter
	capacity          int                    // number of messages that it can accept
	hasRejected       bool                   // it has rejected a message
	got               map[int]int            // delivery count by message number, excluding retained deliveries
	gotSinceReconnect map[int]int            // the same, since the client reconnected
	subscribed        int                    // subscriptions made or removed since the client reconnected
	last              map[string]int         // number of the last message + 1, by topic, QoS and origin
	flagged           []*published           // deliveries with the retain flag
	offsets           [modelPartitions]int64 // offsets of the last QoS 1 deliveries
}

// modelFilter is a subscription. In each partition, it starts somewhere between the offsets earliest and
// latest.
type modelFilter struct {
	options          packet.Options
	lowestQoS        byte // including the subscriptions that it has replaced
	earliest, latest [modelPartitions]int64
	after            int // number of messages that were published before it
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
	if delivery.Retained {
		for _, newer := range s.flagged {
			if newer.number > n && newer.topic == p.topic && !newer.gone {
				s.m.t.Errorf("retained message %+v came after %+v", *p, *newer)
			}
		}
		s.flagged = append(s.flagged, p)
		return true
	}
	if s.m.isStale(p) && delivery.QoS == 0 && msg.Partition.Stream != "" {
		s.m.t.Errorf("%+v was delivered at QoS 0 from a late record", *p)
	}
	if p.qos == 0 && p.retain && s.gotSinceReconnect[n] > 0 && s.gotSinceReconnect[n] <= s.subscribed { // a new subscription may receive it again
		s.gotSinceReconnect[n]++
		return true
	}
	if p.qos == 0 && s.gotSinceReconnect[n] > 0 && s.m.isOvertaken(p) {
		return true
	}
	s.got[n]++
	s.gotSinceReconnect[n]++
	if s.gotSinceReconnect[n] > 1 || (p.qos > 0 && s.got[n] > 1) {
		s.m.t.Errorf("%+v was delivered %d times, %d since the client reconnected", *p, s.got[n], s.gotSinceReconnect[n])
	}
	if p.retain {
		s.flagged = append(s.flagged, p)
	}
	s.checkOrder(p)
	if !s.isDue(p, func(f *modelFilter) int64 { return f.earliest[p.partition] }) {
		s.m.t.Errorf("%+v was delivered without a subscription", *p)
	}
	return true
}

// isOvertaken reports whether another gateway's retained message precedes p in the log, but was not read before p was
// published. A subscriber that got p early then needs it again.
func (m *model) isOvertaken(p *published) bool {
	return slices.ContainsFunc(m.all, func(other *published) bool {
		isCrossing := other.remote && other.retain && other.topic == p.topic
		return isCrossing && p.readBefore <= other.offset && other.offset < p.offset
	})
}

func (s *modelSession) checkOrder(p *published) {
	if order := fmt.Sprint(p.topic, p.qos, p.remote); s.last[order] >= p.number+1 {
		s.m.t.Errorf("%+v came after message %d", *p, s.last[order]-1)
	} else {
		s.last[order] = p.number + 1
	}
	if p.qos > 0 {
		if p.offset < s.offsets[p.partition] {
			s.m.t.Errorf("%+v came after offset %d", *p, s.offsets[p.partition])
		}
		s.offsets[p.partition] = p.offset
	}
}

// isDue reports whether a subscription matches a message. from returns the first offset of the
// subscription.
func (s *modelSession) isDue(p *published, from func(*modelFilter) int64) bool {
	for filter, f := range s.wanted {
		if packet.Match(filter, p.topic) && (p.offset < 0 || p.offset >= from(f)) {
			return true
		}
	}
	return false
}

// isStale reports whether a message's record must not be delivered at QoS 0.
func (m *model) isStale(p *published) bool { return p.late && !p.retain && !m.f.c.QueueQoS0 }

// isOwed reports whether the client must have received a message by the end of the run.
func (s *modelSession) isOwed(p *published) bool {
	// A retained message may be left out only for a newer one.
	isReplaced := slices.ContainsFunc(s.m.all[p.number+1:], func(x *published) bool { return x.topic == p.topic && s.got[x.number] > 0 })
	for filter, f := range s.wanted {
		predates := p.qos == 0 && !p.remote && p.number < max(f.after, s.connectedAfter) && !s.m.f.c.QueueQoS0
		switch {
		case !packet.Match(filter, p.topic) || p.offset < f.latest[p.partition]:
		case predates && (!p.retain || isReplaced):
		case p.late && p.remote && s.hasLaterState(p) && !s.m.f.c.QueueQoS0:
		case s.m.isStale(p) && min(p.qos, f.lowestQoS) == 0:
		default:
			return true
		}
	}
	return false
}

// hasLaterState reports whether the client has received a retained message on p's topic whose record did not precede p's.
func (s *modelSession) hasLaterState(p *published) bool {
	return p.qos == 0 && slices.ContainsFunc(s.m.all, func(x *published) bool {
		isLater := x.offset < 0 || x.offset > p.offset
		return x.topic == p.topic && x.retain && isLater && s.got[x.number] > 0
	})
}

func (m *model) publish() {
	p := &published{number: len(m.all), offset: -1, at: time.Now(), topic: modelTopics[m.rng.IntN(len(modelTopics))],
		qos: byte(m.rng.IntN(2)), retain: m.rng.IntN(4) == 0, remote: m.rng.IntN(4) == 0}
	p.gone = p.qos == 0 && m.rng.IntN(10) == 0
	p.partition = int(p.topic[len(p.topic)-1]) % modelPartitions
	p.readBefore = m.f.Positions()[partitionOf(p.partition)]
	for _, s := range m.sessions {
		s.mu.Lock()
	}
	m.all = append(m.all, p)
	for _, s := range m.sessions {
		s.mu.Unlock()
	}
	if p.qos == 0 && !p.remote {
		m.memory.setFull(m.rng.IntN(20) == 0)
		m.f.PublishEarly(partitionOf(p.partition), p.topic, p.record(), p.number%7 == 0)
		m.memory.setFull(false)
	}
	if p.gone {
		return
	}
	m.uncommitted[p.partition] = append(m.uncommitted[p.partition], p)
}

func (p *published) record() *batch.Record {
	r := &batch.Record{Key: []byte(p.topic), Value: []byte(strconv.Itoa(p.number)), Timestamp: int64(p.number)}
	if p.qos == 0 {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: "mqtt.qos", Value: []byte("0")})
	}
	if p.retain {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: "mqtt.retain", Value: []byte("1")})
	}
	return r
}

// header returns the header of the message's batch. This gateway's producer ID is 0.
func (p *published) header() batch.Rewrite {
	h := batch.Rewrite{Late: p.late}
	if p.remote {
		h.Producer.ID = 1
	}
	return h
}

func isOwn(_ metadata.PartitionID, producerID int64) bool { return producerID == 0 }

func (m *model) commit(partition int) {
	next := m.logs[partition].HighWatermark()
	for _, s := range m.sessions {
		s.mu.Lock()
	}
	for i, p := range m.uncommitted[partition] {
		p.offset = next + int64(i)
		p.late = time.Since(p.at) >= 10*time.Second
	}
	for _, s := range m.sessions {
		s.mu.Unlock()
	}
	var records []*batch.Record
	for i, p := range m.uncommitted[partition] {
		records = append(records, p.record())
		if rest := m.uncommitted[partition][i+1:]; len(rest) == 0 || rest[0].header() != p.header() {
			m.logs[partition].commitWith(p.header(), records...)
			records = nil
		}
	}
	m.uncommitted[partition] = nil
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
	s.mu.Lock()
	old := s.wanted[filter]
	f := &modelFilter{options: options, lowestQoS: options.QoS(), earliest: s.m.ends(), after: len(s.m.all)}
	if old != nil {
		f.earliest = old.earliest
		f.after = old.after
		f.lowestQoS = min(f.lowestQoS, old.lowestQoS)
	}
	s.wanted[filter] = f
	s.subscribed++
	s.mu.Unlock()
	if err := s.reader.Subscribe(packet.Subscription{Filter: filter, Options: options}, modelPartitionIDs); err != nil {
		s.m.t.Error(err)
	}
	f.latest = s.m.ends()
	if old != nil {
		f.latest = old.latest
		s.forgetMissed(f)
	}
}

// forgetMissed adjusts a QoS 0 subscription, which does not receive the messages published while the client
// was offline.
func (s *modelSession) forgetMissed(f *modelFilter) {
	for i, end := range s.connectedAt {
		if f.options.QoS() == 0 && !s.m.f.c.QueueQoS0 {
			f.latest[i] = max(f.latest[i], end)
		}
	}
}

var modelPartitionIDs = []metadata.PartitionID{partitionOf(0), partitionOf(1)}

func (s *modelSession) unsubscribe() {
	for filter := range s.wanted {
		if !s.reader.Unsubscribe(filter) {
			s.m.t.Errorf("%s was not subscribed", filter)
		}
		s.mu.Lock()
		delete(s.wanted, filter)
		s.subscribed++
		for n := range s.gotSinceReconnect { // another subscription may receive it again after the commit
			if p := s.m.all[n]; p.qos == 0 && p.offset < 0 {
				if !p.retain { // Deliver allows for that
					delete(s.gotSinceReconnect, n)
				}
				clear(s.last)
			}
		}
		s.flagged = slices.DeleteFunc(s.flagged, func(p *published) bool { // it may receive an older retained message first
			return p.qos == 0 && p.offset < 0 && !s.isDue(p, nil)
		})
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
	s.mu.Lock()
	s.capacity = 0
	s.mu.Unlock()
	s.subs, s.saved = s.reader.Subscriptions(), s.reader.Positions()
	s.reader.Leave()
	s.reader = nil
	for _, f := range s.wanted { // all subscriptions resume from the same positions
		for i := range f.earliest {
			if next, ok := s.saved[partitionOf(i)]; ok {
				f.earliest[i] = min(f.earliest[i], next)
			}
		}
	}
}

func (s *modelSession) join() {
	s.mu.Lock()
	s.gotSinceReconnect, s.subscribed, s.last, s.flagged, s.hasRejected = map[int]int{}, 0, map[string]int{}, nil, false
	s.mu.Unlock()
	s.reader = s.m.f.Join(s, "", s.saved)
	for _, sub := range s.subs {
		if err := s.reader.Restore(sub, modelPartitionIDs); err != nil {
			s.m.t.Error(err)
		}
	}
	s.reader.Restored()
	s.setCapacity(s.m.rng.IntN(8))
	s.connectedAt = s.m.ends()
	s.connectedAfter = len(s.m.all)
	for _, f := range s.wanted {
		s.forgetMissed(f)
	}
}

func (m *model) step() {
	s, partition := m.sessions[m.rng.IntN(len(m.sessions))], m.rng.IntN(modelPartitions)
	switch n := m.rng.IntN(100); {
	case n < 40:
		m.publish()
	case n < 55 && m.hasOutages:
		time.Sleep(time.Duration(m.rng.IntN(1500)) * time.Millisecond)
	case n < 60:
		m.commit(partition)
	case n < 62:
		m.lose(partition)
	case n < 65:
		l := m.logs[partition]
		l.change(func() { l.down = !l.down })
	case n < 67 && m.hasOutages:
		time.Sleep(time.Duration(m.rng.IntN(1+m.rng.IntN(15_000))) * time.Millisecond)
	case n < 70:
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
	for i, l := range m.logs {
		l.change(func() { l.down = false })
		m.commit(i)
	}
	for _, s := range m.sessions {
		if s.reader == nil {
			s.join()
		}
		s.setCapacity(1 << 30)
	}
	synctest.Sleep(time.Minute)
	for i, s := range m.sessions {
		for _, p := range m.all {
			if p.qos == 0 && p.offset < s.connectedAt[p.partition] && !m.f.c.QueueQoS0 { // not queued while the client was offline
				continue
			}
			if !p.gone && s.got[p.number] == 0 && s.isOwed(p) {
				m.t.Errorf("client %d with filters %v did not receive %+v", i, slices.Collect(maps.Keys(s.wanted)), *p)
			}
		}
		s.leave()
	}
	m.f.Wait()
	type summary struct {
		Used, Queue, Partitions, CatchUps, Resumed int
		TreeIsEmpty                                bool
	}
	gotSummary := summary{
		m.memory.used,
		len(m.f.queue),
		len(m.f.partitions),
		m.f.catchUps,
		len(m.f.resumed),
		m.f.tree.root.isEmpty(),
	}
	wantSummary := summary{Used: 0, Queue: 0, Partitions: 0, CatchUps: 0, Resumed: 0, TreeIsEmpty: true}
	if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
		m.t.Errorf("after the last client has left (-want +got):\n%s", diff)
	}
}

func runModel(t *testing.T, seed uint64) {
	synctest.Test(t, func(t *testing.T) {
		defer func() {
			if t.Failed() {
				t.Logf("seed %d", seed)
			}
		}()
		m := &model{t: t, rng: rand.New(rand.NewPCG(seed, 1)), memory: &budget{}, hasOutages: seed%4 >= 2}
		for range modelPartitions {
			m.logs = append(m.logs, newTestLog())
		}
		m.f = New(Config{
			Logs:     func(p metadata.PartitionID) (Log, error) { return m.logs[p.Partition], nil },
			Retained: newTestIndex(), Memory: m.memory, Missed: new(metrics.Counter), Logger: slog.New(slog.DiscardHandler),
			QueueQoS0: seed%2 == 0, IsOwn: isOwn,
		})
		m.f.limits = tailLimits{readBytes: 1 << m.rng.IntN(12), catchUps: 1 + m.rng.IntN(2), turnReads: 1 + m.rng.IntN(5), joinRecords: int64(m.rng.IntN(30))}
		for range modelSubscribers {
			s := &modelSession{m: m, wanted: map[string]*modelFilter{}, got: map[int]int{}}
			m.sessions = append(m.sessions, s)
			s.join()
		}
		for range modelSteps {
			m.step()
		}
		m.finish()
	})
}

// Across many random runs, each subscriber receives every record that matches its subscriptions exactly once,
// in order per partition. Set the CISTERN_SEED environment variable to run a single seed.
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
		runModel(t, seed)
	}
}
