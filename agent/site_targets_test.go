//go:build e2e

package agent

import (
	"os"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/agent/datadir"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// usedPartitions returns the upstream partitions that contain records. It also checks the number of records.
func (m *moveTest) usedPartitions() (partitions []int32) {
	m.t.Helper()
	client := newClient(m.t, m.upstream.ListenAddrs()[0])
	ends, err := kadm.NewClient(client).ListEndOffsets(await.Context(m.t), "mqtt")
	if err != nil {
		m.t.Fatal(err)
	}
	records := int64(0)
	for _, end := range ends.Offsets().Sorted() {
		if end.At > 0 {
			partitions, records = append(partitions, end.Partition), records+end.At
		}
	}
	if records != int64(m.published) {
		m.t.Errorf("the upstream has %d records in partitions %v, want %d", records, partitions, m.published)
	}
	return partitions
}

// TestSameRecordsSamePartition checks that gateways with the same records send them to the same partition of
// the topic, even after their site is renamed. The upstream detects duplicates only within a partition.
func TestSameRecordsSamePartition(t *testing.T) {
	rename := func(g *movingGateway) {
		g.config.Gateway.Name, g.config.Gateway.Site = g.config.Gateway.Name+"-b", "another-site"
	}
	t.Run("cloned disk", func(t *testing.T) {
		t.Parallel()
		w := newMoveTest(t)
		a, b := w.newGateway(), w.newGateway()
		a.config.Site, b.config.Site = a.noSite, b.noSite
		a.runOnce(5)
		if err := os.CopyFS(b.config.Gateway.Data, os.DirFS(a.config.Gateway.Data)); err != nil {
			t.Fatal(err)
		}
		rename(b)
		w.startUpstream()
		a.runOnce(0)
		b.runOnce(0)
		w.usedPartitions()
	})
	t.Run("gateway that left the site", func(t *testing.T) {
		t.Parallel()
		w := newMoveTest(t)
		first, second := w.newGateway(), w.newGateway()
		second.config.Gateway.Name = "second"
		second.config.Site.Join, second.config.Site.BootstrapExpect = []string{first.site.Gossip}, 2
		a, stop := first.start()
		b, leave := second.start()
		await.True(t, func() bool { return inSync(a, "second") == 1 }, "the second gateway to be in sync")
		w.publish(a, 5)
		p := metadata.PartitionID{Stream: "mqtt"}
		await.True(t, func() bool { return b.store.Log(p).HighWatermark() == 5 }, "the second gateway to have all records")
		a.evacuateAndRemove(t, "second")
		leave()
		stop()
		w.startUpstream()
		second.config.Site = second.noSite
		rename(second)
		second.runOnce(0)
		first.runOnce(0)
		w.usedPartitions()
	})
}

// TestNewSiteKeepsPartition checks that a re-formed site sends its records to the same partition of the
// topic.
func TestNewSiteKeepsPartition(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t)
	w.startUpstream()
	g := w.newGateway()
	g.config.Gateway.Site = "plant-7"
	g.runOnce(2)
	if err := datadir.ForgetSite(g.config); err != nil {
		t.Fatal(err)
	}
	g.runOnce(2)
	os.RemoveAll(g.config.Gateway.Data)
	g.runOnce(2)
	want := int32(metadata.FirstTarget("plant-7", 1) % 7)
	if used := w.usedPartitions(); len(used) != 1 || used[0] != want {
		t.Errorf("got records in partitions %v, want %d", used, want)
	}
}
