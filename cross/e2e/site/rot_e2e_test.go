//go:build e2e && verify

package site

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/fakekafka"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/segment"
)

// The tests in this file are not parallel: to fill segments, their devices publish as fast as they can.

// damageInterval is for damageBatches: every 7th batch is damaged.
const damageInterval = 7

// startWithUplinkCut starts a site with two replicas of each partition and cuts the uplink. Its
// segments are small, so that most records are in closed segments. Leaders drain their
// partitions themselves, even if their uplink is down for long.
func startWithUplinkCut(t *testing.T, n int) *Site {
	s := startSiteWith(t, n, &Site{
		toml: Stream(2, 1), internalTOML: "segment_bytes = '2MiB'\ndrain_after = '1h'",
	})
	s.Uplink.Cut()
	return s
}

// damageBatches flips a bit in every nth batch on a gateway's disk, including some in closed segments. It
// returns the total size of all batches in bytes.
func damageBatches(t *testing.T, g *Gateway, every int) (size int64) {
	t.Helper()
	n, err := segstore.Inspect(g.Data)
	must(t, err)
	var batches, damaged, closed int
	for _, seg := range n.Segments() {
		if seg.State == "spare" || seg.State == "freed" {
			continue
		}
		before := damaged
		f, err := os.OpenFile(filepath.Join(g.Data, "segments", seg.File), os.O_RDWR, 0)
		must(t, err)
		err = n.Walk(seg.Slot, func(c segment.Commit) error {
			for _, frame := range c.Frames {
				if frame.Type != segment.FrameBatch || c.Frames[0].Type == segment.FrameSnapshot {
					continue // a journal does not open without its snapshot
				}
				size += int64(len(frame.Payload))
				batches++
				if batches%every != 0 {
					continue
				}
				at := frame.Pos + segment.FrameHeaderLen + int64(len(frame.Payload)) - 3
				b := []byte{frame.Payload[len(frame.Payload)-3] ^ 4}
				if _, err := f.WriteAt(b, at); err != nil {
					return err
				}
				damaged++
			}
			return nil
		}, func(*segment.Damage) {})
		must(t, err)
		must(t, f.Close())
		if seg.State == "sealed" && damaged > before {
			closed++
		}
	}
	t.Logf("damaged %d of %d batches of %s, some of them in %d closed segments", damaged, batches, g.Gateway.Name, closed)
	if damaged < 20 || closed == 0 {
		t.Fatal("want 20 or more damaged batches, and one or more in closed segments")
	}
	return size
}

// repaired returns the number of records that a gateway has repaired. It fails the test if the gateway has
// discarded any.
func repaired(t *testing.T, g *Gateway) int64 {
	t.Helper()
	d, err := g.quickStatus(t.Context())
	must(t, err)
	for _, p := range Partitions(d) {
		if p.Missed > 0 || p.Dropped > 0 || p.DeadLettered > 0 {
			t.Errorf("%s discarded records of partition %d: %+v", g.Gateway.Name, p.Partition, p)
		}
	}
	return d.Site.Repaired
}

// finishAndCheckExcept checks that all acknowledged records are upstream exactly once and in order, and that
// the replicas on disk are correct, except those of the damaged gateway.
func finishAndCheckExcept(t *testing.T, s *Site, damaged *Gateway) {
	t.Helper()
	must(t, s.AwaitInSync(t.Context())) // a gateway that is repairing may have left the ISR
	insync := awaitIdle(t, s)
	for id, names := range insync {
		insync[id] = slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n == damaged.Gateway.Name })
		if len(insync[id]) == 0 {
			t.Fatalf("%s: no replica is in sync except that of %s", id, damaged.Gateway.Name)
		}
	}
	var journals []*Journal
	for _, g := range s.Gateways {
		if !g.Running() {
			continue
		}
		must(t, g.Terminate())
		if g == damaged {
			continue
		}
		j, err := ReadJournal(g.Gateway.Name, g.Data)
		must(t, err)
		journals = append(journals, j)
	}
	f, err := Examine(journals, insync, s.Ledger)
	must(t, err)
	var arrived []Record
	must(t, fakekafka.NewReader(s.Upstream.Address()).Each(await.Context(t), metadata.DefaultStream, func(r fakekafka.Record) {
		arrived = append(arrived, Record{r.Key, r.Value})
	}))
	must(t, f.AddUpstream(arrived, s.Ledger))
	t.Logf("%d messages acknowledged, %d records upstream", s.Ledger.Tally().Acked, len(arrived))
	for _, p := range f.Problems() {
		t.Error(p)
	}
}

