package drain

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/segstore/batch"
)

// modelSteps is the number of steps for each random seed.
const modelSteps = 60

func newSimulation(t *testing.T, seed uint64, m mutants) *simulation {
	rng := rand.New(rand.NewPCG(seed, 4))
	w := &simulation{t: t, number: seed, rng: rng, mutants: m, log: &siteLog{}, siteState: &siteState{},
		broker:  &broker{ids: map[int64]*producer{}, poison: map[recordID]string{}, producerTTL: 24 * time.Hour, entries: map[string]lease.Entry{}},
		missing: map[recordID]bool{}}
	w.seed = 1
	w.plan = plan{
		window:    []int{0, 0, 1, 3, 16}[rng.IntN(5)],
		retention: rng.IntN(3) == 0,
		poison:    rng.IntN(4) == 0,
		elections: rng.IntN(3) == 0,
		orders:    rng.IntN(4) == 0,
		skips:     rng.IntN(4) == 0,
	}
	if rng.IntN(3) == 0 {
		w.plan.rebatch = 200 + rng.IntN(1500)
	}
	w.order = Order(rng.IntN(2))
	w.plan.copies = rng.IntN(3) == 0
	w.plan.alone = rng.IntN(3) == 0
	w.plan.elections = w.plan.elections && !w.plan.alone
	w.plan.images = rng.IntN(4) == 0
	w.plan.losses = rng.IntN(4) == 0 && !(w.plan.images && w.plan.retention) // see DESIGN.md, known limits
	w.broker.brokerLimits = newBrokerLimits(rng)
	w.plan.backlogs = rng.IntN(2) == 0 && !w.plan.images // see DESIGN.md, known limits
	if w.plan.backlogs && rng.IntN(3) == 0 {
		w.broker.producerTTL = time.Minute
	}
	if m.noLease { // leases are only needed for backlogs
		w.plan.backlogs, w.plan.images, w.plan.alone = true, false, false
		w.broker.brokerLimits.age = 0
	}
	if m.earlySplit {
		w.order, w.plan = OrderLiveFirst, plan{window: w.plan.window} // the former drainer goes on after a takeover
	}
	return w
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
	{"confirm", 10, func(w *simulation) { w.log.confirm() }},
	{"deliver", 30, func(w *simulation) { w.deliver() }},
	{"one request arrives", 12, func(w *simulation) { w.onSender(func(s *modelSender) { s.deliverRequest() }) }},
	{"one request is answered", 12, func(w *simulation) { w.onSender(func(s *modelSender) { s.deliverRequest(); s.deliverAnswer() }) }},
	{"connections break", 6, (*simulation).stepCut},
	{"some seconds", 10, func(w *simulation) { time.Sleep(time.Duration(w.rng.IntN(3000)) * time.Millisecond) }},
	{"the high watermark is up to date", 6, func(w *simulation) {
		if n := w.current(); n != nil {
			n.view.limit(-1)
		}
	}},
	{"senders fail to open", 3, func(w *simulation) { w.refuse(1 + w.rng.IntN(4)) }},
	{"state writes fail", 2, func(w *simulation) { w.fail(0, 1+w.rng.IntN(3), w.rng.IntN(2) == 0) }},
	{"crash", 4, (*simulation).stepCrash},
	{"stop", 2, (*simulation).stepStop},
	{"takeover", 3, (*simulation).stepTakeover},
	{"the broker restarts", 2, (*simulation).stepForget},
	{"producers expire", 8, (*simulation).stepExpire},
	{"a batch is refused temporarily", 2, func(w *simulation) { w.onSender(func(*modelSender) { w.broker.busy = 1 + w.rng.IntN(2) }) }},
	{"half a minute", 4, func(w *simulation) {
		if w.plan.backlogs {
			time.Sleep(time.Duration(w.rng.IntN(60)) * time.Second)
		}
	}},
	{"a day", 1, (*simulation).stepSilence},
	{"retention", 3, (*simulation).stepRetention},
	{"flash loses a batch", 1, (*simulation).stepFlash},
	{"flash loses a batch that a replica has", 2, (*simulation).stepFlashReplica},
	{"unclean election", 2, (*simulation).stepUnclean},
	{"a gateway with a short log leads for a moment", 3, (*simulation).stepShortLeader},
	{"pause", 1, (*simulation).stepPause},
	{"skip", 2, (*simulation).stepSkip},
	{"an image is taken", 2, (*simulation).stepImage},
	{"the image is restored", 2, (*simulation).stepRestoreImage},
	{"the centre is restored from a backup", 1, func(w *simulation) { w.lose(false) }},
	{"the topic is created again", 1, func(w *simulation) { w.lose(true) }},
}

