package replica

import (
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica/mutanttest"
)

// The gateways in a manualSite.
const (
	A metadata.NodeID = iota + 1
	B
	C
)

var allGateways = []metadata.NodeID{A, B, C}

var testPartition = metadata.PartitionID{Stream: "s"}

// manualSite is a site with three gateways that each have a replica of one partition. It drives [Partition]
// step by step: tests call a method for every request, response and sync.
type manualSite struct {
	t            *testing.T
	without      mutanttest.Rules // rules that are disabled
	now          time.Duration
	state        metadata.PartitionState
	incarnations map[metadata.NodeID]uint64
	minInsync    int
	recovering   bool // gateways start in recovery; see Partition.recovering
	gateways     map[metadata.NodeID]*manualGateway
}

type manualGateway struct {
	*Partition
	log             *memLog
	storedHW        int64                    // the high watermark on disk
	requestedISR    *metadata.AlterPartition // the last ISR change sent to the controller
	requestedLeader *metadata.Elect          // the last election request sent to the controller
	appended        int32                    // number of records
}

func newManualSite(t *testing.T) *manualSite { return newMutantSite(t, 0) }

func newMutantSite(t *testing.T, without mutanttest.Rules) *manualSite {
	site := &manualSite{t: t, without: without, minInsync: 2, gateways: map[metadata.NodeID]*manualGateway{}, incarnations: map[metadata.NodeID]uint64{}}
	site.state = metadata.PartitionState{Replicas: allGateways, Leader: metadata.NoNode}
	for _, n := range allGateways {
		site.gateways[n] = &manualGateway{log: newMemLog()}
		site.start(n)
	}
	return site
}

// start starts a new process from the log and high watermark on disk.
func (site *manualSite) start(n metadata.NodeID) {
	g := site.gateways[n]
	site.incarnations[n]++
	options := Options{Self: n}
	mutanttest.Disable(&options, site.without)
	g.Partition = NewPartition(testPartition, g.log, g.storedHW, options)
	g.Registered(site.incarnations[n])
	g.recovering = site.recovering
	g.requestedISR = nil
}

// cutPower discards unsynced records and starts a new process.
func (site *manualSite) cutPower(n metadata.NodeID) {
	g := site.gateways[n]
	g.log.truncate(g.log.synced)
	site.start(n)
}

// elect sets the leader and the ISR, and notifies the given gateways.
func (site *manualSite) elect(leader metadata.NodeID, isr []metadata.NodeID, notified ...metadata.NodeID) {
	if leader != site.state.Leader {
		site.state.LeaderEpoch++
	}
	site.state.PartitionEpoch++
	site.state.Leader, site.state.ISR = leader, isr
	site.notify(notified...)
}

// notify sends the partition's state to the given gateways.
func (site *manualSite) notify(nodes ...metadata.NodeID) {
	for _, n := range nodes {
		site.handleEffects(n, site.gateways[n].ApplyImage(site.now, &site.state, func(m metadata.NodeID) uint64 { return site.incarnations[m] }, site.minInsync))
	}
}

func (site *manualSite) handleEffects(n metadata.NodeID, fx Effects) {
	if fx.Alter != nil {
		site.gateways[n].requestedISR = fx.Alter
	}
	if fx.Elect != nil {
		site.gateways[n].requestedLeader = fx.Elect
	}
	if fx.Broken != "" {
		site.t.Fatalf("gateway %d: %s", n, fx.Broken)
	}
}

// append appends one record on leader n without syncing it.
func (site *manualSite) append(n metadata.NodeID) {
	site.t.Helper()
	if err := site.tryAppend(n, metadata.AcksAll, noProducer); err != nil {
		site.t.Fatal(err)
	}
}

// write appends records on leader n and syncs them.
func (site *manualSite) write(n metadata.NodeID, records int) {
	site.t.Helper()
	for range records {
		site.append(n)
	}
	site.sync(n)
}

// replicate writes records on a leader and has the followers fetch them.
func (site *manualSite) replicate(records int, leader metadata.NodeID, followers ...metadata.NodeID) {
	site.t.Helper()
	site.write(leader, records)
	site.follow(leader, followers...)
}

func (site *manualSite) tryAppend(n metadata.NodeID, acks metadata.Acks, p batch.Producer) error {
	g := site.gateways[n]
	g.appended++
	b := oneRecord(int64(n)<<32|int64(g.appended), p)
	h, _ := batch.ParseHeader(b)
	epoch, err := g.Admit(&h, g.log.UnsyncedOffset(), acks)
	if err == nil {
		g.log.appendBatch(b, epoch)
	}
	return err
}

func oneRecord(value int64, p batch.Producer) []byte {
	b := batch.NewBuilder(metadata.CodecNone)
	b.Append(&batch.Record{Timestamp: value, Value: []byte{byte(value)}})
	out, err := b.AppendTo(nil, p)
	if err != nil {
		panic(err)
	}
	return out
}

func (site *manualSite) sync(n metadata.NodeID) {
	site.gateways[n].log.sync()
	site.handleEffects(n, site.gateways[n].Synced(site.now))
}

