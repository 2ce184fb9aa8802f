package drain

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/drain/pace"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/invariant"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// mutants selects deliberate bugs for TestMutants. The model must detect each of them.
type mutants struct {
	unsyncedPutSync bool // PutSync is not durable
	noLookup        bool // the position is not looked up after a failure
	sameProducerID  bool // a new session keeps the producer ID
	earlySplit      bool // a split does not wait for the log end offset
	noRepair        bool // lost records are not restored from other replicas
	noLease         bool // old records are sent without a lease
	notSerial       bool // a sender for old records keeps sending after a rejected batch
	silentResend    bool // unknown records are resent without being reported
	skipsPrevious   bool // there is no lookup at the previous topic
	trustsDuplicate bool // a batch counts as stored if the broker has its first record
}

// simulation models a site, its gateways and an upstream. Its steps are random events and failures.
type simulation struct {
	t         *testing.T
	rng       *rand.Rand
	mutants   mutants
	log       *siteLog
	broker    *broker
	siteState *siteState
	gateways  []*simGateway // running gateways; the last one drains, and the others have not noticed that it took over
	mergedAt  []int64       // see noteMergedRanges
	image     image         // an older image of the disk; see stepImage
	seed      int64         // [ProducerSession.Seed] of the site's log
	number    uint64        // the random seed of the test

	order   Order
	topic   int           // for gateways started from now on; see broker.target
	limiter *pace.Limiter // for gateways started from now on; may be nil
	plan    plan
	missing map[recordID]bool // records that are allowed to be missing upstream
	started int               // number of gateways started so far

	traceMu    sync.Mutex
	trace      uint64            // sum of the hashes of all steps, lookups and requests, with their times; those of one instant have no order
	reported   map[recordID]bool // records that a gateway has reported as possible duplicates
	rolledBack map[recordID]bool // see markRolledBack
	duplicates int               // number of records that have arrived more than once
	unknown    []Range           // the reports with DoubtUnknown
}

// plan selects the kinds of events for a random seed.
type plan struct {
	window       int
	linger       time.Duration
	retention    bool // retention deletes undrained records
	poison       bool // the upstream rejects some records
	elections    bool // unclean elections
	changesOrder bool // Config.Order changes across restarts
	skips        bool
	filters      bool // records are skipped by topic
	copies       bool // the disk loses records that other replicas have
	standalone   bool // there is only one gateway
	images       bool // disks are restored from an older image
	losses       bool // the upstream loses acknowledged records
	backlogs     bool // records are days old, and the upstream expires their producers
	lags         bool // the upstream's followers fall behind
	shared       bool // other sites write to the partition
	earlyExpiry  bool // the upstream forgets all producers when it restarts
	expiry       bool // the upstream deletes its oldest records
	redirects    bool // the stream gets another topic, and changes back
}

// image is a snapshot of a disk.
type image struct {
	batches        []logBatch
	start, hw, end int64
	epoch          int32
	checkpoint     []byte
	order          Order
}

// isOvertakenBy reports whether a checkpoint has a live_first split within the image's records. The image
// can't derive the producer ID of the records after the split (disk-rolled-back in docs/reference/failures.md).
func (i *image) isOvertakenBy(stored []byte) bool {
	before, err := decodeCheckpoint(i.checkpoint)
	if err != nil {
		return false
	}
	r, _ := decodeCheckpoint(stored)
	hasOmitted := slices.ContainsFunc(r.Ledger.Omissions, func(o status.Omission) bool { return o.To > r.Live.From })
	split := r.Live.LogEpoch == before.Live.LogEpoch && !hasOmitted && r.Live.From > before.Live.From
	return split && r.Live.From < i.end
}

// siteState holds the site's stored checkpoint.
type siteState struct {
	mu            sync.Mutex
	durable       []byte
	lazy          []byte
	failing       int       // number of upcoming instants at which synced writes fail
	failedAt      time.Time // the most recent such instant
	beforeFailure [2][]byte // durable and lazy as of that instant
	stored        bool      // failed writes take effect anyway
	disowned      bool      // the last synced write took effect, but its gateway believes that it failed
	crash         crashPoint
	first         int64 // first offset of the drain
}

// crashPoint is the write at which a gateway crashes. Its later writes have no effect.
type crashPoint struct {
	at     int  // number of the write; 0 means never
	after  bool // the write is stored before the crash
	writes int  // number of writes so far
	hit    bool // the gateway has crashed
	over   bool // another gateway has taken over
}

