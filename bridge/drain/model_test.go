package drain

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/invariant"
)

// mutants has known errors for TestMutants. The model has to find each of them.
type mutants struct {
	unsyncedPutSync bool // PutSync is not durable
	noPositionCheck bool // the position is not read after a failure
	sameProducerID  bool // a new tenure keeps the producer id
	earlySplit      bool // a split does not wait for the log end offset
	noMending       bool // lost records are not restored from other replicas
	noLease         bool // old records are sent without a lease
	notSerial       bool // a sender for old records sends batches behind a rejected one
	trustsDuplicate bool // a batch counts as stored if the broker has its first record
}

// simulation is a site with its gateways, and a centre. Its steps are random events and failures.
type simulation struct {
	t         *testing.T
	rng       *rand.Rand
	mutants   mutants
	log       *siteLog
	broker    *broker
	siteState *siteState
	gateways  []*simGateway // running gateways: the last one drains; the others have not noticed yet that it took over
	image     image         // older image of the card, see stepImage
	seed      int64         // Tenure.Seed of the site's log
	number    uint64        // the random seed of the test

	order   Order
	plan    plan
	missing map[recordID]bool // records that may be missing at the centre
}

// plan selects the kinds of events for a random seed.
type plan struct {
	window    int
	linger    time.Duration
	retention bool // deletes records that are not drained
	poison    bool // the centre refuses some records
	elections bool // unclean elections
	orders    bool // the order changes at starts
	skips     bool
	copies    bool // flash loses records that other replicas have
	alone     bool // there is only one gateway
	images    bool // cards are restored from an older image
	losses    bool // the centre loses acknowledged records
	backlogs  bool // records are days old, and the centre forgets their producers
}

// image is an older state of a card.
type image struct {
	batches        []logBatch
	start, hw, end int64
	epoch          int32
	record         []byte
}

// siteState has the stored cursor of the site.
type siteState struct {
	mu      sync.Mutex
	durable []byte
	lazy    []byte
	failing int  // number of next synced writes that fail
	stored  bool // failed writes are stored all the same
	crash   crashPoint
	first   int64 // first offset of the drain
}

// crashPoint is a write at which a gateway crashes. Later writes of it have no effect.
type crashPoint struct {
	at     int  // number of the write; 0: none
	after  bool // the write is stored before the crash
	writes int  // number of writes until now
	hit    bool // the gateway has crashed
	over   bool // another gateway has taken over
}

// countWrite counts a write. dead reports whether the gateway has crashed, at this write or before. counts reports
// whether the write is stored. The caller holds s.mu.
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

// crashed reports whether the gateway has crashed. After a crash it returns true only once.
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
	fenced  bool // the site refuses its writes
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

var errWriteRefused = errors.New("the write was refused")

func (g *simGateway) PutSync(_ string, b []byte) error {
	if g.isFenced() {
		return errWriteRefused
	}
	s := g.w.siteState
	s.mu.Lock()
	defer s.mu.Unlock()
	dead, counts := s.countWrite()
	if !counts {
		return errWriteRefused
	}
	fails := s.failing > 0 || dead
	if s.failing > 0 {
		s.failing--
		if !s.stored {
			return errWriteRefused
		}
	}
	if r, err := decodeRecord(b); err == nil && s.durable == nil {
		s.first = append(append(r.Drained, r.Older...), r.Live)[0].From
	}
	s.lazy = nil
	if g.w.mutants.unsyncedPutSync {
		s.lazy = b
	} else {
		s.durable = b
	}
	if fails {
		return errWriteRefused
	}
	return nil
}

// Add implements Quarantine.
func (g *simGateway) Add(p Poison) error {
	g.w.broker.mu.Lock()
	defer g.w.broker.mu.Unlock()
	for rec := range records(p.Batch) {
		if g.w.broker.poison[rec] == "" {
			g.w.broker.violations = append(g.w.broker.violations, fmt.Sprintf("record %+v was quarantined, but the centre accepts it", rec))
		}
	}
	return nil
}

// start starts a gateway. At random, its high watermark is too low at first.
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

