package fullstack

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/cross/sim/overlay"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

const tableName = "values"

// options are the conditions of a run. They are derived from the seed.
type options struct {
	gateways        int
	stream          metadata.StreamConfig
	diskBytes       int64           // size of each disk in bytes
	flushTimes      []time.Duration // the longest flush of each disk
	budgets         []string        // the daily_write_budget of each gateway, or nil if none has one
	isQuiet         bool            // the clients whose records never wait are rare, so the others wait longer
	delay           time.Duration   // maximum message delay
	hasCommands     bool
	standalone      bool // a single gateway without a [site] section
	hasStrictStream bool
	hasBacklog      bool // one gateway joins the site with a backlog
	faultTime       time.Duration
	intervals       map[string]time.Duration // mean time between faults of each kind; kinds that are not listed never occur

	drill          *drill // it precedes the faults; may be nil
	hitsRaftLeader bool   // the drill does
	isReference    bool   // see referenceOptions

	settleWithin time.Duration // time allowed from the end of the faults until all records are upstream
}

func randomOptions(seed uint64) options {
	r := rand.New(rand.NewPCG(seed, 0x5ea3))
	ms := func(low, high int) time.Duration { return time.Duration(low+r.IntN(high-low+1)) * time.Millisecond }
	c := metadata.DefaultStreamConfig(fmt.Sprint("seed-", seed)) // so that a failed assertion, which names the stream, reveals the seed
	c.Partitions, c.Replicas, c.MinInsync = 1+r.Int32N(2), 3, 2
	c.CommitWindow, c.RetentionTime = ms(0, 40), ms(1000, 20000)
	o := options{gateways: 3 + r.IntN(2), diskBytes: 64 << 20, delay: ms(1, 60), faultTime: ms(15000, 30000), intervals: map[string]time.Duration{}}
	o.settleWithin = 3 * time.Minute
	switch r.IntN(8) {
	case 0:
		c.MinInsync = 1
	case 1:
		c.Replicas, c.MinInsync = 2, 1+r.IntN(2)
	case 2:
		c.Acks = metadata.AcksLeader
	case 3: // a full gateway frees a previous replica based on the site's cursors, which can take five minutes to be written
		o.diskBytes, o.settleWithin = 1<<20, 11*time.Minute
	}
	for _, f := range faults {
		if r.IntN(3) == 0 || slices.Contains(forcedFaults(), f.name) {
			o.intervals[f.name] = ms(3000, 15000)
		}
	}
	o.hasCommands = o.diskBytes > 1<<20 && r.IntN(2) == 0 // a small disk would delete local messages that are still pending
	if o.hasCommands {
		// Each ledger waits two minutes for a dead gateway's claim to expire, and a gateway whose disk has
		// failed reclaims the ledger two minutes after it is repaired.
		o.settleWithin = 5 * time.Minute
	}
	if !o.hasCommands && r.IntN(4) > 0 { // the records are retained, most of them only in packed files
		o.diskBytes, c.RetentionTime = min(o.diskBytes, 2<<20), time.Hour
		if r.IntN(2) == 0 { // at most one disk fails per run
			o.intervals[bitRot] = ms(1000, 5000)
			delete(o.intervals, ignoredFsync)
			delete(o.intervals, newDisk)
		}
	}
	switch r.IntN(8) {
	case 0:
		o.gateways, c.Replicas, c.MinInsync = 1, 1, 1
	case 1:
		o.gateways, c.Replicas, c.MinInsync = 2, 2, 1
	case 2:
		o.gateways, c.Replicas, c.MinInsync = 5, 5, metadata.DefaultMinInsync(5)
	}
	o.hasStrictStream = o.gateways >= 3 && o.diskBytes > 2<<20 && r.IntN(2) == 0
	o.hasBacklog = r.IntN(3) == 0
	if o.standalone = o.gateways == 1 && r.IntN(3) > 0; o.standalone {
		o.hasBacklog = false
	}
	o.stream = c
	o.flushTimes = randomFlushTimes(r, o.gateways)
	o.addBudgets(seed)
	o.addDrill(seed)
	return o
}