// countWrite counts a write. dead reports whether the gateway has crashed, at this write or earlier, and
// counts whether the write takes effect. The caller holds s.mu.
func (s *siteState) countWrite() (dead, counts bool) {
	c := &s.crash
	c.writes++
	if c.at == 0 || c.over || c.writes < c.at {
		return false, true
	}
	first := !c.hit
	c.hit = true
	return true, first && c.after
}

// crashed reports whether the gateway has crashed. It returns true only once per crash.
func (s *siteState) crashed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.crash.hit || s.crash.over {
		return false
	}
	s.crash.over = true
	return true
}

// simGateway is one gateway of the simulation.
type simGateway struct {
	w       *simulation
	drainer *Drainer
	sink    *modelSink
	view    *view
	stop    context.CancelFunc
	done    chan struct{}
	mu      sync.Mutex
	fenced  bool // the site rejects its writes

	released atomic.Int64 // offset passed to the last Config.OnCursor call
}

// checkReleased checks that retention can't delete records that the gateway is about to resend.
func (g *simGateway) checkReleased() {
	if cursor, _ := g.drainer.Cursor(testPartition); g.released.Load() > cursor {
		g.w.t.Errorf("seed %d: the released offset is %d, the cursor %d", g.w.number, g.released.Load(), cursor)
	}
}

func (g *simGateway) Get(string) []byte {
	s := g.w.siteState
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lazy != nil {
		return s.lazy
	}
	return s.durable
}

func (g *simGateway) isFenced() bool { g.mu.Lock(); defer g.mu.Unlock(); return g.fenced }
func (g *simGateway) fence()         { g.mu.Lock(); defer g.mu.Unlock(); g.fenced = true }

func (g *simGateway) Put(_ string, b []byte) {
	if s := g.w.siteState; !g.isFenced() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if _, counts := s.countWrite(); counts {
			s.lazy = b
		}
	}
}

var errWriteRejected = errors.New("the write was rejected")

func (g *simGateway) PutSync(_ string, b []byte) error {
	if g.isFenced() {
		return errWriteRejected
	}
	s := g.w.siteState
	s.mu.Lock()
	defer s.mu.Unlock()
	dead, counts := s.countWrite()
	if !counts {
		return errWriteRejected
	}
	if time.Now().Equal(s.failedAt) { // two flows write at the same instant, in either order, so neither write is stored
		s.durable, s.lazy = s.beforeFailure[0], s.beforeFailure[1]
		return errWriteRejected
	}
	failing := s.failing > 0
	if failing {
		s.failing, s.failedAt, s.beforeFailure = s.failing-1, time.Now(), [2][]byte{s.durable, s.lazy}
	}
	if failing && !s.stored {
		return errWriteRejected
	}
	fails := failing || dead
	s.disowned = fails
	if r, err := decodeCheckpoint(b); err == nil && s.durable == nil {
		s.first = append(append(r.Drained, r.Older...), r.Live)[0].From
	}
	if g.w.image.isOvertakenBy(b) {
		g.w.image = image{}
	}
	s.lazy = nil
	if g.w.mutants.unsyncedPutSync {
		s.lazy = b
	} else {
		s.durable = b
	}
	if fails {
		return errWriteRejected
	}
	return nil
}

// Add implements DLQ.
func (g *simGateway) Add(p DeadLetter) error {
	g.w.broker.mu.Lock()
	defer g.w.broker.mu.Unlock()
	if g.w.mutants == (mutants{}) {
		g.w.broker.checkIDs(p.Batch, g.sink)
	}
	for rec := range records(p.Batch) {
		if g.w.broker.poison[rec] == "" {
			g.w.broker.violations = append(g.w.broker.violations, fmt.Sprintf("record %+v was dead-lettered, but the upstream accepts it", rec))
		}
	}
	return nil
}

// start starts a gateway, whose high watermark may randomly be too low at first.
func (s *simulation) start() {
	s.log.mu.Lock()
	limit := int64(-1)
	if s.rng.IntN(2) == 0 && s.log.hw > s.log.start {
		limit = s.log.start
		if n := len(s.log.batches); n > 0 {
			limit = min(s.log.hw, s.log.batches[s.rng.IntN(n)].first)
		}
	}
	s.log.mu.Unlock()
	s.startWithLimit(limit)
}

