//go:build e2e

package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/host/process"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore/batch"
)

// moveTest holds an upstream, a site key, and the number of records that gateways have acknowledged.
type moveTest struct {
	t         *testing.T
	keyFile   string
	port      int            // of the upstream
	upstream  *kfake.Cluster // nil before startUpstream
	published int
}

func newMoveTest(t *testing.T) *moveTest {
	return &moveTest{t: t, keyFile: newSiteKey(t), port: porttest.Number(t)}
}

// movingGateway is a data directory whose gateway is started several times: standalone, in different sites,
// and under different names.
type movingGateway struct {
	*moveTest
	config config.Config // for the next start
	noSite config.Site
	site   config.Site
}

func (m *moveTest) newGateway() *movingGateway {
	t, g := m.t, &movingGateway{moveTest: m}
	g.config = newAgent(t, fmt.Sprintf(`
[gateway]
name = 'g'
[site]
key_file = %q
gossip = '127.0.0.1:%d'
listen = %q
bootstrap_expect = 1
[internal]
raft_heartbeat = '200ms'
[uplink.kafka]
brokers = ['127.0.0.1:%d']
topic = '{stream}'
`, m.keyFile, porttest.Number(t), porttest.Reserve(t), m.port)).config
	g.site = g.config.Site
	return g
}

func (m *moveTest) startUpstream() { m.upstream = newUpstream(m.t, 7, kfake.Ports(m.port)) }

// runOnce starts the gateway, publishes n records, and stops it. If there is an upstream, it waits until they
// are all drained.
func (m *movingGateway) runOnce(n int) {
	m.t.Helper()
	a, stop := m.start()
	electLeaders(m.t, a)
	m.publish(a, n)
	if m.upstream != nil {
		await.True(m.t, func() bool { return a.Status().BacklogTotal().Records == 0 }, "all to be drained")
	}
	stop()
}

// electLeaders does what PARTITION_LEADERLESS asks for if the only gateway of a site returns to it with its logs
// orphaned.
func electLeaders(t *testing.T, a *Agent) {
	t.Helper()
	if a.site.IsStandalone() {
		return
	}
	await.True(t, func() bool {
		_, incarnation := a.site.Registration()
		m, _ := a.site.Image().Member(a.config.Gateway.Name)
		return incarnation > 0 && m.Incarnation == incarnation
	}, "the registration")
	await.True(t, func() bool {
		var errs []error
		for s, p := range a.Status().Partitions() {
			if strings.HasSuffix(p.Awaits, "`cistern partitions elect --unclean` (its last in-sync log was orphaned)") {
				_, err := a.site.Replicated.Elect(t.Context(), api.ElectRequest{Stream: s.Name, Partition: p.Partition, Unclean: true})
				errs = append(errs, err)
			}
		}
		return errors.Join(errs...) == nil
	}, "the elections")
}

// publish appends n records and waits until they are committed.
func (m *moveTest) publish(a *Agent, n int) {
	m.t.Helper()
	for range n {
		m.published++
		partition := int32(m.published) % a.stream("mqtt").Partitions
		a.append(m.t, metadata.PartitionID{Stream: "mqtt", Partition: partition}, batch.Record{Value: fmt.Append(nil, m.published), Timestamp: time.Now().UnixMilli()})
	}
}

// checkUpstream checks that the upstream has each acknowledged record exactly once.
func (m *moveTest) checkUpstream() {
	m.t.Helper()
	counts := map[string]int{}
	for _, r := range consume(m.t, m.upstream.ListenAddrs()[0], m.published) {
		counts[string(r.Value)]++
	}
	for n := 1; n <= m.published; n++ {
		if times := counts[fmt.Sprint(n)]; times != 1 {
			m.t.Errorf("record %d is upstream %d times, want once", n, times)
		}
	}
}

