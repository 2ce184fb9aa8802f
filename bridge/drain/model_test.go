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
	letters   fakeDLQ       // survives everything, as if it had a replica elsewhere
	gateways  []*simGateway // running gateways; the last one drains, and the others have not noticed that it took over
	mergedAt  []int64       // see noteMergedRanges
	image     image         // an older image of the disk; see stepImage
	seed      int64         // [ProducerSession.Seed] of the site's log
	number    uint64        // the random seed of the test
	first     int64         // the offset at which the drain starts: that of the log, when a gateway last found no checkpoint

	order   Order
	topic   int           // for gateways started from now on; see broker.target
	limiter *pace.Limiter // for gateways started from now on; may be nil
	plan    plan
	missing map[recordID]bool // records that are allowed to be missing upstream
	causes  causes
	started int // number of gateways started so far

	traceMu    sync.Mutex
	trace      uint64            // sum of the hashes of all steps, lookups and requests, with their times; those of one instant have no order
	reported   map[recordID]bool // records that a gateway has reported as possible duplicates
	rolledBack map[recordID]bool // see markRolledBack
	duplicates int               // number of records that have arrived more than once
	late       map[recordID]bool // records that a gateway has reported for any reason, including that they are resent
	unknown    []Range           // the reports with DoubtUnknown that the upstream gave no cause for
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
	epoch, history int32
	checkpoint     []byte
	order          Order
	abandoned      []recordID // see causes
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

	queued   map[recordID]bool // the dead letters that it has added, or that the site had when it started; guarded by broker.mu
	released atomic.Int64      // offset passed to the last Config.OnCursor call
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
		if g.queued[rec] {
			g.w.broker.violations = append(g.w.broker.violations, fmt.Sprintf("record %+v was sent again, although it is a dead letter", rec))
		}
		g.queued[rec] = true
	}
	return g.w.letters.Add(p)
}

// deadLetters returns the records in the dead-letter queue.
func (s *simulation) deadLetters() map[recordID]bool {
	s.letters.mu.Lock()
	defer s.letters.mu.Unlock()
	all := map[recordID]bool{}
	for _, p := range s.letters.batches {
		for r := range records(p.Batch) {
			all[r] = true
		}
	}
	return all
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
	if n.Get("") == nil {
		s.first = n.view.StartOffset()
	}
	n.sink.log = n.view
	n.sink.origin = origin{s.seed, s.order}
	n.view.hidesEnd = s.mutants.earlySplit
	cfg := Config{Sink: n.sink, State: n, DLQ: n, AddsIDs: true, Order: s.order, Logger: slog.New(slog.DiscardHandler), CutOff: n.isFenced, OnPossibleDuplicates: n.onPossibleDuplicates}
	cfg.NextDeadLetter, n.queued = s.letters.next, s.deadLetters()
	cfg.TimeFor = s.broker.devices.timeFor()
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
	offsets := Range{From: u.First, To: u.Last + 1}
	s.broker.mu.Lock()
	isUnexplained := u.Doubt == DoubtUnknown && !s.broker.mayBeUnknown(offsets)
	s.broker.mu.Unlock()
	s.traceMu.Lock()
	defer s.traceMu.Unlock()
	if isUnexplained {
		s.unknown = append(s.unknown, offsets)
	}
	if s.mutants.silentResend {
		return
	}
	g.view.mu.Lock()
	defer g.view.mu.Unlock()
	for _, k := range g.view.batches {
		for o := max(k.first, u.First); o < min(k.next, u.Last+1); o++ {
			s.late[recordID{k.history, o}] = true
			if u.Doubt != DoubtResent { // which is about ordering, not duplicates
				s.reported[recordID{k.history, o}] = true
			}
		}
	}
}

// settleTime is the time that a gateway needs to react to an event.
const settleTime = time.Microsecond