// startWithLimit starts a gateway whose high watermark is capped at limit, or uncapped if that is -1.
func (s *simulation) startWithLimit(limit int64) {
	s.log.mu.Lock()
	if s.plan.standalone || (s.rng.IntN(4) > 0 && !s.mutants.earlySplit) { // otherwise the drain moves within a session
		s.log.epoch++
	}
	session := ProducerSession{Epoch: s.log.epoch, Standalone: s.plan.standalone}
	if !s.plan.standalone {
		session.Seed = s.seed
	}
	s.log.mu.Unlock()
	if s.mutants.sameProducerID {
		session = ProducerSession{Epoch: EpochOrphaned}
	}
	s.started++
	n := &simGateway{w: s, sink: &modelSink{c: s.broker, leases: lease.NewLeases(), number: s.started, topic: s.topic, window: s.plan.window, mutants: s.mutants}, view: s.log.view(limit), done: make(chan struct{})}
	n.sink.log = n.view
	n.sink.origin = origin{s.seed, s.order}
	n.view.hidesEnd = s.mutants.earlySplit
	cfg := Config{Sink: n.sink, State: n, DLQ: n, AddsIDs: true, Order: s.order, Logger: slog.New(slog.DiscardHandler), CutOff: n.isFenced, OnPossibleDuplicates: n.onPossibleDuplicates}
	if modelLog {
		cfg.Logger = slog.New(slog.NewTextHandler(s, nil)).With("gateway", s.started)
	}
	if !s.mutants.noRepair {
		cfg.Repairer = n.view
	}
	cfg.OnCursor = func(_ metadata.PartitionID, offset int64) { n.released.Store(offset) }
	n.sink.onOpen = n.checkReleased
	cfg.Linger, cfg.Limiter = s.plan.linger, s.limiter
	// Gateways batch differently: some never merge, some merge a few batches, and some merge the whole
	// backlog.
	n.sink.preferredBytes = []int{1, 100, 250, 600, 0}[s.rng.IntN(5)]
	n.drainer = New(cfg)
	jitter := s.rng.Uint64()
	n.drainer.jitter = func(b *retry.Backoff) time.Duration {
		limit := b.NextExact()
		rng := rand.New(rand.NewPCG(jitter, uint64(time.Now().UnixNano())))
		return limit/2 + time.Duration(rng.Int64N(int64(limit/2)))
	}
	if err := n.drainer.Add(n.view, session); err != nil {
		s.t.Fatalf("seed %d: starting a gateway: %v", s.number, err)
	}
	r := n.drainer.partitions[testPartition].checkpoint()
	s.noteMergedRanges(r, n.view)
	if modelLog {
		for _, f := range append(r.ranges(), r.Live) {
			fmt.Fprintf(s, "   g%d, epoch %d: range %d to %d at %d, base %d, epoch %d, seed %x, fresh %t\n", s.started, session.Epoch, f.From, f.End, f.Position, f.Base, f.LogEpoch, f.Seed, f.Fresh)
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	go func() { defer close(n.done); n.drainer.Run(ctx) }()
	s.gateways = append(s.gateways, n)
	s.settle()
}

// onPossibleDuplicates implements Config.OnPossibleDuplicates.
func (g *simGateway) onPossibleDuplicates(u status.InDoubtRange) {
	s := g.w
	s.logf("g%d reports offsets %d to %d: %s", g.sink.number, u.First, u.Last, u.Doubt)
	s.traceMu.Lock()
	defer s.traceMu.Unlock()
	if u.Doubt == DoubtUnknown {
		s.unknown = append(s.unknown, Range{From: u.First, To: u.Last + 1})
	}
	if u.Doubt == DoubtResent || s.mutants.silentResend { // DoubtResent is about ordering, not duplicates
		return
	}
	g.view.mu.Lock()
	defer g.view.mu.Unlock()
	for _, k := range g.view.batches {
		for o := max(k.first, u.First); o < min(k.next, u.Last+1); o++ {
			s.reported[recordID{k.history, o}] = true
		}
	}
}

// settleTime is the time that a gateway needs to react to an event.
const settleTime = time.Microsecond

// advance advances virtual time and returns once all goroutines are blocked.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// settle hands the gateways the responses that have reached them, and returns once they have reacted.
//
// A seed always produces the same outcome because goroutines receive their events one at a time, each at a
// different instant. They therefore never run concurrently, and neither do the timers that they set.
func (s *simulation) settle() {
	for {
		advance(settleTime)
		s.broker.mu.Lock()
		if len(s.broker.completions) == 0 {
			s.broker.mu.Unlock()
			return
		}
		complete := s.broker.completions[0]
		s.broker.completions = s.broker.completions[1:]
		s.broker.mu.Unlock()
		complete()
	}
}

// sleep advances virtual time without delivering any requests or responses.
func (s *simulation) sleep(d time.Duration) {
	advance(d)
	s.settle()
}

// end stops a gateway. If dead is set, it crashes.
func (s *simulation) end(n *simGateway, dead bool) {
	s.gateways = slices.DeleteFunc(s.gateways, func(o *simGateway) bool { return o == n })
	if dead {
		n.fence()
		s.broker.mu.Lock()
		n.sink.dead = true // its requests may still arrive
		s.broker.mu.Unlock()
	}
	n.stop()
	<-n.done
	s.settle()
}

// modelLog enables a log of all steps.
var modelLog = os.Getenv("DRAIN_LOG") != ""

// Write writes the drainers' logs to stderr if modelLog is set.
func (s *simulation) Write(b []byte) (int, error) {
	if modelLog {
		os.Stderr.Write(b)
	}
	return len(b), nil
}

var _ io.Writer = (*simulation)(nil)

// current returns the gateway that is draining, or nil.
func (s *simulation) current() *simGateway {
	if len(s.gateways) == 0 || s.gateways[len(s.gateways)-1].isFenced() {
		return nil
	}
	return s.gateways[len(s.gateways)-1]
}

// busySenders returns the senders with requests in flight.
func (s *simulation) busySenders() (busy []*modelSender) {
	s.broker.removeIdleSenders()
	for _, sender := range s.broker.senders {
		if len(sender.queue) > 0 {
			busy = append(busy, sender)
		}
	}
	return busy
}

// check checks that the upstream has every record exactly once, and each producer's records in order.
func (s *simulation) check() error {
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	if len(s.broker.violations) > 0 {
		return errors.New(s.broker.violations[0])
	}
	s.markRolledBack()
	seen := map[recordID]int{}
	last := map[int64]int64{}
	for _, a := range s.broker.log {
		for _, r := range a.records {
			seen[r]++
			if before, ok := last[a.id]; ok && r.offset <= before && !s.mayRepeat(r) {
				return fmt.Errorf("producer %d: got offset %d after %d", a.id, r.offset, before)
			}
			last[a.id] = r.offset
		}
	}
	var untraceable int64
	for r := range s.broker.untraceable {
		if seen[r] == 0 {
			s.missing[r] = true
			untraceable++
		}
	}
	twice, lost := []recordID{}, []recordID{}
	for r, n := range seen {
		s.duplicates += min(1, n-1)
		if n > 1 && !s.mayRepeat(r) {
			twice = append(twice, r)
		}
	}
	for _, k := range s.log.batches {
		for o := k.first; o < k.next; o++ {
			if r := (recordID{k.history, o}); seen[r] == 0 && !s.missing[r] && (!k.lost || k.onReplica) {
				lost = append(lost, r)
			}
		}
	}
	if len(twice)+len(lost) > 0 {
		return fmt.Errorf("%d records lost %v, %d twice %v", len(lost), first(lost), len(twice), first(twice))
	}
	unexplained := slices.DeleteFunc(slices.Clone(s.unknown), s.hasLossAmongSkipped)
	if len(unexplained) > 0 && !s.mayBeUnknown() && !s.plan.losses {
		return fmt.Errorf("%d reports of unknown records, although the lookups could read the whole partition", len(unexplained))
	}
	return s.checkStrict(seen, untraceable)
}

// mayRepeat reports whether a record is allowed to arrive twice.
func (s *simulation) mayRepeat(r recordID) bool {
	return s.reported[r] || s.broker.forgotten[r] || s.rolledBack[r]
}

// hasLossAmongSkipped reports whether a broker that hides its log end has lost records of a range in which a filter
// has skipped others. The drain then can't tell which ones it has lost (skipped in docs/reference/upstream.md).
func (s *simulation) hasLossAmongSkipped(in Range) bool {
	hasAny := func(records map[recordID]bool) bool {
		for r := range records {
			if in.From <= r.offset && r.offset < in.To {
				return true
			}
		}
		return false
	}
	return s.plan.filters && s.broker.quirks.hidesLogEnd && hasAny(s.broker.lost) && hasAny(s.missing)
}

// mayBeUnknown reports whether a lookup may be unable to read all that it needs.
func (s *simulation) mayBeUnknown() bool {
	return s.plan.shared || s.plan.expiry || s.broker.quirks.hidesProducers()
}

// checkStrict runs the additional checks that hold when there were no elections, image restores or upstream
// losses: ordering across flows, and the counts of missing records.
func (s *simulation) checkStrict(seen map[recordID]int, untraceable int64) error {
	if s.plan.elections || s.plan.images || s.plan.losses {
		return nil
	}
	before, arrived := int64(-1), map[recordID]bool{}
	for _, a := range s.broker.log {
		for _, r := range a.records {
			if arrived[r] { // a reported duplicate
				continue
			}
			if s.order == OrderStrict && !s.plan.changesOrder && r.offset <= before {
				return fmt.Errorf("strict order: got offset %d after %d", r.offset, before)
			}
			before, arrived[r] = r.offset, true
		}
	}
	r, err := decodeCheckpoint(s.siteState.durable)
	if err != nil {
		return err
	}
	n := r.Counts
	// The drain starts at the offset where the log started when the cursor was first written.
	missing, counted := s.log.hw-s.siteState.first-int64(len(seen)), n.Gaps.Records+n.DeadLettered.Records+n.Skipped.Records
	mayMissListed := s.broker.quirks.hidesLogEnd && s.plan.retention                                           // upstream-lost-records
	tooLow, tooHigh := counted+untraceable < missing && !mayMissListed, counted > missing && !s.mayBeUnknown() // unknown records count as missing if they are deleted locally
	if s.plan.filters && s.plan.lags && s.broker.quirks.hidesLogEnd {                                          // such a broker loses drained ranges, whose skipped records are counted again
		tooHigh = counted-n.Skipped.Records > missing && !s.mayBeUnknown()
	}
	if s.log.keepsUndrained && n.Gaps.Records > 0 {
		return fmt.Errorf("retention has deleted only drained records, but the counts are %+v", n)
	}
	if !s.plan.skips && (tooLow || tooHigh) {
		return fmt.Errorf("%d records did not arrive, but the counts are %+v", missing, n)
	}
	if s.broker.quirks.hidesLogEnd && s.plan.lags { // such a broker loses records, which the ledger must not explain
		return nil
	}
	return s.checkLedger(seen)
}

func first(r []recordID) []recordID { return r[:min(len(r), 5)] }

// TestModel runs drainers through random events and failures. CISTERN_DRAIN_SEEDS selects the random seeds: a
// count such as "1000", a range such as "1000-2000", or a single seed such as "=17". If CISTERN_DRAIN_TWICE
// is set, each seed runs twice and must behave identically.
func TestModel(t *testing.T) {
	from, to := modelSeeds(t)
	var withReports, withDuplicates int
	for seed := from; seed < to; seed++ {
		s, err := model(t, seed, mutants{})
		if err != nil {
			t.Errorf("seed %d: %v\nto repeat it: CISTERN_DRAIN_SEEDS==%d DRAIN_LOG=1 go test -run 'TestModel$' ./bridge/drain", seed, err, seed)
		}
		if os.Getenv("CISTERN_DRAIN_TWICE") != "" && !isRepeatable(t, seed, s.trace) {
			t.Errorf("seed %d: its runs differ", seed)
		}
		withReports += min(1, len(s.reported))
		withDuplicates += min(1, s.duplicates)
	}
	t.Logf("of %d seeds, %d have reported possible duplicates, and %d have duplicates", to-from, withReports, withDuplicates)
}

// A broker that hides its log end lists an old range's last batch, which it has stored after those of a newer range. Then it
// loses only that batch.
func TestListedBatchIsLostAfterNewerRange(t *testing.T) {
	if _, err := model(t, 589476660, mutants{}); err != nil {
		t.Error(err)
	}
}

// These runs reach exceptions that few seeds do: see broker.markForgotten, simulation.hasLossAmongSkipped and
// simulation.markRolledBack.
func TestRareExceptions(t *testing.T) {
	for _, seed := range []int{461738925, 461729969, 461782467, 2023813, 2055292, 911581398} {
		if _, err := model(t, seed, mutants{}); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
}

// isRepeatable reports whether a seed produces the same trace again. On a busy host, about one run in 10,000 differs because
// a goroutine was preempted, which no seed controls. A cause in the code, such as the order of a map, shows again in ten more runs.
func isRepeatable(t *testing.T, seed int, first uint64) bool {
	trace := func() uint64 {
		s, _ := model(t, seed, mutants{})
		return s.trace
	}
	if trace() == first {
		return true
	}
	traces := map[uint64]bool{}
	for range 10 {
		traces[trace()] = true
	}
	return len(traces) == 1
}

func modelSeeds(t *testing.T) (from, to int) {
	env := os.Getenv("CISTERN_DRAIN_SEEDS")
	scans := func(format string, into ...any) bool {
		_, err := fmt.Sscanf(env+".", format+".", into...)
		return err == nil
	}
	switch {
	case env == "" && testing.Short():
		return 0, 100
	case env == "":
		return 0, 300
	case scans("=%d", &from):
		return from, from + 1
	case scans("%d", &to):
		return 0, to
	case !scans("%d-%d", &from, &to):
		t.Fatalf("CISTERN_DRAIN_SEEDS=%s: want N, FROM-TO or =SEED", env)
	}
	return from, to
}

// TestMutants checks that the model detects deliberately introduced bugs.
func TestMutants(t *testing.T) {
	defer invariant.Catch(func(invariant.Rule, string) {})() // the model must detect them from what the upstream received
	for name, m := range map[string]struct {
		mutants
		firstSeed int // is known to detect the bug; after a change of the code, a later one may have to
	}{
		"PutSync is not durable":                              {mutants{unsyncedPutSync: true}, 1},
		"position not read after a failure":                   {mutants{noLookup: true}, 0},
		"a new session keeps the producer ID":                 {mutants{sameProducerID: true}, 1},
		"a split does not wait for the end offset":            {mutants{earlySplit: true}, 171},
		"lost records are not restored":                       {mutants{noRepair: true}, 2},
		"old records are sent without a lease":                {mutants{noLease: true}, 213},
		"old records follow a rejected batch":                 {mutants{notSerial: true}, 15},
		"the previous topic is not looked up":                 {mutants{skipsPrevious: true}, 0},
		"unknown records are not reported":                    {mutants{silentResend: true}, 29},
		"a batch that overlaps a stored one counts as stored": {mutants{trustsDuplicate: true}, 511},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := m.firstSeed; seed < m.firstSeed+2000; seed++ {
				if _, err := model(t, seed, m.mutants); err != nil {
					t.Logf("found by seed %d: %v", seed, err)
					return
				}
			}
			t.Fatal("no seed detected this bug")
		})
	}
}

// model runs one seed. Each seed gets its own synctest bubble, so that it always starts at the same time.
func model(t *testing.T, seed int, m mutants) (s *simulation, err error) {
	synctest.Test(t, func(t *testing.T) {
		cryptotest.SetGlobalRandom(t, uint64(seed)) // a standalone gateway's record IDs are random, and affect the size of a batch
		s = newSimulation(t, uint64(seed), m)
		s.logf("plan %+v, broker %+v, producers expire after %s, order %d", s.plan, s.broker.quirks, s.broker.producerTTL, s.order)
		if m == (mutants{}) { // a panic would abort the other seeds too
			defer invariant.Catch(func(_ invariant.Rule, text string) { t.Errorf("seed %d: %s", seed, text) })()
		}
		err = s.run()
	})
	return s, err
}

// drainRemaining clears all failures and drains the remaining records.
func (s *simulation) drainRemaining() error {
	s.fail(0, 0, false)
	s.stepCatchUp()
	for _, n := range slices.Clone(s.gateways) {
		if n.isFenced() {
			s.end(n, true)
		}
	}
	if s.current() == nil {
		s.start()
	}
	n := s.current()
	n.view.limit(-1)
	s.log.commit()
	resumed, resumeDone := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(resumeDone)
		resumed <- n.drainer.Pause(context.Background(), testPartition, false)
	}()
	for !chans.IsReady(resumeDone) {
		s.deliver()
	}
	if err := <-resumed; err != nil {
		return err
	}
	for range 4000 {
		for range 20 {
			if s.deliver() == 0 {
				break
			}
		}
		p := n.drainer.Status().Partitions[0]
		if p.Cursor == n.view.HighWatermark() && len(p.Flows) == 1 && p.State == status.DrainIdle {
			s.end(n, false)
			return nil
		}
		s.sleep(time.Second)
	}
	return fmt.Errorf("not drained: %+v", n.drainer.Status().Partitions[0])
}

// deliver delivers all requests in flight and their responses. It returns the number of responses.
func (s *simulation) deliver() (moved int) {
	s.settle()
	s.broker.mu.Lock()
	for _, sender := range s.busySenders() {
		for sender.deliverRequest() {
		}
		for sender.deliverResponse() {
			moved++
		}
	}
	s.broker.mu.Unlock()
	s.settle()
	return moved
}
