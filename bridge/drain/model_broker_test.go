package drain

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/segstore/batch"
)

// broker simulates the leader of a Kafka partition, including its sequence number checks.
type broker struct {
	logf    func(format string, args ...any)
	quirks  quirks
	devices *devices // see siteLog

	mu  sync.Mutex
	log []brokerBatch
	// Batches below start have been deleted, but stay in log for the final checks. Those at or above hw are
	// not replicated yet.
	start, hw, end int64
	lagging        bool // the followers don't fetch, so hw does not move
	ids            map[int64]*producer
	lastID         int64     // the last producer ID that the broker assigned
	topics         int       // number of times the topic was recreated
	starts         int       // number of times all connections were closed
	offlineUntil   time.Time // when the uplink outage ends
	senders        []*modelSender
	completions    []func()            // responses that have reached a gateway; see simulation.settle
	poison         map[recordID]string // why a record is rejected
	unwanted       map[recordID]int32  // records that a filter has skipped, with its epoch
	violations     []string            // drain bugs that the broker has detected
	reject         int                 // number of upcoming senders that fail to open
	busy           int                 // number of upcoming batches that get a retriable error
	sentIDs        sentIDs
	searchFrom     map[int64]int64   // Cursor.UpstreamOffset at each producer's last lookup
	dropped        []brokerBatch     // listed while unreplicated, and then lost in a failover
	untraceable    map[recordID]bool // see markUntraceable
	lost           map[recordID]bool // records that it has lost after a gateway could have taken them for replicated
	losses         int               // number of times it has lost such records, or its topic
	imageBacklog   map[recordID]bool // undrained records of the disk image that was restored last
	forgotten      map[recordID]bool // see markForgotten
	brokerLimits   brokerLimits
	inflation      int // extra bytes that each gateway batch appears to have
	othersBytes    int // bytes that other sites have written
	fetched        int // bytes that lookups have read

	producerTTL time.Duration          // a producer expires when its last record reaches this age
	entries     map[string]lease.Entry // leases by flow
}

// quirks describes how a broker differs from Apache Kafka 4.2 with full permissions.
type quirks struct {
	listsNothing   bool // DescribeProducers lists only transactional producers
	cannotList     bool // DescribeProducers is not supported
	dropsIDs       bool // fetched batches have no producer ID
	deniesRead     bool // the gateway lacks the READ permission
	hidesLogEnd    bool // ListOffsets always returns the high watermark
	rejectsUnknown bool // an unknown producer must start at sequence number 0
	emptyNeedsZero bool // likewise, but only in a topic that has never had a record
}

// hidesProducers reports whether a lookup may be unable to tell the flow's batches from others.
func (q quirks) hidesProducers() bool { return q.cannotList || q.dropsIDs || q.deniesRead }

// brokerBatch is a batch stored by the broker.
type brokerBatch struct {
	id        int64      // producer ID; -1 if there is none
	first     int32      // first sequence number
	records   []recordID // nil for a batch from another site
	origin    origin     // zero for a batch from another site
	overtakes bool       // sent by the live flow of a gateway with live_first
	base, end int64      // its offsets
	bytes     int
	timestamp int64 // the highest one
	compacted bool  // no longer served
	listedAt  int64 // the high watermark when a broker that hides its log end first listed it, unreplicated; otherwise 0
}

// producer is the broker's state for a producer ID.
type producer struct {
	next   int32
	recent []brokerBatch // the last MaxInFlight batches
	latest int64         // the timestamp of the last one
}

// append adds a batch of count records.
func (br *broker) append(a brokerBatch, count int64) brokerBatch {
	a.base, a.end = br.end, br.end+count
	br.log, br.end = append(br.log, a), a.end
	if !br.lagging {
		br.hw = br.end
	}
	if a.records == nil {
		br.othersBytes += a.bytes
	}
	br.remember(a)
	return a
}

func (br *broker) remember(a brokerBatch) {
	if a.id < 0 {
		return
	}
	p := br.ids[a.id]
	if p == nil {
		p = &producer{}
		br.ids[a.id] = p
	}
	p.next, p.latest = int32((int64(a.first)+a.end-a.base)&sequenceMask), a.timestamp
	if p.recent = append(p.recent, a); len(p.recent) > MaxInFlight {
		p.recent = p.recent[1:]
	}
}