func (o options) describe() string {
	c := o.stream
	return fmt.Sprintf("%s: %d gateways (standalone=%t), %d partitions, %d replicas, min_insync %d, acks %v, disks of %d MiB that flush within %v, budgets %v, delay %s, faults %v",
		c.Name, o.gateways, o.standalone, c.Partitions, c.Replicas, c.MinInsync, c.Acks, o.diskBytes>>20, o.flushTimes, o.budgets, o.delay, o.intervals)
}

// forcedFaults returns the names in CISTERN_SIM_FAULT.
func forcedFaults() []string {
	return strings.FieldsFunc(os.Getenv("CISTERN_SIM_FAULT"), func(r rune) bool { return r == ',' })
}

// site is the state of one run. The overlay switches goroutines only when one blocks or locks a mutex, so it needs no locks.
type site struct {
	options
	t        *testing.T
	tester   overlay.Process // everything but the gateways
	nic      *nic            // the tester's
	network  network
	gateways []*gateway
	quorum   quorum
	upstream *kafkaUpstream
	ledger   ledger
	traffic  traffic
	floor    floor
	meters   []*meter
	log      *slog.Logger
	logTimes time.Duration // the sum of its lines' times, since they show only milliseconds

	rng           *rand.Rand
	counts        map[string]int
	config        configVariant // for processes that start from now on
	fsyncLosses   []*fsyncLoss
	hadWrongClock bool // by hours or more
	isFormed      bool // all gateways have served clients
	elected       map[election]bool
}

// testerHost implements overlay.Host.
type testerHost struct{ *nic }

func (testerHost) ClockError() time.Duration { return 0 }
func (testerHost) Flush()                    {}
func (testerHost) Tap(...any)                {}

// simulate runs one seed. It leaves all goroutines behind.
func simulate(t *testing.T, seed uint64, o options) *site {
	s := &site{options: o, t: t, rng: rand.New(rand.NewPCG(seed, 0x51a7e)), counts: map[string]int{}, elected: map[election]bool{}}
	s.log = slog.New(slog.NewTextHandler(s, &slog.HandlerOptions{ReplaceAttr: withTrueTime}))
	s.network.bound = map[endpoint]*socket{}
	s.nic = &nic{site: s, ip: testerIP}
	s.tester = overlay.NewProcess(testerHost{s.nic})
	done := make(chan struct{})
	s.tester.Go(func() {
		defer close(done)
		s.run(seed)
	})
	select {
	case <-done:
	case <-time.After(maxRunTime):
		t.Errorf("the run has not ended after %s", maxRunTime)
	}
	if t.Failed() {
		t.Log(s.describe())
	}
	return s
}

// maxRunTime is in virtual time. The garbage collector is off, so an endless run would use up the host's memory.
const maxRunTime = 40 * time.Minute

func (s *site) run(seed uint64) {
	s.form()
	if s.isReference {
		s.runReferenceDrill()
		return
	}
	if s.drill != nil {
		s.runDrill()
	}
	clients, stopClients := context.WithCancel(context.Background())
	s.startClients(clients)
	if s.hasFloor() {
		s.startFloor(clients)
	}
	if s.budgets != nil {
		s.startMeters(clients)
		s.checkWaitEnds()
		s.startViewer(clients)
	}
	if s.hasCommands {
		s.startCommands(clients)
	}
	s.injectFaults(planFaults(seed, s.options))
	time.AfterFunc(5*time.Second, stopClients)
	s.checkLiveness()
	s.checkSummary()
	if s.hasCounted(bitRot) {
		s.gateways[0].crash(false) // its cache of blocks would hide the damage from checkReplicas
	}
	s.repair()
	for _, g := range s.gateways {
		g.flushTime = min(g.flushTime, healthyFlushTime) // a slow disk stays out of the ISR by design, but the last checks need all replicas
	}
	stopClients()
	if err := s.settle(); err != nil {
		s.t.Errorf("%s after the last repair: %v", s.settleWithin, err)
		return
	}
	s.checkGreen(greenWithin - settleTime)
	if s.hasFloor() {
		s.checkState()
	}
	s.await("an idle site", func() bool { return s.busyErr() == nil }) // replicas may be moving to a disk that no longer counts as slow
	s.checkReplicas()
	s.check()
	s.checkGreen(greenWithin) // reading all replicas may have found damage
	s.checkInformed()
	s.checkCommandsWork()
	s.checkCommands()
	s.checkRetired()
}