// request returns follower n's next Fetch request.
func (site *manualSite) request(n metadata.NodeID) FetchPartition {
	site.t.Helper()
	_, r, ok := site.gateways[n].NextFetch()
	if !ok {
		site.t.Fatalf("gateway %d has no Fetch request: its role is %s", n, site.gateways[n].Role())
	}
	return r
}

// respond returns the leader's response to follower n.
func (site *manualSite) respond(leader, n metadata.NodeID, r FetchPartition) FetchedPartition {
	g := site.gateways[leader]
	a, read, fx := g.Fetch(site.now, n, site.incarnations[n], &r)
	site.handleEffects(leader, fx)
	if read {
		a.Records = g.log.read(r.Offset)
	}
	return a
}

// handleResponse has follower n handle the response to request r, and applies the resulting step.
func (site *manualSite) handleResponse(n metadata.NodeID, r FetchPartition, a FetchedPartition) FollowerStep {
	g := site.gateways[n]
	s := g.Fetched(site.now, r, &a)
	site.handleEffects(n, s.Effects)
	site.applyStep(n, &s)
	return s
}

// applyStep applies a step to the log and syncs it.
func (site *manualSite) applyStep(n metadata.NodeID, s *FollowerStep) {
	g := site.gateways[n]
	switch {
	case s.Truncate || s.Reset:
		if g.AdmitTruncation(s) != nil {
			return
		}
		if s.Truncate {
			g.log.truncate(s.Offset)
			site.handleEffects(n, g.TruncationSynced(s.Offset))
		} else {
			g.log.reset(s.Offset)
			site.handleEffects(n, g.ResetSynced(s.Offset))
		}
	case s.Records != nil:
		site.appendFetched(n, s)
		site.sync(n)
	}
}

// appendFetched appends a step's fetched records without syncing them.
func (site *manualSite) appendFetched(n metadata.NodeID, s *FollowerStep) {
	g := site.gateways[n]
	for rest := s.Records; len(rest) > 0; {
		_, one, more, err := batch.Cut(rest)
		if err != nil {
			site.t.Fatal(err)
		}
		h, _ := batch.ParseHeader(one)
		epoch, err := g.AdmitFetched(&h, g.log.UnsyncedOffset(), s.LeaderEpoch)
		if err != nil {
			return
		}
		g.log.appendBatch(one, epoch)
		rest = more
	}
}

// fetch sends one Fetch request and handles the response.
func (site *manualSite) fetch(leader, n metadata.NodeID) FollowerStep {
	site.t.Helper()
	r := site.request(n)
	return site.handleResponse(n, r, site.respond(leader, n, r))
}

// follow has the followers fetch until they have the leader's log and high watermark.
func (site *manualSite) follow(leader metadata.NodeID, nodes ...metadata.NodeID) {
	site.t.Helper()
	for range 2 { // the second pass delivers the high watermark
		for _, n := range nodes {
			for range 20 {
				if s := site.fetch(leader, n); !s.Truncate && !s.Reset && s.Records == nil {
					break
				}
			}
		}
	}
}

// grant accepts the ISR change that leader n requested and returns the controller's response.
func (site *manualSite) grant(n metadata.NodeID) metadata.Result {
	site.t.Helper()
	g := site.gateways[n]
	if g.requestedISR == nil {
		site.handleEffects(n, g.Tick(site.now))
	}
	if g.requestedISR == nil {
		site.t.Fatalf("gateway %d has not requested an ISR change", n)
	}
	site.state.ISR = slices.Clone(g.requestedISR.ISR)
	site.state.PartitionEpoch++
	c := site.state.Clone()
	return metadata.Result{Partition: &c}
}

func (site *manualSite) wantEqualLogs(nodes ...metadata.NodeID) {
	site.t.Helper()
	if !site.hasEqualLogs(nodes...) {
		for _, n := range nodes {
			site.t.Errorf("gateway %d: %s", n, site.gateways[n].log)
		}
		site.t.Fatal("logs differ")
	}
}

func (site *manualSite) hasEqualLogs(nodes ...metadata.NodeID) bool {
	first := site.gateways[nodes[0]].log
	for _, n := range nodes[1:] {
		if !slices.EqualFunc(first.bytes, site.gateways[n].log.bytes, func(a, b []byte) bool { return slices.Equal(a, b) }) {
			return false
		}
	}
	return true
}

func (site *manualSite) storeHighWatermark(n metadata.NodeID) {
	site.gateways[n].storedHW = site.gateways[n].HighWatermark()
}

// testRule runs a scenario twice. With all rules enabled it must return "". With the given rule disabled it
// must return a description of the fault that the rule prevents. The second run is part of TestMutants in cross/sim.
func testRule(t *testing.T, rule mutanttest.Rules, scenario func(site *manualSite) (fault string)) {
	t.Helper()
	if fault := scenario(newManualSite(t)); fault != "" {
		t.Fatalf("with all rules: %s", fault)
	}
	if !mutanttest.IsActive() {
		return
	}
	fault := scenario(newMutantSite(t, rule|mutanttest.WithoutAssertions))
	if fault == "" {
		t.Fatalf("without rule %b the scenario finds no fault", rule)
	}
	t.Logf("without the rule: %s", fault)
}