// produce handles a produce request. The caller holds br.mu.
func (br *broker) produce(id int64, r *request) (int64, error) {
	h, err := batch.Verify(r.b)
	if err != nil {
		return -1, &Error{Kind: Corrupt, Err: err}
	}
	if br.busy > 0 {
		br.busy--
		return -1, &Error{Kind: Retry, Reason: "NOT_ENOUGH_REPLICAS", Err: errors.New("too few replicas")}
	}
	a := brokerBatch{id: id, first: r.sequence, origin: r.origin, overtakes: r.overtakes, bytes: len(r.b) + br.inflation, timestamp: h.MaxTimestamp}
	if a.records, err = br.check(r.b, &h); err != nil {
		return -1, err
	}
	want := a.first
	switch p := br.ids[id]; {
	case p != nil:
		for _, old := range p.recent {
			if old.first == a.first && len(old.records) == len(a.records) {
				return old.end, nil
			}
		}
		want = p.next
	case br.quirks.rejectsUnknown && a.first != 0:
		return -1, &Error{Kind: UnknownProducer, Reason: "UNKNOWN_PRODUCER_ID", Err: fmt.Errorf("id %d is unknown", id)}
	case br.quirks.emptyNeedsZero && br.end == 0:
		want = 0
	}
	if a.first != want {
		return -1, &Error{Kind: OutOfSequence, Reason: "OUT_OF_ORDER_SEQUENCE_NUMBER", Err: fmt.Errorf("id %d: sequence %d, want %d", id, a.first, want)}
	}
	a = br.append(a, int64(len(a.records)))
	if br.devices != nil && br.devices.expiresAtOnce {
		br.expire()
	}
	return a.end, nil
}

// expire expires producers by the age of their last record. Kafka does this every 10 minutes, even while they
// are sending.
func (br *broker) expire() {
	br.forget(func(p *producer) bool { return time.Since(time.UnixMilli(p.latest)) >= br.producerTTL })
}

// forget removes producers. A broker that hides its log end keeps those with unreplicated batches, because no
// request could reveal these batches (upstream-forgot-producer in docs/reference/upstream.md).
func (br *broker) forget(isOver func(*producer) bool) {
	maps.DeleteFunc(br.ids, func(_ int64, p *producer) bool {
		hidden := br.quirks.hidesLogEnd && p.recent[len(p.recent)-1].end > br.hw
		return isOver(p) && !hidden
	})
}

// disconnect closes all connections.
func (br *broker) disconnect() {
	for _, w := range br.senders {
		w.cut()
	}
	br.senders = nil
	br.starts++
}

// truncate restarts the broker with only the batches below offset to, and their producers. This simulates
// both a restore from a backup and the election of a follower.
func (br *broker) truncate(to int64) {
	br.disconnect()
	hasLost := false
	for _, a := range br.log {
		for _, r := range a.records { // an earlier loss does not excuse that of a resent record
			delete(br.untraceable, r)
			br.dropped = slices.DeleteFunc(br.dropped, func(old brokerBatch) bool { return old.records[len(old.records)-1] == r })
		}
		seemedSafe := a.end <= br.hw || br.quirks.hidesLogEnd
		if a.end > to && seemedSafe {
			for _, r := range a.records {
				br.lost[r] = true
				hasLost = true
			}
		}
		if a.end > max(to, br.hw) && a.listedAt > 0 {
			br.dropped = append(br.dropped, a)
		}
	}
	if hasLost {
		br.losses++
	}
	br.log = slices.DeleteFunc(br.log, func(a brokerBatch) bool { return a.end > to })
	br.end, br.ids = 0, map[int64]*producer{}
	for _, a := range br.log {
		br.end = a.end
		br.remember(a)
	}
	br.start, br.hw, br.lagging = min(br.start, br.end), br.end, false
}

// target returns one of the broker's topics. They share its log, so that the order is checked across them. That
// hides no duplicate, because a flow has a different producer ID in each topic.
func (br *broker) target(topic int) Target {
	return Target{Cluster: "c", Topic: fmt.Sprint("t", topic), TopicID: [16]byte{1, byte(br.topics)}}
}