// form starts the upstream and the gateways, and waits until they serve clients.
func (s *site) form() {
	s.upstream = newUpstream(s)
	s.quorum.image = metadata.NewImage()
	s.config.standalone = s.standalone
	key, err := sitekey.Generate()
	if err := errors.Join(err, key.Save(keyFile)); err != nil {
		s.t.Fatal(err)
	}
	for n, flushTime := range s.flushTimes {
		g := newGateway(s, n)
		g.flushTime = flushTime
		if isLast := n == len(s.flushTimes)-1; isLast && s.drill != nil && s.drill.hasSmallDisk {
			g.diskBytes = 1 << 20
		}
		if s.budgets != nil {
			g.budget = s.budgets[n]
		}
		if s.intervals[wrongClock] > 0 || (s.hasCommands && n > 0) {
			s.setClockWrong(g, 0)
		}
		s.gateways = append(s.gateways, g)
	}
	afterStart := func() {}
	if s.hasBacklog {
		afterStart = s.joinWithBacklog()
	}
	s.repair()
	s.await("the streams", func() bool { return s.image().Streams[s.stream.Name] != nil })
	afterStart()
	for _, g := range s.gateways {
		s.await("gateway "+g.name, func() bool { return g.serving() != nil })
	}
	s.isFormed = true
	go s.watchTroubles()
	time.Sleep(3 * time.Second)
}

// await waits for something that must happen while there are no faults.
func (s *site) await(what string, isDone func() bool) {
	for start := time.Now(); !isDone(); time.Sleep(faultStep) {
		if time.Since(start) > s.settleWithin {
			s.t.Fatalf("still waiting for %s after %s without a fault", what, s.settleWithin)
		}
	}
}

// trueTime removes the error of the clock that t was read from.
func trueTime(t time.Time) time.Time { return overlay.Epoch.Add(t.Sub(overlay.Epoch)) }

func withTrueTime(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.TimeKey && a.Value.Kind() == slog.KindTime {
		return slog.String(a.Key, formatClock(time.Now()))
	}
	return a
}

// Write prints a line of the gateways' logs at once, so that a panic loses none.
func (s *site) Write(line []byte) (int, error) {
	s.logTimes += time.Since(overlay.Epoch)
	print(string(line)) // unlike os.Stderr, this does not involve the scheduler
	s.checkLogLine(line)
	return len(line), nil
}

func (s *site) count(event string) {
	s.counts[event]++
}

func (s *site) hasCounted(event string) bool {
	return s.counts[event] > 0
}

// pick returns a random number in [0, n).
func (s *site) pick(n int) int {
	return s.rng.IntN(n)
}

// upTo returns a random duration in (0, d].
func (s *site) upTo(d time.Duration) time.Duration {
	return 1 + time.Duration(s.rng.Int64N(int64(d)))
}

func (s *site) anyGateway() *gateway { return s.gateways[s.pick(len(s.gateways))] }

func (s *site) partitions() (all []metadata.PartitionID) {
	for n := range s.stream.Partitions {
		all = append(all, metadata.PartitionID{Stream: s.stream.Name, Partition: n})
	}
	return all
}