func (w *simulation) run() error {
	sum := 0
	for _, s := range steps {
		sum += s.weight
	}
	w.start()
	for range modelSteps {
		n := w.rng.IntN(sum)
		for _, s := range steps {
			if n -= s.weight; n < 0 {
				w.logf("%s", s.name)
				synctest.Wait()
				s.do(w)
				synctest.Wait()
				break
			}
		}
		if w.current() == nil && w.rng.IntN(3) > 0 {
			w.restart()
		}
	}
	w.logf("end of the steps")
	err := w.drainRemaining()
	for _, n := range slices.Clone(w.gateways) {
		w.end(n, true)
	}
	if err != nil {
		return err
	}
	return w.check()
}

func (w *simulation) refuse(senders int) {
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	w.broker.refuse = senders
}

// fail makes the next senders fail to open, and the next synced writes fail. If stored is set, the failed writes are
// stored all the same.
func (w *simulation) fail(senders, writes int, stored bool) {
	w.refuse(senders)
	w.siteState.mu.Lock()
	w.siteState.failing, w.siteState.stored = writes, stored
	w.siteState.mu.Unlock()
}

func (w *simulation) logf(format string, args ...any) {
	fmt.Fprintf(w, "-- %s: "+format+"\n", append([]any{time.Now().Format(time.StampMilli)}, args...)...)
}

// restart starts the next gateway. Unsynced writes of the state may be lost.
func (w *simulation) restart() {
	if w.rng.IntN(2) == 0 {
		w.siteState.mu.Lock()
		w.siteState.lazy = nil
		w.siteState.mu.Unlock()
	}
	if w.plan.orders {
		w.order = Order(w.rng.IntN(2))
	}
	w.start()
}

func (w *simulation) stepAppend() {
	for range 1 + w.rng.IntN(6) {
		at := time.Now().Add(-w.age()).UnixMilli()
		if w.rng.IntN(3) == 0 {
			at -= int64(w.rng.IntN(5000))
		}
		records := 1 + w.rng.IntN(12)
		w.prepareRecords(records, at)
		w.log.append(w.t, records, at)
	}
	if w.rng.IntN(3) > 0 {
		w.log.confirm()
	}
}

func (w *simulation) onSender(do func(*modelSender)) {
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	if busy := w.busySenders(); len(busy) > 0 {
		do(busy[w.rng.IntN(len(busy))])
	}
}

// stepCut breaks all connections of a gateway. Some requests have reached the broker.
func (w *simulation) stepCut() {
	if len(w.gateways) == 0 {
		return
	}
	n := w.gateways[w.rng.IntN(len(w.gateways))]
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	for _, s := range w.broker.senders {
		if s.gateway == n.sink {
			for range w.rng.IntN(4) {
				s.deliverRequest()
			}
			s.cut()
		}
	}
	w.broker.removeIdleSenders()
}

func (w *simulation) stepCrash() {
	if len(w.gateways) > 0 {
		w.end(w.gateways[w.rng.IntN(len(w.gateways))], true)
	}
}

func (w *simulation) stepStop() {
	if n := w.current(); n != nil {
		if w.rng.IntN(2) == 0 {
			w.deliver()
		}
		w.end(n, false)
	}
}

// stepTakeover lets another gateway take over. The former leader keeps running, since it has not noticed yet.
func (w *simulation) stepTakeover() {
	n := w.current()
	if n == nil || len(w.gateways) > 2 || w.plan.alone {
		return
	}
	n.fence()
	n.view.limit(n.view.HighWatermark())
	w.log.mu.Lock()
	w.log.epoch++
	w.log.mu.Unlock()
	if w.plan.retention || w.plan.skips {
		w.end(n, true) // see DESIGN.md, known limits: gaps while another gateway drains
	}
	w.restart()
}

// stepSilence stops all gateways for a day, so that the broker forgets the producers.
func (w *simulation) stepSilence() {
	w.endAll()
	time.Sleep(25 * time.Hour)
	w.stepForget()
}

// stepForget restarts the broker, which forgets the producers. With images it does nothing: a card may only be restored
// while the broker remembers the producers. See DESIGN.md, known limits.
func (w *simulation) stepForget() {
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	if !w.plan.images {
		w.broker.forget()
	}
}

func (w *simulation) endAll() {
	for _, n := range slices.Clone(w.gateways) {
		w.end(n, true)
	}
}

func (w *simulation) stepRetention() {
	if !w.plan.retention || w.log.hw == w.log.start {
		return
	}
	for _, k := range w.log.drop(w.log.start + w.rng.Int64N(w.log.hw-w.log.start+1)) {
		w.giveUp(k)
	}
}

// giveUp adds records to those that may be missing at the centre. It also drops the card's image, which may still have
// them: see DESIGN.md, known limits.
func (w *simulation) giveUp(k logBatch) {
	w.image = image{}
	for o := k.first; o < k.next; o++ {
		w.missing[recordID{k.history, o}] = true
	}
}