// producers simulates DescribeProducers.
func (br *broker) producers() (all []ProducerState, err error) {
	if br.quirks.cannotList || br.quirks.deniesRead {
		return nil, ErrUnavailable
	}
	if br.quirks.listsNothing {
		return nil, nil
	}
	if br.quirks.hidesLogEnd {
		br.markUntraceable()
	}
	br.markForgotten()
	for id, p := range br.ids {
		all = append(all, ProducerState{ID: id, LastSequence: (p.next - 1) & sequenceMask, LastTimestamp: p.latest})
	}
	return all, nil
}

// markUntraceable runs at each lookup. It notes the unreplicated batches that are being listed, and the records of
// those that were lost since, if it now looks as if retention had deleted them (upstream-lost-records).
func (br *broker) markUntraceable() {
	added := map[int64]int64{} // records by producer
	for i, a := range br.log {
		if a.end <= br.hw || a.listedAt > 0 || a.records == nil {
			continue
		}
		added[a.id] += a.end - a.base
		if hasRoom := br.searchFrom[a.id]+added[a.id] <= br.hw; hasRoom {
			br.log[i].listedAt = br.hw
		}
	}
	for _, a := range br.dropped {
		at := br.brokerLimits.stored[a.records[len(a.records)-1]]
		mayHaveExpired := time.Since(time.UnixMilli(at)) >= br.producerTTL/2
		isPassedInTime := mayHaveExpired && br.start > 0 && br.offsetForTime(at) <= br.start
		if br.ids[a.id] == nil && (a.listedAt <= br.start || isPassedInTime) {
			for _, r := range a.records {
				br.untraceable[r] = true
			}
		}
	}
}

// markForgotten runs at each lookup. A broker that has forgotten a producer early, and lists one with an older record, seems
// to prove that the forgotten one never sent anything. A restored image may then resend the part of its backlog that the
// broker has, from that producer's records on (upstream-forgot-producer).
func (br *broker) markForgotten() {
	oldestListed := int64(math.MaxInt64)
	for _, p := range br.ids {
		oldestListed = min(oldestListed, p.latest)
	}
	from := int64(math.MaxInt64)
	var sent []recordID
	for _, a := range br.log {
		isForgottenEarly := br.ids[a.id] == nil && time.Since(time.UnixMilli(a.timestamp)) < br.producerTTL/2
		for _, r := range a.records {
			if !br.imageBacklog[r] {
				continue
			}
			sent = append(sent, r)
			if isForgottenEarly && oldestListed <= br.brokerLimits.stored[r] {
				from = min(from, r.offset)
			}
		}
	}
	for _, r := range sent {
		if r.offset >= from {
			br.forgotten[r] = true
		}
	}
}

// bounds simulates ListOffsets.
func (br *broker) bounds() (Bounds, error) {
	if br.quirks.hidesLogEnd {
		return Bounds{br.start, br.hw, br.hw}, nil
	}
	return Bounds{br.start, br.hw, br.end}, nil
}

// readable returns the batches that a consumer would receive starting at offset from.
func (br *broker) readable(from int64) []brokerBatch {
	return slices.DeleteFunc(slices.Clone(br.log), func(a brokerBatch) bool { return a.end <= max(from, br.start) || a.end > br.hw || a.compacted })
}

// offsetForTime simulates ListOffsets for a timestamp.
func (br *broker) offsetForTime(timestamp int64) int64 {
	for _, a := range br.readable(0) {
		if a.timestamp >= timestamp {
			return a.base
		}
	}
	return math.MaxInt64
}

// fetch simulates Fetch.
func (br *broker) fetch(offset int64, maxBytes int) (headers []batch.Header, err error) {
	if br.quirks.deniesRead {
		return nil, ErrUnavailable
	}
	if offset < br.start {
		return nil, errors.New("OFFSET_OUT_OF_RANGE")
	}
	for _, a := range br.readable(offset) {
		if maxBytes -= a.bytes; maxBytes < 0 && len(headers) > 0 {
			break
		}
		h := batch.Header{BaseOffset: a.base, LastOffsetDelta: int32(a.end - a.base - 1), Length: int32(a.bytes), MaxTimestamp: a.timestamp,
			Producer: batch.Producer{ID: a.id, Sequence: a.first}}
		if a.id < 0 || br.quirks.dropsIDs {
			h.Producer = batch.NoProducer
		}
		headers = append(headers, h)
		br.fetched += a.bytes
	}
	return headers, nil
}