// publish publishes until n more messages are acknowledged.
func publish(t *testing.T, s *Site, n int64) {
	t.Helper()
	f := s.StartFleet(t.Context(), 12, 0, devicesMove, s.Gateways...)
	awaitAcked(t, s, n)
	must(t, f.Stop())
	awaitReplicated(t, s)
}

// openBatches returns the number of batches in a gateway's open segments. A gateway reads
// them when it starts.
func openBatches(t *testing.T, g *Gateway) (batches int) {
	t.Helper()
	n, err := segstore.Inspect(g.Data)
	must(t, err)
	for _, seg := range n.Segments() {
		if seg.State != "open" {
			continue
		}
		must(t, n.Walk(seg.Slot, func(c segment.Commit) error {
			for _, frame := range c.Frames {
				if frame.Type == segment.FrameBatch && c.Frames[0].Type != segment.FrameSnapshot {
					batches++
				}
			}
			return nil
		}, func(*segment.Damage) {}))
	}
	return batches
}

// Records on a leader's disk are corrupted while the uplink is cut. When the leader drains, it fetches them
// from the other replica. (10 s)
func TestLeaderRepairsRecords(t *testing.T) {
	s := startWithUplinkCut(t, 2)
	publish(t, s, 30_000)
	g := leader(t, s)
	damageBatches(t, g, damageInterval)
	s.Uplink.Restore(s.Upstream.Address())
	awaitDrained(t, s)
	n := repaired(t, g)
	t.Logf("%d records were repaired at %s", n, g.Gateway.Name)
	if n == 0 {
		t.Error("got no repaired records, want some")
	}
	awaitState(t, g, "a warning about repaired records", func(d *api.Document) bool { return hasWarning(d, api.DiskDamaged) })
	finishAndCheckExcept(t, s, g)
}

// A block of a leader's packed file rots while the uplink is cut. When the leader drains, it fetches these records from
// the other replica. (15 s)
func TestLeaderRepairsPackedRecords(t *testing.T) {
	s := startSiteWith(t, 2, &Site{
		toml: strings.Replace(Stream(2, 1), "512MiB", "16MiB", 1), internalTOML: "segment_bytes = '2MiB'\ndrain_after = '1h'",
	})
	s.Uplink.Cut()
	g := leader(t, s)
	f := s.StartFleet(t.Context(), 6, 0, devicesMove, s.Gateways...)
	awaitState(t, g, "repacked segments", func(d *api.Document) bool { return d.Storage.RepackedSegments >= 4 })
	must(t, f.Stop())
	awaitReplicated(t, s)
	n, err := segstore.Inspect(g.Data)
	must(t, err)
	for _, p := range n.Packs() {
		file, err := os.OpenFile(filepath.Join(g.Data, "segments", p.File), os.O_WRONLY, 0)
		if errors.Is(err, os.ErrNotExist) {
			continue // it was merged meanwhile
		}
		must(t, err)
		_, err = file.WriteAt([]byte("rot"), p.Bytes/2)
		must(t, errors.Join(err, file.Close()))
	}
	s.Uplink.Restore(s.Upstream.Address())
	awaitDrained(t, s)
	if repaired(t, g) == 0 {
		t.Error("got no repaired records, want some")
	}
	finishAndCheckExcept(t, s, g)
}

