package drain

import (
	"context"
	"fmt"
	"hash/fnv"
	"io"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// modelSteps is the number of steps for each random seed.
const modelSteps = 60

func newSimulation(t *testing.T, seed uint64, m mutants) *simulation {
	rng := rand.New(rand.NewPCG(seed, 4))
	w := &simulation{t: t, number: seed, rng: rng, mutants: m, log: &siteLog{}, siteState: &siteState{}, seed: 1,
		missing: map[recordID]bool{}, causes: newCauses(), reported: map[recordID]bool{}, late: map[recordID]bool{}}
	w.broker = &broker{logf: w.logf, ids: map[int64]*producer{}, poison: map[recordID]string{}, producerTTL: 24 * time.Hour,
		searchFrom: map[int64]int64{}, untraceable: map[recordID]bool{}, lost: map[recordID]bool{}, forgotten: map[recordID]bool{},
		unwanted: map[recordID]int32{}, entries: map[string]lease.Entry{}, brokerLimits: newBrokerLimits(rng)}
	w.order = Order(rng.IntN(2))
	w.plan, w.broker.quirks = newPlan(rng)
	w.plan.filters = seed%3 == 2 && m == mutants{} && !w.plan.images                                    // disk-rolled-back: the copies would skip different records
	mayNeedDrained := w.plan.losses || w.plan.images || w.plan.elections || w.broker.quirks.hidesLogEnd // upstream-lost-records, disk-rolled-back
	w.log.keepsUndrained = !w.plan.retention && !mayNeedDrained && m == mutants{}
	if rng.IntN(3) == 0 {
		w.broker.producerTTL = time.Minute
	}
	if m.noLease || m.notSerial { // both only matter for backlogs
		w.plan.backlogs, w.plan.images, w.plan.standalone = true, false, false
		w.broker.brokerLimits.age, w.broker.quirks = 0, quirks{}
	}
	if m.earlySplit {
		w.order, w.plan = OrderLiveFirst, plan{window: w.plan.window} // the previous drainer keeps running after a takeover
	}
	return w
}

// newPlan chooses the kinds of events and the broker's behavior. It excludes only the combinations that
// the docs list as undetectable.
func newPlan(rng *rand.Rand) (p plan, d quirks) {
	oneIn := func(n int) bool { return rng.IntN(n) == 0 }
	p = plan{
		window:    []int{0, 0, 1, 3, 16}[rng.IntN(5)],
		retention: oneIn(3), poison: oneIn(4), elections: oneIn(3), changesOrder: oneIn(4), skips: oneIn(4), copies: oneIn(3),
		standalone: oneIn(3), images: oneIn(3), losses: oneIn(3), backlogs: oneIn(2),
		lags: oneIn(2), shared: oneIn(2), earlyExpiry: oneIn(2), expiry: oneIn(4),
	}
	if oneIn(4) {
		p.linger = time.Duration(1+rng.IntN(2000)) * time.Millisecond
	}
	p.elections = p.elections && !p.standalone
	switch rng.IntN(12) {
	case 0, 1:
		d.listsNothing = true
	case 2:
		d.cannotList, d.dropsIDs = true, oneIn(2)
	case 3:
		d.deniesRead = true
	case 4:
		d.hidesLogEnd, d.rejectsUnknown = true, p.standalone
	case 5:
		d.emptyNeedsZero = p.standalone
	}
	if d.hidesProducers() { // upstream-forgot-producer
		p.earlyExpiry = false
	}
	if d.deniesRead { // upstream-lost-records
		p.losses = false
	}
	if p.losses { // upstream-lost-records
		p.expiry = false
	}
	if d.rejectsUnknown || d.emptyNeedsZero { // disk-rolled-back: the original has changed its producer ID
		p.images = false
	}
	if p.images { // disk-rolled-back: Kafka has deleted what the original sent
		p.expiry = false
	}
	// upstream-lost-records: a previous topic is not watched. disk-rolled-back: an image does not know later topics.
	p.redirects = !p.losses && !p.images && !d.hidesLogEnd
	return p, d
}

func records(b []byte) iter.Seq[recordID] {
	return func(yield func(recordID) bool) {
		for r, err := range batch.Records(b, 1<<20) {
			if err != nil || !yield(parseRecordID(r.Value)) {
				return
			}
		}
	}
}

// step is a random event.
type step struct {
	name   string
	weight int // its relative frequency
	do     func(*simulation)
}

var steps = []step{
	{"records", 12, (*simulation).stepAppend},
	{"commit", 10, func(w *simulation) { w.log.commit() }},
	{"deliver", 30, func(w *simulation) { w.deliver() }},
	{"one request arrives", 12, func(w *simulation) { w.onSender(func(s *modelSender) { s.deliverRequest() }) }},
	{"one request gets its response", 12, func(w *simulation) { w.onSender(func(s *modelSender) { s.deliverRequest(); s.deliverResponse() }) }},
	{"connections break", 6, (*simulation).stepCut},
	{"a few seconds pass", 10, func(w *simulation) { w.sleep(time.Duration(w.rng.IntN(3000)) * time.Millisecond) }},
	{"the high watermark is up to date", 6, func(w *simulation) {
		if n := w.current(); n != nil {
			n.view.limit(-1)
		}
	}},
	{"senders fail to open", 3, func(w *simulation) { w.reject(1 + w.rng.IntN(4)) }},
	{"state writes fail", 2, func(w *simulation) { w.fail(0, 1+w.rng.IntN(3), w.rng.IntN(2) == 0) }},
	{"crash", 4, (*simulation).stepCrash},
	{"stop", 2, (*simulation).stepStop},
	{"the topic is changed", 4, (*simulation).stepRedirect},
	{"takeover", 3, (*simulation).stepTakeover},
	{"the broker restarts", 2, (*simulation).stepBrokerRestart},
	{"producers expire", 8, (*simulation).stepExpire},
	{"a batch is rejected temporarily", 2, func(w *simulation) { w.onSender(func(*modelSender) { w.broker.busy = 1 + w.rng.IntN(2) }) }},
	{"a batch of old records is rejected with others in flight after it", 2, (*simulation).stepRejectOld},
	{"a previous leader's batch arrives late", 2, (*simulation).stepLateBatch},
	{"half a minute passes", 4, func(w *simulation) {
		if w.plan.backlogs {
			w.sleep(time.Duration(w.rng.IntN(60)) * time.Second)
		}
	}},
	{"a day without power", 1, (*simulation).stepDayOffline},
	{"an outage that outlasts the producers", 1, (*simulation).stepOutage},
	{"other sites write", 8, (*simulation).stepOthers},
	{"the followers fall behind", 3, func(w *simulation) { w.onBroker(func(br *broker) { br.lagging = w.plan.lags }) }},
	{"the followers catch up", 6, (*simulation).stepCatchUp},
	{"a follower takes over", 2, func(w *simulation) { w.onBroker(func(br *broker) { br.truncate(br.hw) }) }},
	{"a leader dies before it has replicated a batch", 1, (*simulation).stepUnreplicated},
	{"upstream retention", 2, (*simulation).stepUpstreamRetention},
	{"retention", 3, (*simulation).stepRetention},
	{"the disk loses a batch", 1, (*simulation).stepDiskLoss},
	{"the disk loses a batch that a replica has", 2, (*simulation).stepRepairableDiskLoss},
	{"unclean election", 2, (*simulation).stepUnclean},
	{"a gateway with a short log leads briefly", 3, (*simulation).stepShortLeader},
	{"pause", 1, (*simulation).stepPause},
	{"skip", 2, (*simulation).stepSkip},
	{"an image is taken", 2, (*simulation).stepImage},
	{"the image is restored", 2, (*simulation).stepRestoreImage},
	{"an image with a backlog is restored a day later", 1, (*simulation).stepOldImage},
	{"many restarts", 1, (*simulation).stepRestarts},
	{"the upstream is restored from a backup", 1, func(w *simulation) { w.lose(false) }},
	{"the topic is recreated", 1, func(w *simulation) { w.lose(true) }},
}

func (s *simulation) run() error {
	sum := 0
	for _, step := range steps {
		sum += step.weight
	}
	s.start()
	for range modelSteps {
		n := s.rng.IntN(sum)
		for _, step := range steps {
			if n -= step.weight; n < 0 {
				s.logf("%s", step.name)
				step.do(s)
				s.settle()
				break
			}
		}
		if s.plan.filters && s.rng.IntN(8) == 0 {
			s.stepFilter()
			s.settle()
		}
		s.stepDevices()
		if s.current() == nil && s.rng.IntN(3) > 0 {
			s.restart()
		}
	}
	s.logf("end of the steps")
	err := s.drainRemaining()
	for _, n := range slices.Clone(s.gateways) {
		s.end(n, true)
	}
	if err != nil {
		return err
	}
	return s.check()
}

func (s *simulation) reject(senders int) {
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	s.broker.reject = senders
}

// fail makes the next senders fail to open and the next synced writes fail. If stored is true, the failed
// writes take effect anyway.
func (s *simulation) fail(senders, writes int, stored bool) {
	s.reject(senders)
	s.siteState.mu.Lock()
	s.siteState.failing, s.siteState.stored = writes, stored
	s.siteState.mu.Unlock()
}

func (s *simulation) logf(format string, args ...any) {
	s.traceMu.Lock()
	defer s.traceMu.Unlock()
	line := fnv.New64a()
	fmt.Fprintf(io.MultiWriter(s, line), "-- %s: "+format+"\n", append([]any{time.Now().Format(time.StampNano)}, args...)...)
	s.trace += line.Sum64()
}

// restart starts the next gateway. Unsynced state writes may be lost.
func (s *simulation) restart() {
	if s.rng.IntN(2) == 0 {
		s.siteState.mu.Lock()
		s.siteState.lazy = nil
		s.siteState.mu.Unlock()
	}
	if s.plan.changesOrder {
		s.order = Order(s.rng.IntN(2))
	}
	s.start()
}

func (s *simulation) stepAppend() {
	for range 1 + s.rng.IntN(6) {
		at := time.Now().Add(-s.age()).UnixMilli()
		if s.rng.IntN(3) == 0 {
			at -= int64(s.rng.IntN(5000))
		}
		records := 1 + s.rng.IntN(12)
		s.prepareRecords(records, at)
		s.log.append(s.t, records, at)
	}
	if s.rng.IntN(3) > 0 {
		s.log.commit()
	}
}

// trickle appends one batch, and lets the drain send it.
func (s *simulation) trickle(age time.Duration) {
	records, at := 1+s.rng.IntN(12), time.Now().Add(-age).UnixMilli()
	s.prepareRecords(records, at)
	s.log.append(s.t, records, at)
	s.log.commit()
	s.settle()
}

// stepRejectOld rejects one of several outstanding batches at a broker that has expired their producer, and
// would therefore accept any sequence number. Random single steps almost never reach this state.
func (s *simulation) stepRejectOld() {
	const age = 30 * time.Hour
	if !s.plan.backlogs {
		return
	}
	s.trickle(age)
	s.sleep(5 * time.Second) // for the lease
	s.deliver()
	for range 6 {
		s.trickle(age)
	}
	s.stepExpire()
	s.onSender(func(*modelSender) { s.broker.busy = 1 })
	s.deliver()
}

// stepLateBatch delivers a previous leader's first batch after its successor has looked up the position. The
// successor has merged the same records with later ones.
func (s *simulation) stepLateBatch() {
	previous := s.current()
	if previous == nil {
		return
	}
	s.deliver()
	s.trickle(0)
	s.trickle(0)
	s.stepTakeover()
	s.cutAfter(previous, func() int { return 1 })
	s.deliver()
}

func (s *simulation) onSender(do func(*modelSender)) {
	s.onBroker(func(*broker) {
		if busy := s.busySenders(); len(busy) > 0 {
			do(busy[s.rng.IntN(len(busy))])
		}
	})
}

// onBroker changes the broker, and lets the gateways react.
func (s *simulation) onBroker(change func(*broker)) {
	s.broker.mu.Lock()
	change(s.broker)
	s.broker.mu.Unlock()
	s.settle()
}

// stepCut breaks all connections of a gateway. Some requests have reached the broker.
func (s *simulation) stepCut() {
	if len(s.gateways) == 0 {
		return
	}
	s.cutAfter(s.gateways[s.rng.IntN(len(s.gateways))], func() int { return s.rng.IntN(4) })
}

// cutAfter breaks all of a gateway's connections. For each one, arrived returns how many requests still reach
// the broker.
func (s *simulation) cutAfter(n *simGateway, arrived func() int) {
	defer s.settle()
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	for _, sender := range s.broker.senders {
		if sender.gateway == n.sink {
			for range arrived() {
				sender.deliverRequest()
			}
			sender.cut()
		}
	}
	s.broker.removeIdleSenders()
}

func (s *simulation) stepCrash() {
	if len(s.gateways) > 0 {
		s.end(s.gateways[s.rng.IntN(len(s.gateways))], true)
	}
}

func (s *simulation) stepStop() {
	if n := s.current(); n != nil {
		if s.rng.IntN(2) == 0 {
			s.deliver()
		}
		s.end(n, false)
	}
}

// stepRedirect restarts the gateways with one of three topics. Their last requests may still arrive.
func (s *simulation) stepRedirect() {
	if !s.plan.redirects {
		return
	}
	if s.rng.IntN(2) == 0 {
		s.stepStop()
	}
	s.endAll()
	s.topic = s.rng.IntN(3)
	s.restart()
	if s.rng.IntN(2) == 0 {
		s.deliver()
		s.sleep(QuietTime + MaxBackoff)
	}
}

// stepTakeover lets another gateway take over. The previous leader has not noticed yet, and keeps running.
func (s *simulation) stepTakeover() {
	n := s.current()
	if n == nil || len(s.gateways) > 2 || s.plan.standalone {
		return
	}
	n.fence()
	n.view.limit(n.view.HighWatermark())
	s.log.mu.Lock()
	s.log.epoch++
	s.log.mu.Unlock()
	if s.plan.retention || s.plan.skips || s.log.devices.areIgnoredBy(n) {
		s.end(n, true) // stale-drainer: it would never learn of a gap, or that its successor uses devices' times
	}
	s.restart()
}

// stepDayOffline stops all gateways for a day, so that the broker expires their producers.
func (s *simulation) stepDayOffline() {
	s.endAll()
	s.stepOthers()
	s.sleep(25 * time.Hour)
	s.stepExpire()
}

// stepOutage cuts the uplink of the running gateways, with some requests in flight, until the broker has
// expired their producers. It runs only if that takes a minute, because a day's worth of timers would
// dominate the model's run time.
func (s *simulation) stepOutage() {
	if s.broker.producerTTL > time.Minute {
		return
	}
	s.onBroker(func(br *broker) { br.offlineUntil = time.Now().Add(2 * br.producerTTL) })
	for _, n := range s.gateways {
		s.cutAfter(n, func() int { return s.rng.IntN(3) })
	}
	s.stepOthers()
	s.sleep(s.broker.producerTTL)
	s.stepExpire()
	s.stepAppend()
	s.sleep(s.broker.producerTTL + time.Second)
}

// stepBrokerRestart restarts the broker. If the plan includes early expiry, the broker forgets all producers, which
// Kafka does only if its producer.id.expiration.ms is lower than the gateway assumes.
func (s *simulation) stepBrokerRestart() {
	s.onBroker(func(br *broker) {
		br.disconnect()
		if s.plan.earlyExpiry {
			br.forget(func(*producer) bool { return true })
		}
	})
}

// stepOthers appends batches from other sites: either a few bytes, or more than a scan may read.
func (s *simulation) stepOthers() {
	if !s.plan.shared {
		return
	}
	s.onBroker(func(br *broker) {
		bytes := []int{100, 100, MaxScanBytes / 8, MaxScanBytes / 2}[s.rng.IntN(4)]
		for range 1 + s.rng.IntN(5) {
			a := brokerBatch{id: []int64{-1, 1 << 40}[s.rng.IntN(2)], bytes: bytes, timestamp: time.Now().UnixMilli()}
			br.append(a, []int64{1, 7, 100_000}[s.rng.IntN(3)])
		}
	})
}

func (s *simulation) stepCatchUp() {
	s.onBroker(func(br *broker) { br.lagging, br.hw = false, br.end })
}

// stepUnreplicated lets the gateway look up its position while only the leader has its last batch. Then the
// leader dies.
func (s *simulation) stepUnreplicated() {
	n := s.current()
	if !s.plan.lags || n == nil {
		return
	}
	s.deliver()
	s.onBroker(func(br *broker) { br.lagging = true })
	s.trickle(0)
	s.cutAfter(n, func() int { return 1 })
	s.sleep(time.Duration(s.rng.IntN(20)) * time.Second)
	s.onBroker(func(br *broker) { br.truncate(br.hw) })
}

// stepUpstreamRetention deletes the oldest batches upstream.
func (s *simulation) stepUpstreamRetention() {
	s.onBroker(func(br *broker) {
		if all := br.readable(0); s.plan.expiry && len(all) > 0 {
			br.start = all[s.rng.IntN(len(all))].end
		}
	})
}

// stepOldImage takes a disk image with a backlog, drains some or all of it, and restores the image once the
// broker has expired its producers.
func (s *simulation) stepOldImage() {
	if !s.plan.images {
		return
	}
	s.reject(3)
	s.stepAppend()
	s.stepImage()
	for range s.rng.IntN(8) {
		s.sleep(2 * time.Second)
		s.deliver()
	}
	s.stepDayOffline()
	s.stepRestoreImage()
}

// stepRestarts creates more drained ranges than a checkpoint can hold. It does so in some of the runs in
// which the upstream loses records.
func (s *simulation) stepRestarts() {
	if !s.plan.losses || s.rng.IntN(4) > 0 {
		return
	}
	for range MaxDrained/2 + s.rng.IntN(MaxDrained) {
		s.endAll()
		s.startWithLimit(-1)
		s.trickle(0)
		s.deliver()
	}
}

func (s *simulation) endAll() {
	for _, n := range slices.Clone(s.gateways) {
		s.end(n, true)
	}
}

func (s *simulation) stepRetention() {
	if s.log.keepsUndrained && len(s.gateways) == 1 { // gateways share the log, but a previous drainer would have its own
		s.log.drop(s.gateways[0].released.Load())
	}
	if !s.plan.retention || s.log.hw == s.log.start {
		return
	}
	s.dropBelow(s.log.start + s.rng.Int64N(s.log.hw-s.log.start+1))
}

// dropBelow lets retention delete the batches below an offset, even if they are not drained.
func (s *simulation) dropBelow(offset int64) {
	saved := s.savedOffset()
	for _, k := range s.log.drop(offset) {
		s.noteGone(k, saved)
	}
}

// savedOffset returns the offset that the drain has passed according to the durable checkpoint.
func (s *simulation) savedOffset() int64 {
	s.siteState.mu.Lock()
	defer s.siteState.mu.Unlock()
	saved, _ := DrainedOffset(s.siteState.durable, s.log.view(-1)) // 0 if there is no checkpoint
	return saved
}

// noteGone notes a batch that the log has lost, whether or not it was drained. saved is the result of savedOffset.
func (s *simulation) noteGone(k logBatch, saved int64) {
	s.allowMissing(k)
	for o := k.first; o < k.next; o++ {
		s.causes.gone[recordID{k.history, o}] = true
		if o >= saved {
			s.causes.unsaved[recordID{k.history, o}] = true
		}
	}
}

// allowMissing marks records as allowed to be missing upstream. It also drops the disk image, which may still
// contain them (see "Known limits" in DESIGN.md).
func (s *simulation) allowMissing(k logBatch) {
	s.image = image{}
	for o := k.first; o < k.next; o++ {
		s.missing[recordID{k.history, o}] = true
	}
}

func (s *simulation) stepDiskLoss() {
	saved := s.savedOffset()
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	if n := len(s.log.batches); s.plan.retention && n > 0 {
		k := &s.log.batches[s.rng.IntN(n)]
		if k.next <= s.log.hw {
			k.lost = true
			s.noteGone(*k, saved)
		}
	}
}

// stepRepairableDiskLoss makes the disk lose a batch that another replica has.
func (s *simulation) stepRepairableDiskLoss() {
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	if n := len(s.log.batches); s.plan.copies && n > 0 {
		if k := &s.log.batches[s.rng.IntN(n)]; k.next <= s.log.hw && !k.lost {
			k.lost, k.onReplica, k.unreachable = true, true, s.rng.IntN(8)
		}
	}
}

// stepUnclean simulates an unclean election, in which the new leader has a shorter log.
func (s *simulation) stepUnclean() {
	if !s.plan.elections || s.log.hw == s.log.start {
		return
	}
	s.endAll()
	s.broker.mu.Lock()
	for _, sender := range s.broker.senders {
		for range s.rng.IntN(4) {
			sender.deliverRequest()
		}
		sender.cut()
	}
	s.broker.senders = nil
	s.broker.mu.Unlock()
	s.electUnclean(s.log.start + s.rng.Int64N(s.log.hw-s.log.start+1))
	for range s.rng.IntN(4) {
		s.stepAppend()
	}
}

// electUnclean truncates the log, and notes the acknowledged records that it loses.
func (s *simulation) electUnclean(to int64) {
	history, hw := s.log.history, s.log.hw
	s.log.truncate(to)
	for o := s.log.end; o < hw; o++ {
		s.causes.abandoned = append(s.causes.abandoned, s.log.recordIn(history, o))
	}
}

// stepShortLeader simulates a power cut, after which gateways whose disks have lost the end of the log become
// leader. They append nothing.
func (s *simulation) stepShortLeader() {
	if s.plan.standalone {
		return
	}
	s.endAll()
	whole := s.log
	for range 1 + s.rng.IntN(2) {
		s.log = &siteLog{batches: slices.Clone(whole.batches), start: whole.start, deleted: whole.deleted, hw: whole.hw, end: whole.end, epoch: whole.epoch, keepsUndrained: whole.keepsUndrained}
		s.log.truncate(whole.start + s.rng.Int64N(whole.end-whole.start+1))
		s.logf("its log ends at %d", s.log.end)
		for o := s.log.end; o < whole.end; o++ {
			s.causes.lacked[whole.recordAt(o)] = true
		}
		s.restart()
		for range s.rng.IntN(4) {
			s.sleep(time.Second)
			s.deliver()
		}
		s.endAll()
		whole.epoch = s.log.epoch + 1
	}
	s.log = whole
}

func (s *simulation) stepPause() {
	if n := s.current(); n != nil {
		ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
		defer cancel()
		n.drainer.Pause(ctx, testPartition, s.rng.IntN(3) == 0)
	}
}

func (s *simulation) stepSkip() {
	if !s.plan.skips || s.current() == nil || s.log.hw == s.log.start {
		return
	}
	s.skipTo(s.log.start + s.rng.Int64N(s.log.hw-s.log.start+1))
}

// skipTo skips the records below an offset.
func (s *simulation) skipTo(to int64) {
	n := s.current()
	if s.log.keepsUndrained { // from an unsaved position, the skip also covers drained records that are deleted
		s.allowMissing(logBatch{next: s.log.start})
	}
	for _, k := range s.log.batches {
		k.next = min(k.next, to)
		s.allowMissing(k) // the skip may be stored even if it fails
	}
	cursor, _ := n.drainer.Cursor(testPartition)
	for o := cursor; o < to; o++ {
		s.causes.skipped[s.log.recordAt(o)] = true
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	skipped, err := n.drainer.Skip(ctx, testPartition, to, "a test", false)
	if err == nil && skipped.Records > 0 && skipped.Next > to {
		s.broker.violations = append(s.broker.violations, fmt.Sprintf("skipped to offset %d, want at most %d", skipped.Next, to))
	}
}

// stepImage takes an image of the disk, or of all disks in a site.
func (s *simulation) stepImage() {
	if !s.plan.images {
		return
	}
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	s.siteState.mu.Lock()
	defer s.siteState.mu.Unlock()
	if s.siteState.disowned { // disk-rolled-back: the original continues with different producer IDs than the image has
		return
	}
	if s.siteState.lazy != nil {
		s.siteState.durable, s.siteState.lazy = s.siteState.lazy, nil // an image also captures unsynced writes
	}
	s.image = image{slices.Clone(s.log.batches), s.log.start, s.log.hw, s.log.end, s.log.epoch, s.log.history, s.siteState.durable, s.order, s.causes.abandoned}
}

// stepRestoreImage restores the disk from the image. Records that were stored after the image was taken and
// not drained are lost.
func (s *simulation) stepRestoreImage() {
	if !s.plan.images || s.image.checkpoint == nil {
		return
	}
	s.endAll()
	i := &s.image
	nextGeneration := (i.epoch/metadata.EpochGap + 1) * metadata.EpochGap
	s.log.mu.Lock()
	s.log.batches, s.log.start, s.log.hw, s.log.end, s.log.epoch = slices.Clone(i.batches), i.start, i.hw, i.end, nextGeneration
	s.log.startHistory(i.history)
	s.log.mu.Unlock()
	s.siteState.mu.Lock()
	s.siteState.durable, s.siteState.lazy = i.checkpoint, nil
	s.siteState.mu.Unlock()
	if s.plan.earlyExpiry {
		backlog := s.imageBacklog()
		s.broker.mu.Lock()
		s.broker.imageBacklog = backlog
		s.broker.mu.Unlock()
	}
	s.order = i.order
	s.causes.abandoned = slices.Clone(i.abandoned) // the counts are restored too
	s.seed++                                       // the site starts a new cluster generation
	s.start()                                      // before new records are stored
}

// imageBacklog returns the records that the image has not drained.
func (s *simulation) imageBacklog() map[recordID]bool {
	drained, err := DrainedOffset(s.image.checkpoint, s.log.view(-1))
	if err != nil {
		s.t.Fatalf("seed %d: reading the image's checkpoint: %v", s.number, err)
	}
	backlog := map[recordID]bool{}
	for _, k := range s.image.batches {
		for o := max(drained, k.first); o < k.next; o++ {
			backlog[recordID{k.history, o}] = true
		}
	}
	return backlog
}

// lose makes the upstream lose acknowledged records.
func (s *simulation) lose(newTopic bool) {
	if !s.plan.losses {
		return
	}
	s.onBroker(func(br *broker) {
		keep := int64(0)
		if i := s.rng.IntN(len(br.log) + 1); newTopic {
			br.topics++
			br.losses++
		} else if i > 0 {
			keep = br.log[i-1].end
		}
		br.truncate(keep)
	})
}
