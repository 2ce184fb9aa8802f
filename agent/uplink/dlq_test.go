package uplink

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/agent/health/warn"
	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// damagedBatch returns a dead letter with a damaged batch.
func damagedBatch(first, last int64, size int) drain.DeadLetter {
	return drain.DeadLetter{
		Partition: metadata.PartitionID{Stream: "mqtt", Partition: 3}, FirstOffset: first, LastOffset: last,
		Reason: "MESSAGE_TOO_LARGE", Detail: "the topic takes 1000 bytes", Time: time.Unix(1e9, 0), Batch: make([]byte, size),
	}
}

// rejectedRecord returns a dead letter with one record.
func rejectedRecord(t *testing.T, offset int64, bytes int) drain.DeadLetter {
	t.Helper()
	b := batch.NewBuilder(metadata.CodecNone)
	if _, err := b.Append(&batch.Record{Key: fmt.Append(nil, "device-", offset), Value: noise(bytes), Timestamp: 1e12 + offset}); err != nil {
		t.Fatal(err)
	}
	p := damagedBatch(offset, offset, 0)
	var err error
	if p.Batch, err = b.AppendTo(nil, batch.NoProducer); err != nil {
		t.Fatal(err)
	}
	batch.Stamp(p.Batch, offset, 7)
	return p
}

// dlqOn opens a dead-letter queue that is closed when the test ends.
func dlqOn(t *testing.T, disk vfs.FS, data string, segmentBytes int64) *dlq {
	q := openDLQ(segstore.Config{Dir: data, FS: disk, SegmentBytes: segmentBytes, Logger: slog.New(slog.DiscardHandler),
		Clock: segstore.Clock{Sleep: func(time.Duration) {}}})
	t.Cleanup(func() { q.close() })
	return q
}

func tailOf(q *dlq) *tail.Source {
	return &tail.Source{DLQ: (&Upstream{dlq: q}).TailDLQ}
}