func (w *simulation) stepFlash() {
	w.log.mu.Lock()
	defer w.log.mu.Unlock()
	if n := len(w.log.batches); w.plan.retention && n > 0 {
		k := &w.log.batches[w.rng.IntN(n)]
		if k.next <= w.log.hw {
			k.lost = true
			w.giveUp(*k)
		}
	}
}

// stepFlashReplica: flash loses a batch that another replica has.
func (w *simulation) stepFlashReplica() {
	w.log.mu.Lock()
	defer w.log.mu.Unlock()
	if n := len(w.log.batches); w.plan.copies && n > 0 {
		if k := &w.log.batches[w.rng.IntN(n)]; k.next <= w.log.hw && !k.lost {
			k.lost, k.onReplica, k.unreachable = true, true, w.rng.IntN(8)
		}
	}
}

// stepUnclean is an unclean election: the new leader's log is shorter.
func (w *simulation) stepUnclean() {
	if !w.plan.elections || w.log.hw == w.log.start {
		return
	}
	w.endAll()
	w.broker.mu.Lock()
	for _, s := range w.broker.senders {
		for range w.rng.IntN(4) {
			s.deliverRequest()
		}
		s.cut()
	}
	w.broker.senders = nil
	w.broker.mu.Unlock()
	w.log.truncate(w.log.start + w.rng.Int64N(w.log.hw-w.log.start+1))
	for range w.rng.IntN(4) {
		w.stepAppend()
	}
}

// stepShortLeader: after a power cut, gateways lead whose cards have lost the end of the log. They append nothing.
func (w *simulation) stepShortLeader() {
	if w.plan.alone {
		return
	}
	w.endAll()
	whole := w.log
	for range 1 + w.rng.IntN(2) {
		w.log = &siteLog{batches: slices.Clone(whole.batches), start: whole.start, hw: whole.hw, end: whole.end, epoch: whole.epoch}
		w.log.truncate(whole.start + w.rng.Int64N(whole.end-whole.start+1))
		w.logf("its log ends at %d", w.log.end)
		w.restart()
		for range w.rng.IntN(4) {
			time.Sleep(time.Second)
			w.deliver()
		}
		w.endAll()
		whole.epoch = w.log.epoch + 1
	}
	w.log = whole
}

func (w *simulation) stepPause() {
	if n := w.current(); n != nil {
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		defer cancel()
		n.drainer.Pause(ctx, testPartition, w.rng.IntN(3) == 0)
	}
}

func (w *simulation) stepSkip() {
	n := w.current()
	if !w.plan.skips || n == nil || w.log.hw == w.log.start {
		return
	}
	to := w.log.start + w.rng.Int64N(w.log.hw-w.log.start+1)
	for _, k := range w.log.batches {
		k.next = min(k.next, to)
		w.giveUp(k) // the skip may be stored even if it fails
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
	defer cancel()
	s, err := n.drainer.Skip(ctx, testPartition, to, "a test", false)
	if err == nil && s.Records > 0 && s.Next > to {
		w.broker.violations = append(w.broker.violations, fmt.Sprintf("skipped to offset %d, want at most %d", s.Next, to))
	}
}

// stepImage takes an image of the card, or of all cards of a site.
func (w *simulation) stepImage() {
	if !w.plan.images {
		return
	}
	w.log.mu.Lock()
	defer w.log.mu.Unlock()
	w.siteState.mu.Lock()
	defer w.siteState.mu.Unlock()
	if w.siteState.lazy != nil {
		w.siteState.durable, w.siteState.lazy = w.siteState.lazy, nil // an image also has the unsynced writes
	}
	w.image = image{slices.Clone(w.log.batches), w.log.start, w.log.hw, w.log.end, w.log.epoch, w.siteState.durable}
}

// stepRestoreImage restores the card from the image. Records that were stored since and not drained are lost.
func (w *simulation) stepRestoreImage() {
	if !w.plan.images || w.image.record == nil {
		return
	}
	w.endAll()
	i := &w.image
	w.log.mu.Lock()
	w.log.batches, w.log.start, w.log.hw, w.log.end, w.log.epoch = slices.Clone(i.batches), i.start, i.hw, i.end, i.epoch+1
	w.log.history++
	w.log.mu.Unlock()
	w.siteState.mu.Lock()
	w.siteState.durable, w.siteState.lazy = i.record, nil
	w.siteState.mu.Unlock()
	w.seed++  // the site begins a new era
	w.start() // before new records are stored
}

// lose makes the centre lose acknowledged records.
func (w *simulation) lose(newTopic bool) {
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	if n := len(w.broker.log); w.plan.losses && newTopic {
		w.broker.lose(0, true)
	} else if w.plan.losses {
		w.broker.lose(w.rng.IntN(n+1), false)
	}
}