// startWithLimit starts a gateway with a limit for its high watermark; -1: none.
func (s *simulation) startWithLimit(limit int64) {
	s.log.mu.Lock()
	if s.plan.alone || s.rng.IntN(4) > 0 && !s.mutants.earlySplit { // otherwise the drain moves within a tenure
		s.log.epoch++
	}
	tenure := Tenure{Epoch: s.log.epoch, Alone: s.plan.alone}
	if !s.plan.alone {
		tenure.Seed = s.seed
	}
	s.log.mu.Unlock()
	if s.mutants.sameProducerID {
		tenure = Tenure{Epoch: EpochForeign}
	}
	n := &simGateway{w: s, sink: &modelSink{c: s.broker, window: s.plan.window, mutants: s.mutants}, view: s.log.view(limit), done: make(chan struct{})}
	n.view.hidesEnd = s.mutants.earlySplit
	cfg := Config{Sink: n.sink, State: n, Quarantine: n, Order: s.order, Logger: slog.New(slog.NewTextHandler(s, nil))}
	if !s.mutants.noMending {
		cfg.Repairer = n.view
	}
	cfg.Linger = s.plan.linger
	// Gateways cut their batches differently: some merge none, some a few, and some all that are waiting.
	n.sink.preferredBytes = []int{1, 100, 250, 600, 0}[s.rng.IntN(5)]
	n.drainer = New(cfg)
	if err := n.drainer.Add(n.view, tenure); err != nil {
		s.t.Fatalf("seed %d: starting a gateway: %v", s.number, err)
	}
	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	go func() { defer close(n.done); n.drainer.Run(ctx) }()
	s.gateways = append(s.gateways, n)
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

// current returns the gateway that drains, or nil.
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

// check checks that the centre has all records once, and those of each producer in order.
func (s *simulation) check() error {
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	if len(s.broker.violations) > 0 {
		return errors.New(s.broker.violations[0])
	}
	seen := map[recordID]int{}
	last := map[int64]int64{}
	for _, a := range s.broker.log {
		for _, r := range a.records {
			seen[r]++
			if before, ok := last[a.id]; ok && r.offset <= before {
				return fmt.Errorf("producer %d: got offset %d after %d", a.id, r.offset, before)
			}
			last[a.id] = r.offset
		}
	}
	twice, lost := []recordID{}, []recordID{}
	for r, n := range seen {
		if n > 1 {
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
	return s.checkStrict(seen)
}

// checkStrict checks more if there were no elections, images and losses: the order across flows, and the counts of missing
// records.
func (s *simulation) checkStrict(seen map[recordID]int) error {
	if s.plan.elections || s.plan.images || s.plan.losses {
		return nil
	}
	before := int64(-1)
	for _, a := range s.broker.log {
		for _, r := range a.records {
			if s.order == OrderStrict && !s.plan.orders && r.offset <= before {
				return fmt.Errorf("strict order: got offset %d after %d", r.offset, before)
			}
			before = r.offset
		}
	}
	r, err := decodeRecord(s.siteState.durable)
	if err != nil {
		return err
	}
	n := r.Counts
	// The drain begins at the log's start offset at the first write of the cursor.
	if missing := s.log.hw - s.siteState.first - int64(len(seen)); !s.plan.skips && missing != n.Gaps.Records+n.Quarantined.Records {
		return fmt.Errorf("%d records did not arrive, but the counts are %+v", missing, n)
	}
	return nil
}

func first(r []recordID) []recordID { return r[:min(len(r), 5)] }

// TestModel runs drainers with random events and failures. CISTERN_DRAIN_SEEDS is the number of random seeds, such as
// "1000", or a single one, such as "=17".
func TestModel(t *testing.T) {
	from, to := 0, 300
	if testing.Short() {
		to = 100
	}
	if env := os.Getenv("CISTERN_DRAIN_SEEDS"); env != "" {
		n, err := strconv.Atoi(strings.TrimPrefix(env, "="))
		if err != nil {
			t.Fatal(err)
		}
		if from, to = 0, n; strings.HasPrefix(env, "=") {
			from, to = n, n+1
		}
	}
	for from < to {
		seed, err := model(t, from, to, mutants{})
		if err != nil {
			t.Errorf("seed %d: %v\nto repeat it: CISTERN_DRAIN_SEEDS==%d DRAIN_LOG=1 go test -run 'TestModel$' ./bridge/drain", seed, err, seed)
		}
		from = seed + 1
	}
}

// TestMutants: the model finds known errors.
func TestMutants(t *testing.T) {
	defer invariant.Catch(func(invariant.Rule, string) {})() // the model has to find them at the centre
	for name, m := range map[string]mutants{
		"PutSync is not durable":                              {unsyncedPutSync: true},
		"position not read after a failure":                   {noPositionCheck: true},
		"a new tenure keeps the producer id":                  {sameProducerID: true},
		"a split does not wait for the end offset":            {earlySplit: true},
		"lost records are not restored":                       {noMending: true},
		"old records are sent without a lease":                {noLease: true},
		"old records follow a rejected batch":                 {notSerial: true},
		"a batch that overlaps a stored one counts as stored": {trustsDuplicate: true},
	} {
		t.Run(name, func(t *testing.T) {
			seed, err := model(t, 0, 2000, m)
			if err == nil {
				t.Fatal("no seed has found this error")
			}
			t.Logf("found by seed %d: %v", seed, err)
		})
	}
}

// model returns the first seed that fails.
func model(t *testing.T, from, to int, m mutants) (seed int, err error) {
	runtime.GC() // empties the pools of compressors, which can't be used in another bubble
	runtime.GC()
	synctest.Test(t, func(t *testing.T) {
		for seed = from; seed < to; seed++ {
			if err = newSimulation(t, uint64(seed), m).run(); err != nil {
				return
			}
		}
	})
	return seed, err
}

// drainRemaining ends all failures, and drains the remaining records.
func (s *simulation) drainRemaining() error {
	s.fail(0, 0, false)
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
	s.log.confirm()
	resumed := make(chan error, 1)
	go func() { resumed <- n.drainer.Pause(context.Background(), testPartition, false) }()
	for s.deliver() > 0 {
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
		if c, _ := n.drainer.Cursor(testPartition); c == n.view.HighWatermark() && len(n.drainer.Status().Partitions[0].Flows) == 1 {
			s.end(n, false)
			return nil
		}
		time.Sleep(time.Second)
	}
	return fmt.Errorf("not drained: %+v", n.drainer.Status().Partitions[0])
}

// deliver delivers all requests in flight and their answers. It returns the number of answers.
func (s *simulation) deliver() (moved int) {
	synctest.Wait()
	s.broker.mu.Lock()
	for _, sender := range s.busySenders() {
		for sender.deliverRequest() {
		}
		for sender.deliverAnswer() {
			moved++
		}
	}
	s.broker.mu.Unlock()
	synctest.Wait()
	return moved
}
