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

	"cistern/bridge/drain/shape"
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
	rebatch   int  // bytes; 0: no shaper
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

func (n *simGateway) Get(string) []byte {
	s := n.w.siteState
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lazy != nil {
		return s.lazy
	}
	return s.durable
}

func (n *simGateway) isFenced() bool { n.mu.Lock(); defer n.mu.Unlock(); return n.fenced }
func (n *simGateway) fence()         { n.mu.Lock(); defer n.mu.Unlock(); n.fenced = true }

func (n *simGateway) Put(_ string, b []byte) {
	if s := n.w.siteState; !n.isFenced() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if _, counts := s.countWrite(); counts {
			s.lazy = b
		}
	}
}

var errWriteRefused = errors.New("the write was refused")

func (n *simGateway) PutSync(_ string, b []byte) error {
	if n.isFenced() {
		return errWriteRefused
	}
	s := n.w.siteState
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
	if n.w.mutants.unsyncedPutSync {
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
func (n *simGateway) Add(p Poison) error {
	n.w.broker.mu.Lock()
	defer n.w.broker.mu.Unlock()
	for rec := range records(p.Batch) {
		if n.w.broker.poison[rec] == "" {
			n.w.broker.violations = append(n.w.broker.violations, fmt.Sprintf("record %+v was quarantined, but the centre accepts it", rec))
		}
	}
	return nil
}

// start starts a gateway. At random, its high watermark is too low at first.
func (w *simulation) start() {
	w.log.mu.Lock()
	limit := int64(-1)
	if w.rng.IntN(2) == 0 && w.log.hw > w.log.start {
		limit = w.log.start
		if n := len(w.log.batches); n > 0 {
			limit = min(w.log.hw, w.log.batches[w.rng.IntN(n)].first)
		}
	}
	w.log.mu.Unlock()
	w.startWithLimit(limit)
}

// startWithLimit starts a gateway with a limit for its high watermark; -1: none.
func (w *simulation) startWithLimit(limit int64) {
	w.log.mu.Lock()
	if w.plan.alone || w.rng.IntN(4) > 0 && !w.mutants.earlySplit { // otherwise the drain moves within a tenure
		w.log.epoch++
	}
	tenure := Tenure{Epoch: w.log.epoch, Alone: w.plan.alone}
	if !w.plan.alone {
		tenure.Seed = w.seed
	}
	w.log.mu.Unlock()
	if w.mutants.sameProducerID {
		tenure = Tenure{Epoch: EpochForeign}
	}
	n := &simGateway{w: w, sink: &modelSink{c: w.broker, window: w.plan.window, mutants: w.mutants}, view: w.log.view(limit), done: make(chan struct{})}
	n.view.hidesEnd = w.mutants.earlySplit
	cfg := Config{Sink: n.sink, State: n, Quarantine: n, Order: w.order, Logger: slog.New(slog.NewTextHandler(w, nil))}
	if !w.mutants.noMending {
		cfg.Repairer = n.view
	}
	if w.plan.rebatch > 0 {
		cfg.Shaper = shape.New(shape.Config{Rebatch: &shape.Rebatch{Bytes: w.plan.rebatch, Level: 1}})
	}
	n.drainer = New(cfg)
	if err := n.drainer.Add(n.view, tenure); err != nil {
		w.t.Fatalf("seed %d: starting a gateway: %v", w.number, err)
	}
	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	go func() { defer close(n.done); n.drainer.Run(ctx) }()
	w.gateways = append(w.gateways, n)
}

// end stops a gateway. If dead is set, it crashes.
func (w *simulation) end(n *simGateway, dead bool) {
	w.gateways = slices.DeleteFunc(w.gateways, func(o *simGateway) bool { return o == n })
	if dead {
		n.fence()
		w.broker.mu.Lock()
		n.sink.dead = true // its requests may still arrive
		w.broker.mu.Unlock()
	}
	n.stop()
	<-n.done
}

// modelLog enables a log of all steps.
var modelLog = os.Getenv("DRAIN_LOG") != ""

// Write writes the drainers' logs to stderr if modelLog is set.
func (w *simulation) Write(b []byte) (int, error) {
	if modelLog {
		os.Stderr.Write(b)
	}
	return len(b), nil
}

var _ io.Writer = (*simulation)(nil)

// current returns the gateway that drains, or nil.
func (w *simulation) current() *simGateway {
	if len(w.gateways) == 0 || w.gateways[len(w.gateways)-1].isFenced() {
		return nil
	}
	return w.gateways[len(w.gateways)-1]
}

// busySenders returns the senders with requests in flight.
func (w *simulation) busySenders() (busy []*modelSender) {
	w.broker.removeIdleSenders()
	for _, s := range w.broker.senders {
		if len(s.queue) > 0 {
			busy = append(busy, s)
		}
	}
	return busy
}

// check checks that the centre has all records once, and those of each producer in order.
func (w *simulation) check() error {
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	if len(w.broker.violations) > 0 {
		return errors.New(w.broker.violations[0])
	}
	seen := map[recordID]int{}
	last := map[int64]int64{}
	for _, a := range w.broker.log {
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
	for _, k := range w.log.batches {
		for o := k.first; o < k.next; o++ {
			if r := (recordID{k.history, o}); seen[r] == 0 && !w.missing[r] && (!k.lost || k.onReplica) {
				lost = append(lost, r)
			}
		}
	}
	if len(twice)+len(lost) > 0 {
		return fmt.Errorf("%d records lost %v, %d twice %v", len(lost), first(lost), len(twice), first(twice))
	}
	return w.checkStrict(seen)
}

// checkStrict checks more if there were no elections, images and losses: the order across flows, and the counts of missing
// records.
func (w *simulation) checkStrict(seen map[recordID]int) error {
	if w.plan.elections || w.plan.images || w.plan.losses {
		return nil
	}
	before := int64(-1)
	for _, a := range w.broker.log {
		for _, r := range a.records {
			if w.order == OrderStrict && !w.plan.orders && r.offset <= before {
				return fmt.Errorf("strict order: got offset %d after %d", r.offset, before)
			}
			before = r.offset
		}
	}
	r, err := decodeRecord(w.siteState.durable)
	if err != nil {
		return err
	}
	n := r.Counts
	// The drain begins at the log's start offset at the first write of the cursor.
	if missing := w.log.hw - w.siteState.first - int64(len(seen)); !w.plan.skips && missing != n.Gaps.Records+n.Quarantined.Records {
		return fmt.Errorf("%d records did not arrive, but the counts are %+v", missing, n)
	}
	return nil
}

func first(r []recordID) []recordID { return r[:min(len(r), 5)] }

// TestModel runs drainers with random events and failures. CISTERN_DRAIN_SEEDS is the number of random seeds, such as
// "1000", or a single one, such as "=17".
func TestModel(t *testing.T) {
	from, to := 0, 300
	if env := os.Getenv("CISTERN_DRAIN_SEEDS"); env != "" {
		n, err := strconv.Atoi(strings.TrimPrefix(env, "="))
		if err != nil {
			t.Fatal(err)
		}
		if from, to = 0, n; strings.HasPrefix(env, "=") {
			from, to = n, n+1
		}
	}
	if seed, err := model(t, from, to, mutants{}); err != nil {
		t.Fatalf("seed %d: %v\nto repeat it: CISTERN_DRAIN_SEEDS==%d DRAIN_LOG=1 go test -run 'TestModel$' ./bridge/drain", seed, err, seed)
	}
}

// TestMutants: the model finds known errors.
func TestMutants(t *testing.T) {
	defer invariant.Catch(func(invariant.Rule, string) {})() // the model has to find them at the centre
	for name, m := range map[string]mutants{
		"PutSync is not durable":                   {unsyncedPutSync: true},
		"position not read after a failure":        {noPositionCheck: true},
		"a new tenure keeps the producer id":       {sameProducerID: true},
		"a split does not wait for the end offset": {earlySplit: true},
		"lost records are not restored":            {noMending: true},
		"old records are sent without a lease":     {noLease: true},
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
func (w *simulation) drainRemaining() error {
	w.fail(0, 0, false)
	for _, n := range slices.Clone(w.gateways) {
		if n.isFenced() {
			w.end(n, true)
		}
	}
	if w.current() == nil {
		w.start()
	}
	n := w.current()
	n.view.limit(-1)
	w.log.confirm()
	resumed := make(chan error, 1)
	go func() { resumed <- n.drainer.Pause(context.Background(), testPartition, false) }()
	for w.deliver() > 0 {
	}
	if err := <-resumed; err != nil {
		return err
	}
	for range 4000 {
		for range 20 {
			if w.deliver() == 0 {
				break
			}
		}
		if c, _ := n.drainer.Cursor(testPartition); c == n.view.HighWatermark() && len(n.drainer.Status().Partitions[0].Flows) == 1 {
			w.end(n, false)
			return nil
		}
		time.Sleep(time.Second)
	}
	return fmt.Errorf("not drained: %+v", n.drainer.Status().Partitions[0])
}

// deliver delivers all requests in flight and their answers. It returns the number of answers.
func (w *simulation) deliver() (moved int) {
	synctest.Wait()
	w.broker.mu.Lock()
	for _, s := range w.busySenders() {
		for s.deliverRequest() {
		}
		for s.deliverAnswer() {
			moved++
		}
	}
	w.broker.mu.Unlock()
	synctest.Wait()
	return moved
}
