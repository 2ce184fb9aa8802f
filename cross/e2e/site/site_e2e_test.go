//go:build e2e

package site

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// stream is the stream of all messages.
const stream = metadata.DefaultStream

var programs rig.Binaries

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) (err error) {
		programs, err = rig.BuildBinaries(ctx, dir)
		return err
	}, nil)
}

var long = os.Getenv("CISTERN_SITE_LONG") != ""

// normalOrLong returns the second number if CISTERN_SITE_LONG is set.
func normalOrLong(normal, ifLong int) int {
	if long {
		return ifLong
	}
	return normal
}

// interval between two messages of a device.
const interval = 20 * time.Millisecond

// trickle is the interval for tests that mostly wait for timers. With twelve devices, three gateways then need a fifth
// of a core instead of three quarters.
const trickle = 200 * time.Millisecond

// startSite starts a site of n gateways for one test.
func startSite(t testing.TB, n int, toml string) *Site {
	t.Helper()
	return startSiteWith(t, n, &Site{toml: toml})
}

// startSiteWith starts a site with the options in s.
func startSiteWith(t testing.TB, n int, s *Site) *Site {
	t.Helper()
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	closeAtEnd(t, s)
	rigtest.MustSetUp(t, s.start(t.Context(), programs, n))
	return s
}

// closeAtEnd closes the site at the end of the test. If the test failed, it logs the
// gateways' output.
func closeAtEnd(t testing.TB, s *Site) {
	t.Cleanup(func() {
		checkCrashes(t, s)
		for _, g := range s.Gateways {
			if g.Process() != nil && (t.Failed() || t.Skipped() || os.Getenv("CISTERN_SITE_LOGS") != "") {
				t.Logf("output of %s:\n%s", g.Gateway.Name, g.Process().Output())
			}
		}
		s.Close()
	})
}

// checkCrashes fails the test if a gateway's process exited unexpectedly.
func checkCrashes(t testing.TB, s *Site) {
	t.Helper()
	for _, g := range s.Gateways {
		g.checkCrash()
		for _, output := range g.crashes {
			t.Errorf("%s exited unexpectedly; its output:\n%s", g.Gateway.Name, output)
		}
		g.crashes = nil
	}
}

var must = rigtest.Must

// poll is await.True for a condition that requests a status. It polls less often, which saves CPU time.
func poll(t testing.TB, condition func() bool, event string, args ...any) {
	t.Helper()
	if rig.Poll(await.Context(t), condition) != nil {
		t.Fatalf("after %s still waiting for %s", await.Limit, fmt.Sprintf(event, args...))
	}
}

// awaitState waits until wanted returns true for a gateway's status. state describes it in the failure message.
func awaitState(t *testing.T, g *Gateway, state string, wanted func(d *api.Document) bool) {
	t.Helper()
	var last api.Document
	if rig.Poll(await.Context(t), func() bool {
		d, err := g.quickStatus(t.Context())
		if err == nil {
			last = *d
		}
		return err == nil && wanted(d)
	}) != nil {
		t.Fatalf("%s: want %s; health %+v, site %+v", g.Gateway.Name, state, last.Health, last.Site)
	}
}

// awaitAcked waits until n more messages are acknowledged.
func awaitAcked(t testing.TB, s *Site, n int64) {
	t.Helper()
	must(t, s.Ledger.AwaitAcked(await.Context(t), n))
}

// awaitEachAcked waits until every device has received acknowledgments for new messages on all its topics.
func (f *Fleet) awaitEachAcked(t testing.TB) {
	t.Helper()
	before := f.Acks()
	for i, d := range f.Devices {
		await.True(t, func() bool { return d.Acks() >= before[i]+maxInFlight+topicsPerDevice }, "acknowledgments for %s", d.ClientID)
	}
}

// finishAndCheck clears all faults, waits until all records are drained, stops the site, and checks the
// records on disk and upstream.
func finishAndCheck(t testing.TB, s *Site, fleets ...*Fleet) *Findings {
	t.Helper()
	endFaults(t, s)
	for _, f := range fleets {
		must(t, f.Stop())
	}
	insync := awaitIdle(t, s)
	awaitGreen(t, s)
	var journals []*Journal
	for _, g := range s.Gateways {
		if !g.Running() {
			continue
		}
		if err := g.Terminate(); err != nil {
			t.Error(err)
		}
		j, err := ReadJournal(g.Gateway.Name, g.Data)
		must(t, err)
		journals = append(journals, j)
	}
	f, err := Examine(journals, insync, s.Ledger)
	must(t, err)
	arrived := readUpstream(t, s)
	must(t, f.AddUpstream(arrived, s.Ledger))
	n := s.Ledger.Tally()
	t.Logf("%d messages acknowledged, %d not; %d records in each replica, %d upstream; %d truncations, %d overtaken",
		n.Acked, n.Abandoned, f.Records, len(arrived), f.Truncated, f.Overtaken)
	expectNoProblems(t, f)
	return f
}