// deadLettered returns the records that a tail shows, as "key: origin and reason".
func deadLettered(t *testing.T, from *dlq) (lines []string) {
	t.Helper()
	q := api.TailQuery{Stream: metadata.DLQStream, Filter: "#", Beginning: true}
	err := tailOf(from).Tail(t.Context(), q, func(r *api.TailRecord) error {
		lines = append(lines, r.Key+": "+tail.RejectedReason(r))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

func (dq *dlq) mustAdd(t *testing.T, all ...drain.DeadLetter) {
	t.Helper()
	for _, p := range all {
		if err := dq.Add(p); err != nil {
			t.Fatal(err)
		}
	}
}

// A full dead-letter queue accepts no more records, except those that a retry brings back. Deleting its
// records frees the space.
func TestDLQLimit(t *testing.T) {
	q := dlqOn(t, vfs.OS, t.TempDir(), 0)
	added := int64(-1)
	var err error
	for ; err == nil; added++ {
		err = q.Add(rejectedRecord(t, added+1, 900_000))
	}
	if added != maxDLQBytes/900_100 || !strings.Contains(err.Error(), "cistern drain retry") {
		t.Fatalf("got %d records before the limit, and %v", added, err)
	}
	again := rejectedRecord(t, 0, 900_000)
	again.Partition.Stream = metadata.RetryName([]byte{0}, metadata.OrphanName(0, "set"), "mqtt")
	q.mustAdd(t, again)
	if n, err := q.discard(added, false); n != 0 || err == nil {
		t.Errorf("deleting more records than were shown: got %d, %v; want an error", n, err)
	}
	if n, err := q.discard(added+1, false); n != added+1 || err != nil || q.status(nil) != nil {
		t.Errorf("got %d deleted records, %v, and the status %+v; want %d and none", n, err, q.status(nil), added+1)
	}
	q.mustAdd(t, rejectedRecord(t, added, 900_000))
}

// Power fails at every possible point, and the drain adds its last batch again. The queue must then contain
// every batch exactly once, in order, with its reason.
func TestDLQPowerCuts(t *testing.T) {
	reasonOf := func(offset int64) string { return []string{"MESSAGE_TOO_LARGE", "INVALID_RECORD"}[offset/3%2] }
	var want []string
	for offset := range int64(12) {
		want = append(want, fmt.Sprintf("device-%d: mqtt/3: %s: the topic takes 1000 bytes", offset, reasonOf(offset)))
	}
	cuts := 0
	for cut, ended := int64(0), false; !ended; cut++ {
		for seed, unsynced := range []vfstest.Outcome{vfstest.Lost, vfstest.Kept, vfstest.Mixed, vfstest.Noisy} {
			disk := vfstest.NewPowerCut()
			q := dlqOn(t, disk, ".", segstore.MinSegmentBytes)
			disk.CutAfter(cut)
			offset := int64(0)
			add := func() error {
				p := rejectedRecord(t, offset, 12_000) // some notes are in another segment than their batch
				p.Reason = reasonOf(offset)
				return q.Add(p)
			}
			for offset < 9 && add() == nil {
				offset++
			}
			ended = offset == 9
			rest := disk.Crash(uint64(seed), vfstest.Tear{Sector: 512, Unsynced: unsynced})
			q.close()
			q = dlqOn(t, rest, ".", segstore.MinSegmentBytes)
			for ; offset < 12; offset++ {
				if err := add(); err != nil {
					t.Fatalf("cut after %d (%s): %v", cut, disk.CutAt(), err)
				}
			}
			if got := deadLettered(t, q); !slices.Equal(got, want) {
				t.Fatalf("cut after %d (%s), %v: got records %q, want %q", cut, disk.CutAt(), unsynced, got, want)
			}
			s := q.status(nil)
			if len(s.Reasons) != 2 {
				t.Fatalf("cut after %d (%s): got the reasons %+v, want 2", cut, disk.CutAt(), s.Reasons)
			}
			if s.Key != "device-11" {
				t.Fatalf("cut after %d (%s): s.Key = %q, want \"device-11\"", cut, disk.CutAt(), s.Key)
			}
			gotFields := map[string]int64{"total": s.Records, "first reason": s.Reasons[0].Records, "second reason": s.Reasons[1].Records}
			wantFields := map[string]int64{"total": 12, "first reason": 6, "second reason": 6}
			if diff := cmp.Diff(wantFields, gotFields); diff != "" {
				t.Fatalf("cut after %d (%s): records (-want +got):\n%s", cut, disk.CutAt(), diff)
			}
			q.close()
			cuts++
		}
	}
	if cuts < 100 {
		t.Errorf("power was cut only %d times, want 100 or more", cuts)
	}
}

// The status shows the dead letters, even after a restart. Those from an orphaned log count toward their
// original stream. Damaged batches are counted, but not resent.
func TestDLQStatus(t *testing.T) {
	data := t.TempDir()
	q := dlqOn(t, vfs.OS, data, 0)
	if names, _ := os.ReadDir(data); len(names) > 0 || q.status(nil) != nil {
		t.Fatalf("new DLQ: got status %+v and files %v; want none", q.status(nil), names)
	}
	damaged, orphaned, other := damagedBatch(10, 12, metadata.MaxLargeBatchBytes), rejectedRecord(t, 20, 500), rejectedRecord(t, 20, 500)
	orphaned.Partition.Stream, other.Partition.Stream = metadata.OrphanPrefix+"0000000a.mqtt", strings.Repeat("x", metadata.MaxStreamNameBytes)
	q.mustAdd(t, damaged, damaged, orphaned, other, orphaned) // the drain may add a batch again
	for range 2 {
		s := q.status(nil)
		if s == nil {
			t.Fatal("the DLQ has no status")
		}
		got := map[string]int64{"total": s.Records, "mqtt": s.Streams["mqtt"], "other": s.Streams[other.Partition.Stream]}
		want := map[string]int64{"total": 5, "mqtt": 4, "other": 1}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("records (-want +got):\n%s", diff)
		}
		if s.Reason != damaged.Detail {
			t.Errorf("s.Reason = %v, want %v", s.Reason, damaged.Detail)
		}
		q.close()
		q = dlqOn(t, vfs.OS, data, 0)
	}
	for _, p := range []drain.DeadLetter{damaged, damaged, other} {
		if n, err := q.startRetry(p.Partition); n != 1 || err != nil {
			t.Errorf("retry of %s: got %d records, %v; want 1", p.Partition, n, err)
		}
	}
	if s := q.status(nil); s.Records != 5 || len(s.Retries) != 2 {
		t.Errorf("got status %+v, want 5 records and 2 retries", s)
	}
}

// If the dead-letter queue can't be opened, the warning says so and the gateway keeps running.
func TestDLQCantBeOpened(t *testing.T) {
	c := newConfig(t, "")
	file := filepath.Join(c.Gateway.Data, dlqDir, "segments")
	if err := errors.Join(os.Mkdir(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	a := openWith(t, c)
	var h warn.Health
	h.Update(&warn.Facts{Document: a.status()})
	health := h.Active()
	if !slices.ContainsFunc(health, func(w api.ActiveWarning) bool {
		return w.Code == api.DeadLettersQueued && strings.Contains(w.Detail, "can't be opened")
	}) {
		t.Errorf("got %+v, want a warning that it can't be opened", health)
	}
	if err := a.dlq.Add(rejectedRecord(t, 0, 1)); err == nil {
		t.Error("adding a record returned no error")
	}
}

// A tail that follows the dead-letter queue receives records from sets that are created later, and none twice
// when a retry orphans a set.
func TestTailFollowsDLQ(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := dlqOn(t, vfstest.NewPowerCut(), ".", segstore.MinSegmentBytes)
		q.mustAdd(t, rejectedRecord(t, 0, 1))
		var got []string
		ended := make(chan error)
		go func() {
			query := api.TailQuery{Stream: metadata.DLQStream, Filter: "#", Follow: true, Limit: 2}
			ended <- tailOf(q).Tail(t.Context(), query, func(r *api.TailRecord) error { got = append(got, r.Key); return nil })
		}()
		for _, p := range []drain.DeadLetter{rejectedRecord(t, 1, 1), rejectedRecord(t, 2, 1)} {
			time.Sleep(time.Second)
			q.mustAdd(t, p)
			if _, err := q.startRetry(p.Partition); err != nil {
				t.Fatal(err)
			}
		}
		if err := <-ended; err != nil || !slices.Equal(got, []string{"device-1", "device-2"}) {
			t.Errorf("got %q, %v; want the two new records", got, err)
		}
	})
}

// The dead-letter queue accepts the largest record and uses little disk space, regardless of the journal's
// current segment size.
func TestDLQSegments(t *testing.T) {
	for _, size := range []string{"2MiB", "16MiB"} {
		a := open(t, fmt.Sprintf("[internal]\nsegment_bytes = %q", size))
		a.dlq.mustAdd(t, rejectedRecord(t, 0, 3_000_000))
		if used := a.dlq.store.Stats().UsedBytes; used > 2*segstore.DefaultSegmentBytes {
			t.Errorf("segments of %s: the DLQ uses %d bytes, want two segments of the default size at most", size, used)
		}
	}
}

// Commands don't mistake a dead-letter queue that can't be opened for an empty one. They work as soon as the
// fault is fixed.
func TestCommandsWithClosedDLQ(t *testing.T) {
	c := newConfig(t, "[uplink.kafka]\nbrokers = ['localhost:1']")
	obstacle := filepath.Join(c.Gateway.Data, dlqDir, "segments")
	if err := errors.Join(os.Mkdir(filepath.Dir(obstacle), 0o700), os.WriteFile(obstacle, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	a := openWith(t, c)
	for _, closed := range []bool{true, false} {
		_, retryErr := a.RetryDrain(t.Context(), api.RetryRequest{Partition: api.AllPartitions})
		_, skipErr := a.SkipDrain(t.Context(), api.SkipRequest{Stream: metadata.DLQStream, DryRun: true})
		tailErr := a.TailDLQ(t.Context(), api.TailQuery{Stream: metadata.DLQStream, Filter: "#"}, nil)
		if (retryErr != nil) != closed {
			t.Errorf("closed %v: RetryDrain returned %v", closed, retryErr)
		}
		if (skipErr != nil) != closed {
			t.Errorf("closed %v: SkipDrain returned %v", closed, skipErr)
		}
		if (tailErr != nil) != closed {
			t.Errorf("closed %v: TailDLQ returned %v", closed, tailErr)
		}
		if (a.status().DLQ != nil) != closed {
			t.Errorf("closed %v: got the status %+v", closed, a.status().DLQ)
		}
		if closed {
			os.RemoveAll(filepath.Dir(obstacle))
		}
	}
}