// Records on a gateway's disk are corrupted while it is down. It reads its open segments at startup, and
// repairs the damaged records in them before it is in sync. It repairs the rest when it drains. (15 s)
func TestRestartRepairsRecords(t *testing.T) {
	s := startWithUplinkCut(t, 2)
	publish(t, s, 30_000)
	g := leader(t, s)
	for openBatches(t, g) < 3*damageInterval { // too few if a segment has just been closed
		publish(t, s, 500)
	}
	g.Kill()
	damageBatches(t, g, damageInterval)
	must(t, g.Start(t.Context()))
	for _, source := range []*Gateway{g, s.Others(g)[0]} { // one may not know yet that g left the ISR
		awaitState(t, source, "all replicas in sync", func(d *api.Document) bool {
			return (source != g || d.Site.Repaired > 0) && !slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return p.UnderReplicated })
		})
	}
	n := repaired(t, g)
	t.Logf("%d records were repaired when %s was in sync again", n, g.Gateway.Name)
	s.Uplink.Restore(s.Upstream.Address())
	awaitDrained(t, s)
	t.Logf("%d records were repaired when all was drained", repaired(t, g))
	finishAndCheckExcept(t, s, g)
}

// Records on a leader's disk are corrupted while the gateway with the other replica is down. The leader
// raises a warning and waits for that gateway, without discarding any record. (30 s)
func TestRepairWaitsForReplica(t *testing.T) {
	s := startWithUplinkCut(t, 3)
	publish(t, s, 30_000)
	g := leader(t, s)
	d, err := g.quickStatus(t.Context())
	must(t, err)
	other := otherReplica(d, s, g)
	other.Kill()
	damageBatches(t, g, damageInterval)
	s.Uplink.Restore(s.Upstream.Address())
	awaitState(t, g, "waiting for "+other.Gateway.Name, func(d *api.Document) bool {
		hasWrong := slices.ContainsFunc(d.Site.Repairing, func(m api.PendingRepair) bool {
			return !slices.Equal(m.Awaits, []string{other.Gateway.Name}) || m.Reason == ""
		})
		return len(d.Site.Repairing) > 0 && !hasWrong && hasWarning(d, api.RecordsUnreadable)
	})
	repaired(t, g) // checks that no record was discarded
	before := time.Now()
	must(t, other.Start(t.Context()))
	awaitDrained(t, s)
	t.Logf("%d records repaired; all drained %s after the restart of the other gateway", repaired(t, g), time.Since(before).Round(time.Millisecond))
	finishAndCheckExcept(t, s, g)
}

// Records on a leader's disk are corrupted while the uplink is cut, so the drain does not read them. The
// scrub finds them and repairs each record once. (25 s)
func TestScrubRepairsRecords(t *testing.T) {
	s := startSiteWith(t, 2, &Site{toml: Stream(2, 1), internalTOML: "segment_bytes = '2MiB'\nscrub_every = '3s'"})
	s.Uplink.Cut()
	publish(t, s, 30_000)
	g := s.Gateways[0]
	size := damageBatches(t, g, 10*damageInterval)
	awaitScrub(t, g, 2*size)
	n := repaired(t, g)
	t.Logf("%d records were repaired at %s", n, g.Gateway.Name)
	awaitScrub(t, g, 2*size)
	if more := repaired(t, g); n == 0 || more != n {
		t.Errorf("%d records were repaired by two scrubs, %d by four, want equal numbers above 0", n, more)
	}
	s.Uplink.Restore(s.Upstream.Address())
	finishAndCheckExcept(t, s, g)
}

// awaitScrub waits until a gateway has scrubbed the given number of bytes and repaired all records.
func awaitScrub(t *testing.T, g *Gateway, bytes int64) {
	t.Helper()
	from := int64(-1)
	awaitState(t, g, "all records repaired after a scrub", func(d *api.Document) bool {
		if from < 0 {
			from = d.Site.Scrubbed
		}
		return d.Site.Scrubbed > from+bytes && len(d.Site.Repairing) == 0
	})
}

// otherReplica returns a gateway that has a replica of a partition that g leads.
func otherReplica(d *api.Document, s *Site, g *Gateway) *Gateway {
	for _, p := range Partitions(d) {
		for _, other := range s.Others(g) {
			if p.Leader == g.Gateway.Name && slices.Contains(p.Replicas, other.Gateway.Name) {
				return other
			}
		}
	}
	return nil
}