func readUpstream(t testing.TB, s *Site) (arrived []Record) {
	t.Helper()
	for _, r := range upstreamRecords(t, s, stream) {
		arrived = append(arrived, Record{r.Key, r.Value})
	}
	return arrived
}

// examineUpstream compares the upstream's records with the ledger.
func examineUpstream(t testing.TB, s *Site) *Findings {
	t.Helper()
	f := new(Findings)
	must(t, f.AddUpstream(readUpstream(t, s), s.Ledger))
	return f
}

func expectNoProblems(t testing.TB, f *Findings) {
	t.Helper()
	for _, p := range f.Problems() {
		t.Error(p)
	}
}

// checkUpstream is finishAndCheck without the journal checks, for a standalone gateway or a stream not
// defined by Stream. It waits until all records are drained and compares the upstream with the ledger.
func checkUpstream(t *testing.T, s *Site, f *Fleet) {
	t.Helper()
	must(t, f.Stop())
	s.Uplink.Restore(s.Upstream.Address())
	must(t, s.Gateways[0].AwaitDrained(await.Context(t), nil))
	r, err := s.Upstream.Compare(await.Context(t), s.Ledger, stream)
	if err != nil || !r.OK() {
		t.Errorf("got %+v, %v; want each acknowledged record upstream exactly once and in order", r, err)
	}
	awaitGreen(t, s)
}

// awaitGreen waits until no running gateway has a warning, except for the faults that the test leaves in place.
func awaitGreen(t testing.TB, s *Site) {
	t.Helper()
	began := time.Now()
	for _, g := range s.Gateways {
		if g.Running() {
			must(t, g.AwaitGreen(await.Context(t), s.lasting...))
		}
	}
	t.Logf("green after %s", time.Since(began).Round(100*time.Millisecond))
}

// awaitDrained waits until all of the site's records are upstream.
func awaitDrained(t testing.TB, s *Site) {
	t.Helper()
	awaitView(t, s, (*rig.View).Drained)
}

func awaitView(t testing.TB, s *Site, wanted func(*rig.View) bool) *rig.View {
	t.Helper()
	v, err := s.AwaitView(await.Context(t), 100*time.Millisecond, wanted, nil)
	must(t, err)
	return v
}

// awaitIdle waits until all records are replicated and drained, and returns the in-sync
// replicas of each partition. It checks twice: a batch that was forwarded between two
// status requests of the first check is found by the second.
func awaitIdle(t testing.TB, s *Site) (insync map[metadata.PartitionID][]string) {
	t.Helper()
	for range 2 {
		awaitDrained(t, s)
		insync = awaitReplicated(t, s)
	}
	return insync
}

// endFaults clears all faults and waits until all replicas are in sync.
func endFaults(t testing.TB, s *Site) {
	t.Helper()
	checkCrashes(t, s)
	must(t, s.Net.EndCuts())
	for _, g := range s.Gateways {
		must(t, g.Plug())
		switch {
		case g.unreachable:
			must(t, g.Resume())
		case !g.Running():
			must(t, g.Start(t.Context()))
		}
	}
	s.Uplink.Restore(s.Upstream.Address())
	repaired := time.Now()
	must(t, s.AwaitInSync(t.Context()))
	t.Logf("all in sync %s after the last repair", time.Since(repaired).Round(time.Millisecond))
}

// awaitReplicated waits until all replicas are in sync and have the same log end offset. It
// returns the in-sync replicas of each partition.
func awaitReplicated(t testing.TB, s *Site) map[metadata.PartitionID][]string {
	t.Helper()
	last := "a running gateway did not respond"
	var r replicaState
	if !await.Until(func() bool {
		r = replicaState{}
		if !r.load(t.Context(), s) {
			return false
		}
		last = fmt.Sprintf("log end offsets %v, in sync %v, partitions with replicas that are not in sync %v", r.ends, r.insync, r.incomplete)
		return r.isReplicated()
	}) {
		t.Fatalf("the replicas do not become equal: %s", last)
	}
	return r.insync
}

// replicaState is the state of all partitions, from the status of all running gateways.
type replicaState struct {
	ends       map[int32][]int64 // log end offsets of the in-sync replicas
	insync     map[metadata.PartitionID][]string
	incomplete []int32 // partitions that any gateway reports as having an out-of-sync replica
}