// start starts the gateway, restarting it on process.ErrRestart, and waits until devices can connect. It runs
// until stop is called or the test ends.
func (m *movingGateway) start() (a *Agent, stop func()) {
	m.t.Helper()
	for {
		a = New(m.config, "test", testLog(m.t))
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan error, 1)
		go func() { ended <- a.run(ctx) }()
		await.True(m.t, func() bool { return a.isReady.Load() || len(ended) > 0 }, "devices to be able to connect")
		if len(ended) == 0 {
			stop = sync.OnceFunc(func() {
				cancel()
				if err := <-ended; err != nil {
					m.t.Errorf("Run: %v", err)
				}
			})
			m.t.Cleanup(stop)
			return a, stop
		}
		cancel()
		if err := <-ended; !errors.Is(err, process.ErrRestart) {
			m.t.Fatalf("Run: %v", err)
		}
	}
}

const changesPartitions = 2

// changes lists the ways a gateway can change between two starts. They also change the stream's partition
// count, to one that starts in a topic with changesPartitions.
var changes = []struct {
	name string
	do   func(w *movingGateway)
}{
	{"without a site", func(w *movingGateway) { w.config.Site, w.config.Streams[0].Partitions = w.noSite, 2 }},
	{"in its site", func(w *movingGateway) { w.config.Site, w.config.Streams[0].Partitions = w.site, 4 }},
	{"in a new site", func(w *movingGateway) {
		w.config.Site, w.config.Streams[0].Partitions = w.site, 1
		if err := datadir.ForgetSite(w.config); err != nil && !errors.Is(err, os.ErrNotExist) {
			w.t.Fatal(err)
		}
	}},
	{"without raft.db", func(w *movingGateway) {
		w.config.Site, w.config.Streams[0].Partitions = w.site, 4
		os.Remove(filepath.Join(w.config.Gateway.Data, "quorum", quorum.FileName))
	}},
	{"under another name", func(w *movingGateway) {
		w.config.Site, w.config.Gateway.Name, w.config.Gateway.Site = w.site, w.config.Gateway.Name+"x", w.config.Gateway.Site+"x"
	}},
}

// TestGatewayChanges checks that every acknowledged record reaches the upstream exactly once after any two
// consecutive changes.
func TestGatewayChanges(t *testing.T) {
	t.Parallel()
	for _, withUplink := range []bool{false, true} {
		t.Run(fmt.Sprintf("uplink %v", withUplink), func(t *testing.T) {
			t.Parallel()
			w := newMoveTest(t).newGateway()
			startUpstream := func() { w.upstream = newUpstream(t, changesPartitions, kfake.Ports(w.port)) }
			if withUplink {
				startUpstream()
			}
			step := func(i int) {
				changes[i].do(w)
				t.Log(w.published, changes[i].name)
				w.runOnce(2)
			}
			for i := range changes {
				step(i)
				for j := range i {
					step(j)
					step(i)
				}
			}
			if !withUplink {
				startUpstream()
				w.runOnce(0)
			}
			w.checkUpstream()
		})
	}
}

// TestGatewayJoinsAndLeaves has a gateway join a site, leave and rejoin, each time with undrained records.
// Every record reaches the upstream exactly once.
func TestGatewayJoinsAndLeaves(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t)
	w.startUpstream()
	first, second := w.newGateway(), w.newGateway()
	second.config.Gateway.Name = "second"
	second.site.Join, second.site.BootstrapExpect = []string{first.site.Gossip}, 2
	a, stop := first.start()
	defer stop()
	for range 2 {
		second.config.Site = second.noSite
		second.runOnce(3)
		second.config.Site = second.site
		b, stopSecond := second.start()
		await.True(t, func() bool { return inSync(a, "second") == 1 }, "the second gateway to be in sync")
		w.publish(b, 3)
		w.publish(a, 3)
		removeIdleMember(t, a, b, "second")
		stopSecond()
		if err := datadir.ForgetSite(second.config); err != nil {
			t.Fatal(err)
		}
	}
	second.config.Site = second.noSite
	second.runOnce(1)
	await.True(t, func() bool { return a.Status().BacklogTotal().Records == 0 }, "the first gateway to drain")
	w.checkUpstream()
}