// settle hands the gateways the responses that have reached them, and returns once they have reacted.
//
// A seed always produces the same outcome because goroutines receive their events one at a time, each at a
// different instant. They therefore never run concurrently, and neither do the timers that they set.
func (s *simulation) settle() {
	for {
		synctest.Sleep(settleTime)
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
	synctest.Sleep(d)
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

// TestModel runs drainers through random events and failures. CISTERN_DRAIN_SEEDS selects the random seeds: a
// count such as "1000", a range such as "1000-2000", or a single seed such as "=17". If CISTERN_DRAIN_TWICE
// is set, each seed runs twice and must behave identically.
func TestModel(t *testing.T) {
	from, to := modelSeeds(t)
	t.Run("time of arrival", func(t *testing.T) { runSeeds(t, from, to) })
	t.Run("device times", func(t *testing.T) { runSeeds(t, from, from+(to-from+2)/3, withRandomDevices) }) // these take longer
}

func runSeeds(t *testing.T, from, to int, options ...func(*simulation)) {
	var withReports, withDuplicates int
	for seed := from; seed < to; seed++ {
		s, err := model(t, seed, mutants{}, options...)
		if err != nil {
			t.Errorf("seed %d: %v\nto repeat it: CISTERN_DRAIN_SEEDS==%d DRAIN_LOG=1 go test -run '%s' ./bridge/drain", seed, err, seed, t.Name())
		}
		if os.Getenv("CISTERN_DRAIN_TWICE") != "" && !isRepeatable(t, seed, s.trace, options) {
			t.Errorf("seed %d: its runs differ", seed)
		}
		withReports += min(1, len(s.reported))
		withDuplicates += min(1, s.duplicates)
	}
	t.Logf("of %d seeds, %d have reported possible duplicates, and %d have duplicates", to-from, withReports, withDuplicates)
}

// These seeds have found a fault, or reach an exception that few do.
func TestRegressionSeeds(t *testing.T) {
	for name, seeds := range map[string][]int{
		// A broker that hides its log end lists an old range's last batch, which it has stored after those of a newer range. Then it
		// loses only that batch.
		"listed batch is lost after a newer range": {589476660},
		// With live_first, the live flow notices a loss while a newer range is being drained. The lost ranges must go first.
		"lost range precedes a running backfill": {1329, 3122, 4032},
		// A drained range is unknown, and is rewound. The next gateway finds it after all, and retention deletes it before that is
		// saved. A third one must not count it as a gap.
		"rewound range is found and deleted": {861569339},
		// A broker serves no producer IDs, and a lease points beyond the end of a short log. The drain must not find and lose that
		// range in an endless loop.
		"lease beyond a short log": {132687371},
		// An election truncates skipped records, and short leaders follow. The ledger must not list the new records as skipped.
		"truncated omission does not return": {132691014},
		// After a skip, the cursor moves back and then forward again. That must not lower the count of skipped records.
		"skip is counted after a rewind": {437914569},
		// See broker.markForgotten, simulation.markRolledBack and model_oracle_test.go.
		"rare exceptions": {461738925, 461729969, 461782467, 2023813, 2055292, 911581398, 685841465, 2441, 5996, 13588, 15799, 35122, 37682,
			700012220, 700014065, 700019887, 700025284, 437925613, 126833215},
	} {
		for _, seed := range seeds {
			if _, err := model(t, seed, mutants{}); err != nil {
				t.Errorf("%s, seed %d: %v", name, seed, err)
			}
		}
	}
}

func TestRegressionSeedsWithDeviceTimes(t *testing.T) {
	for name, seed := range map[string]int{
		"a dead letter in a merged range is counted once": 5793,
		"a filter's range is resent as unknown":           536,
		"a skipped record becomes a dead letter":          574,
	} {
		if _, err := model(t, seed, mutants{}, withRandomDevices); err != nil {
			t.Errorf("%s, seed %d: %v", name, seed, err)
		}
	}
}

// isRepeatable reports whether a seed produces the same trace again. On a busy host, about one run in 10,000 differs because
// a goroutine was preempted, which no seed controls. A cause in the code, such as the order of a map, shows again in ten more runs.
func isRepeatable(t *testing.T, seed int, first uint64, options []func(*simulation)) bool {
	trace := func() uint64 {
		s, _ := model(t, seed, mutants{}, options...)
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
func model(t *testing.T, seed int, m mutants, options ...func(*simulation)) (s *simulation, err error) {
	synctest.Test(t, func(t *testing.T) {
		cryptotest.SetGlobalRandom(t, uint64(seed)) // a standalone gateway's record IDs are random, and affect the size of a batch
		s = newSimulation(t, uint64(seed), m)
		for _, apply := range options {
			apply(s)
		}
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
