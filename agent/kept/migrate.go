package kept

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/drain/rebatch"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// In 0.10.0, each gateway had its dead letters in a second store. This file moves them to the site's queue.
//
// That store has a stream for each partition: cistern.3.mqtt for mqtt/3, and cistern.3x.mqtt for its damaged batches. The
// stream's first log has the batches, or their raw bytes in pieces, and its second one an oldNote for each. The stream was orphaned
// for a retry.

const oldDir = "dlq" // in the data directory

// oldNote describes the records First to Next-1 of the first log.
type oldNote struct {
	api.Rejection `msgpack:"rejection,noinline"`
	First         int64 `msgpack:"first"`
	Next          int64 `msgpack:"next"`
}

// oldDLQ is that store.
type oldDLQ struct {
	cfg     *Config
	dir     string
	store   *segstore.Store // nil if there is none, or it can't be opened
	failure atomic.Pointer[string]
	records atomic.Int64 // that are not migrated yet
}

// openOldDLQ opens the store, if there is one. A failure does not stop the gateway, and is shown in the status.
func openOldDLQ(c *Config) *oldDLQ {
	o := &oldDLQ{cfg: c, dir: filepath.Join(c.Journal.Dir, oldDir)}
	o.open()
	return o
}

func (o *oldDLQ) open() {
	o.failure.Store(nil)
	c := o.cfg.Journal
	if _, err := c.FS.List(o.dir); errors.Is(err, fs.ErrNotExist) {
		return
	}
	c.Dir = o.dir
	c.MaxBytes = 640 << 20
	c.SegmentBytes = segstore.DefaultSegmentBytes
	store, err := segstore.Open(c)
	if err != nil {
		o.failure.Store(new(fmt.Sprintf("%v; to discard its records, delete %s", err, o.dir)))
		return
	}
	o.store = store
	for _, s := range o.sets() {
		o.records.Add(s.records.EndOffset() - s.first)
	}
}

// problem returns why the store can't be opened, or "".
func (o *oldDLQ) problem() string {
	if failure := o.failure.Load(); failure != nil {
		return *failure
	}
	return ""
}

func (o *oldDLQ) close() error {
	if o.store == nil {
		return nil
	}
	return o.store.Close()
}

// oldSet holds the dead letters of one partition.
type oldSet struct {
	origin         metadata.PartitionID
	isDamaged      bool
	records, notes *segstore.Log
	first          int64 // a retry has sent the earlier records
}

// sets returns the sets, oldest first.
func (o *oldDLQ) sets() (all []oldSet) {
	for _, c := range o.store.StreamsByAge() {
		number, stream, _ := strings.Cut(strings.TrimPrefix(metadata.Origin(c.Name), metadata.ReservedPrefix), ".")
		number, isDamaged := strings.CutSuffix(number, "x")
		partition, err := strconv.ParseInt(number, 10, 32)
		s := oldSet{origin: metadata.PartitionID{Stream: stream, Partition: int32(partition)}, isDamaged: isDamaged,
			records: o.store.Log(metadata.PartitionID{Stream: c.Name}), notes: o.store.Log(metadata.PartitionID{Stream: c.Name, Partition: 1})}
		if err != nil || s.records == nil || s.notes == nil {
			continue
		}
		if orphan, _, isRetrying := metadata.ParseOrphanName(c.Name); isRetrying {
			retry := metadata.PartitionID{Stream: metadata.RetryName(fmt.Sprintf("%x-%08x", o.store.ID(), orphan), stream), Partition: s.origin.Partition}
			s.first, _ = drain.DrainedOffset(o.cfg.Store.State().Get(drain.StateKey(retry)), s.records) // 0 without a cursor
		}
		s.first = min(max(s.first, s.records.StartOffset()), s.records.EndOffset())
		all = append(all, s)
	}
	return all
}

// migrate adds the store's letters to the queue, and then deletes the store. It does nothing if there is none.
func (o *oldDLQ) migrate(ctx context.Context, to *Letters) error {
	if o.problem() != "" {
		o.open()
	}
	if o.store == nil {
		return nil
	}
	for _, s := range o.sets() {
		if err := o.migrateSet(ctx, &s, to); err != nil {
			return err
		}
	}
	o.cfg.Logger.Info("the dead letters of an earlier version are replicated now", "records", o.records.Swap(0))
	err := o.store.Close()
	o.store = nil
	// Half of a store would look like a damaged one.
	trash := o.dir + ".migrated"
	if err = cmp.Or(err, os.RemoveAll(trash)); err == nil {
		err = os.Rename(o.dir, trash)
	}
	if err == nil {
		err = o.cfg.Journal.FS.SyncDir(o.cfg.Journal.Dir)
	}
	if err != nil {
		return err
	}
	_, err = o.cfg.Store.State().Drop("drain/"+metadata.OrphanPrefix, func(key string) bool { return metadata.IsRetry(strings.TrimPrefix(key, "drain/")) })
	return errors.Join(err, os.RemoveAll(trash))
}

func (o *oldDLQ) migrateSet(ctx context.Context, s *oldSet, to *Letters) error {
	notes := logreader.Reader{Log: s.notes, Next: s.notes.StartOffset(), MaxBytes: 1}
	var old oldNote
	for reader := (logreader.Reader{Log: s.records, Next: s.first, MaxBytes: readBytes}); reader.Next < s.records.EndOffset(); {
		for b, gap := range reader.Batches() {
			if gap != nil {
				o.cfg.logLoss(gap)
				continue
			}
			if old.Next <= b.BaseOffset {
				old = nextNote(ctx, &notes, s.notes.EndOffset(), b.BaseOffset)
			}
			n, rejected, err := s.convert(b, &old)
			if err == nil {
				err = to.append(ctx, n, rejected)
			}
			if err != nil {
				return err
			}
		}
		if reader.Err != nil {
			return reader.Err
		}
	}
	return nil
}

// nextNote returns the note of the batch at an offset. It leaves the reader at that note.
func nextNote(ctx context.Context, notes *logreader.Reader, end, offset int64) oldNote {
	for r, gap := range notes.Until(ctx, end) {
		if gap != nil {
			continue
		}
		if n := decode[oldNote](r.Value); n.Next > offset {
			if n.First <= offset {
				return n
			}
			break
		}
	}
	return oldNote{Rejection: api.Rejection{Reason: "UNKNOWN", Detail: "the reason is not known"}}
}

// convert returns the note and the batch of a letter.
func (s *oldSet) convert(b *logreader.Batch, old *oldNote) (n note, rejected []byte, err error) {
	n = note{Origin: s.origin, First: max(b.BaseOffset, s.first), Next: b.NextOffset(), Reason: old.Reason, Detail: old.Detail, Time: old.Last, IsDamaged: s.isDamaged}
	// The old notes don't identify the records. With this, a migration that is repeated adds nothing twice.
	n.Branch = fmt.Sprintf("%s/%08x", s.records.Partition().Stream, crc32.ChecksumIEEE(b.Encoded))
	switch {
	case s.isDamaged:
		piece, _ := batch.RecordAt(b.Encoded, b.BaseOffset)
		if b.BaseOffset == old.First {
			n.Next = n.First + max(1, old.Records)
		}
		return n, piece.Value, nil
	case n.First > b.BaseOffset:
		var plain *rebatch.Shaper // a nil Shaper leaves the timestamps unchanged
		rest, err := plain.Next(b.Encoded, nil, rebatch.Options{From: n.First})
		return n, rest.Bytes, err
	}
	return n, b.Encoded, nil
}