// removeIdleMember removes b from a's site once all records are drained and b has the latest high watermark.
func removeIdleMember(t *testing.T, a, b *Agent, name string) {
	t.Helper()
	p := metadata.PartitionID{Stream: "mqtt"}
	await.True(t, func() bool { return b.store.Log(p).HighWatermark() == a.store.Log(p).EndOffset() }, "%s to have the last high watermark", name)
	await.True(t, func() bool { return a.Status().BacklogTotal().Records+b.Status().BacklogTotal().Records == 0 }, "the site to drain")
	a.evacuateAndRemove(t, name)
}

// inSync returns the number of a gateway's in-sync replicas.
func inSync(a *Agent, name string) (n int) {
	image := a.site.Quorum.Image()
	m, ok := image.Member(name)
	for i := range image.Streams["mqtt"].Partitions {
		if ok && image.Streams["mqtt"].Partitions[i].InISR(m.ID) {
			n++
		}
	}
	return n
}

// TestMemberRestoredFromImage restores a member's disk from an older image. The member fetches the missing
// records from its peers, and every record reaches the upstream exactly once.
func TestMemberRestoredFromImage(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t)
	w.startUpstream()
	first, second := w.newGateway(), w.newGateway()
	second.config.Gateway.Name = "second"
	second.config.Site.Join, second.config.Site.BootstrapExpect = []string{first.site.Gossip}, 2
	a, stop := first.start()
	defer stop()
	image := filepath.Join(t.TempDir(), "image")
	data := second.config.Gateway.Data
	for _, run := range []string{"first", "after the image is made", "last before the restore", "restored"} {
		var err error
		switch run {
		case "after the image is made":
			err = os.CopyFS(image, os.DirFS(data))
		case "restored":
			err = errors.Join(os.RemoveAll(data), os.CopyFS(data, os.DirFS(image)))
		}
		if err != nil {
			t.Fatal(err)
		}
		b, stopSecond := second.start()
		await.True(t, func() bool { return inSync(a, "second") == 1 }, "the second gateway to be in sync")
		w.publish(b, 3)
		w.publish(a, 3)
		if run == "restored" {
			removeIdleMember(t, a, b, "second")
		}
		stopSecond()
	}
	second.config.Site = second.noSite
	second.runOnce(1)
	w.checkUpstream()
}

// A restored disk counts as restored once. Its later starts are ordinary ones, which don't disqualify its replicas.
func TestRestoreIsDetectedOnce(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t)
	w.startUpstream()
	first, second := w.newGateway(), w.newGateway()
	second.config.Gateway.Name = "second"
	second.config.Site.Join, second.config.Site.BootstrapExpect = []string{first.site.Gossip}, 2
	a, stop := first.start()
	defer stop()
	data := second.config.Gateway.Data
	copyDir := func(to, from string) { await.NoError(t, errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from)))) }
	// run starts and stops the second gateway, and returns the start that it has registered. A gateway that finds
	// itself restored does not count a new one, but continues the site's.
	run := func() uint64 {
		_, stopSecond := second.start()
		defer stopSecond()
		await.True(t, func() bool { return inSync(a, "second") == 1 }, "the second gateway to be in sync")
		m, _ := a.site.Quorum.Image().Member("second")
		return m.StoreIncarnation / metadata.StartStep
	}
	image := filepath.Join(t.TempDir(), "image")
	run()
	copyDir(image, data)
	for range 2 { // the same image is restored twice
		run()
		run()
		last := run()
		copyDir(data, image)
		if got := run(); got != last {
			t.Fatalf("the restored disk has registered start %d, want %d", got, last)
		}
		if got := run(); got != last+1 {
			t.Fatalf("its next start is %d, want %d", got, last+1)
		}
	}
}

// TestDrainedWithoutMajority checks that a member that starts without a majority knows the site's released
// offset.
func TestDrainedWithoutMajority(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t)
	w.startUpstream()
	g := w.newGateway()
	g.runOnce(3)
	a := New(g.config, "test", testLog(t))
	if err := a.open(); err != nil {
		t.Fatal(err)
	}
	if log := a.store.Log(metadata.PartitionID{Stream: "mqtt"}); log.Released() != log.EndOffset() || log.EndOffset() == 0 {
		t.Errorf("got released offset %d, want the end offset %d", log.Released(), log.EndOffset())
	}
	if err := a.close(); err != nil {
		t.Error(err)
	}
}