// load returns false if a gateway does not respond.
func (r *replicaState) load(ctx context.Context, s *Site) bool {
	r.ends, r.insync = map[int32][]int64{}, map[metadata.PartitionID][]string{}
	for _, g := range s.Gateways {
		if !g.Running() {
			continue
		}
		d, err := g.quickStatus(ctx)
		if err != nil {
			return false
		}
		for _, p := range Partitions(d) {
			if p.Role == api.RoleLeader {
				r.insync[metadata.PartitionID{Stream: metadata.DefaultStream, Partition: p.Partition}] = p.ISR
			}
			if slices.Contains(p.ISR, g.Gateway.Name) {
				r.ends[p.Partition] = append(r.ends[p.Partition], p.EndOffset)
			}
			if len(p.ISR) != len(p.Replicas) {
				r.incomplete = append(r.incomplete, p.Partition)
			}
		}
	}
	return true
}

func (r *replicaState) isReplicated() bool {
	for _, ends := range r.ends {
		if slices.Min(ends) != slices.Max(ends) {
			return false
		}
	}
	return len(r.insync) == partitions && len(r.incomplete) == 0
}

// elections returns the number of elections since the site was formed.
func elections(t *testing.T, s *Site) int64 {
	t.Helper()
	n, err := s.Elections(await.Context(t))
	must(t, err)
	return n
}

// dropped returns the number of frames that were dropped by cuts.
func dropped(t *testing.T, s *Site) int64 {
	t.Helper()
	n, err := s.Net.Dropped()
	must(t, err)
	return n
}

// newRand returns the same random numbers in each run.
func newRand(n uint64) *rand.Rand { return rand.New(rand.NewPCG(20261122, n)) }

// allPartitions returns the partitions from the status of a running gateway.
func allPartitions(t testing.TB, s *Site) []api.Partition {
	t.Helper()
	var all []api.Partition
	await.True(t, func() bool {
		d, err := s.AnyStatus(t.Context())
		if err == nil {
			all = Partitions(d)
		}
		return len(all) == partitions
	}, "a status with all partitions")
	return all
}

// epochs returns the leader epoch of each partition.
func epochs(t testing.TB, s *Site) map[int32]int32 {
	t.Helper()
	all := map[int32]int32{}
	for _, p := range allPartitions(t, s) {
		all[p.Partition] = p.LeaderEpoch
	}
	return all
}

// leader waits for a leader and returns the gateway that leads the most partitions.
func leader(t testing.TB, s *Site) (g *Gateway) {
	t.Helper()
	await.True(t, func() bool {
		var err error
		g, err = s.Leader(t.Context())
		return err == nil
	}, "a leader")
	return g
}

// ledBy returns the leader epochs of the partitions that a gateway leads.
func ledBy(t testing.TB, s *Site, g *Gateway) map[int32]int32 {
	t.Helper()
	led := map[int32]int32{}
	for _, p := range allPartitions(t, s) {
		if p.Leader == g.Gateway.Name {
			led[p.Partition] = p.LeaderEpoch
		}
	}
	return led
}

// awaitEpochs waits until every partition in was has a newer leader epoch.
func awaitEpochs(t testing.TB, s *Site, was map[int32]int32) {
	t.Helper()
	poll(t, func() bool {
		now := epochs(t, s)
		for p, epoch := range was {
			if now[p] <= epoch {
				return false
			}
		}
		return true
	}, "leader epochs newer than %v", was)
}

// killAll kills gateways at the same time.
func killAll(gateways ...*Gateway) {
	done := make(chan struct{})
	for _, g := range gateways {
		go func() { g.Kill(); done <- struct{}{} }()
	}
	for range gateways {
		<-done
	}
}

func startAll(t testing.TB, s *Site, gateways ...*Gateway) {
	t.Helper()
	done := make(chan error)
	for _, g := range gateways {
		go func() { done <- g.Start(t.Context()) }()
	}
	for range gateways {
		must(t, <-done)
	}
}

// awaitPartitions waits until wanted returns true for all partitions in the status of a
// running gateway.
func awaitPartitions(t *testing.T, s *Site, wanted func(p *api.Partition) bool) (d *api.Document) {
	t.Helper()
	poll(t, func() bool {
		var err error
		d, err = s.AnyStatus(t.Context())
		return err == nil && len(Partitions(d)) > 0 &&
			!slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return !wanted(&p) })
	}, "all partitions in the expected state")
	return d
}

func (s *Site) byName(name string) *Gateway {
	for _, g := range s.Gateways {
		if g.Gateway.Name == name {
			return g
		}
	}
	return nil
}
