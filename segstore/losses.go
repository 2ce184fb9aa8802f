package segstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
	"cistern/segstore/storestatus"
)

// Loss is a range of acknowledged records that the disk lost before they were drained, and that no other replica
// has. It is withdrawn if they can be read again before the drain has passed them.
type Loss = storestatus.Loss

// suspectTime leaves time for two calls to recheckLosses.
const suspectTime = 2*retentionInterval + time.Second

const lossesKey = "losses" // key in State

// loss is the stored form of a Loss.
type loss struct {
	_msgpack  struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Ref       uint32   `msgpack:"ref"`
	First     int64    `msgpack:"first"`
	Last      int64    `msgpack:"last"`
	Age       int64    `msgpack:"age"` // store age, in ms
	Dismissed bool     `msgpack:"dismissed"`
	Intact    int64    `msgpack:"intact"` // number of records between First and Last that are not lost
	Unknown   int64    `msgpack:"unknown"`
	Final     bool     `msgpack:"final"` // it can't be withdrawn
	Epoch     int32    `msgpack:"epoch"` // the log's last one at that time; later epochs may reuse the offsets
}

// Losses returns the ranges known to be lost, oldest first.
func (s *Store) Losses() (out []Loss) {
	for _, l := range s.losses() {
		if g := s.logByRef(l.Ref); g != nil {
			p := g.Partition()
			suspected := !l.Final && s.opened.Damaged == 0 && s.clock.since(l.Age) < suspectTime
			out = append(out, Loss{Stream: p.Stream, Partition: p.Partition, First: l.First, Last: l.Last, Records: l.Last + 1 - l.First - l.Intact,
				Unknown: l.Unknown, Seconds: s.clock.since(l.Age).Seconds(), Dismissed: l.Dismissed, Suspected: suspected})
		}
	}
	return out
}

// NewlyDropped returns the number of undrained records dropped since the last call to DismissLosses.
func (l *Log) NewlyDropped() int64 {
	dismissed, _ := binary.Varint(l.store.state.Get(dismissedPrefix + l.Partition().String())) // 0 if there is no entry
	return max(0, l.Dropped()-dismissed)
}

// HasNewLosses reports whether a stream has losses or drops that have not been dismissed. Removing the stream
// would erase the record of them.
func (s *Store) HasNewLosses(stream string) bool {
	fresh := func(l Loss) bool { return l.Stream == stream && !l.Dismissed }
	hasDropped := func(g *Log) bool { return g.Partition().Stream == stream && g.NewlyDropped() > 0 }
	return slices.ContainsFunc(s.Losses(), fresh) || slices.ContainsFunc(s.Logs(), hasDropped)
}

// DismissLosses records that an operator has seen all losses and drops so far, which sets Loss.Dismissed and
// resets NewlyDropped. A loss that later grows is no longer dismissed. The change is durable unless an error
// from [Store.SaveState] is returned.
func (s *Store) DismissLosses() error {
	for _, l := range s.Logs() {
		if l.NewlyDropped() > 0 {
			s.state.Put(dismissedPrefix+l.Partition().String(), binary.AppendVarint(nil, l.Dropped()))
		}
	}
	s.updateLosses(func(all []loss) []loss {
		for i := range all {
			all[i].Dismissed = true
		}
		return all
	})
	return s.SaveState()
}

// AddLoss adds records that no replica has anymore to Losses. It ignores records that are already in Losses,
// have been drained or dropped, or were never acknowledged.
func (s *Store) AddLoss(p metadata.PartitionID, first, last int64) {
	if l := s.Log(p); l != nil {
		// A table's reader continues without the records at once.
		l.reportLoss(loss{First: first, Last: min(last, l.HighWatermark()-1), Final: metadata.IsTable(p.Stream)})
	}
}

// ConfirmLoss is like [Store.AddLoss], but the loss is never withdrawn. The drain calls it before it continues
// without the records.
func (l *Log) ConfirmLoss(first, last int64) {
	l.reportLoss(loss{First: first, Last: last, Final: true})
	_ = l.store.saveLosses() // Run retries, and logs the error
}

// reportLoss adds a loss to Losses, and logs it if it is new.
func (l *Log) reportLoss(x loss) {
	s := l.store
	l.mu.Lock() // keeps retention from dropping the same records concurrently and counting them twice
	x.Ref = l.ref
	x.First = max(x.First, l.released)
	x.Epoch = l.lastEpoch
	x.Age = s.clock.age()
	fresh := s.updateLosses(func(all []loss) []loss { return addLoss(all, x) })
	l.mu.Unlock()
	if !fresh {
		return
	}
	const message = "acknowledged records are damaged or missing on the disk, and there is no other replica"
	s.limiter.Log(message, slog.LevelError, message, "partition", l.Partition(), "first", x.First, "last", x.Last, "unknownBytes", x.Unknown)
}

// lostBetween returns how many of the records in [from, to) are counted as lost.
func (s *Store) lostBetween(ref uint32, from, to int64) (n int64) {
	for _, l := range s.losses() {
		if l.Ref == ref {
			// If only some records in the range are lost, we don't know which, so count the first ones.
			below := func(offset int64) int64 { return min(max(0, offset-l.First), l.Last+1-l.First-l.Intact) }
			n += below(to) - below(from)
		}
	}
	return n
}

// withdrawLosses removes records that have turned out to be readable or delivered from the losses that are not final.
func (l *Log) withdrawLosses(r offsets) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.store.updateLosses(func(all []loss) (rest []loss) {
		for _, x := range all {
			_, epochEnd := l.epochs.endOffset(x.Epoch, l.end)
			first := max(x.First, r.first)
			next := min(x.Last+1, r.next, epochEnd)
			if x.Ref != l.ref || x.Final || first >= next {
				rest = append(rest, x)
				continue
			}
			l.store.lossWithdrawn.Store(true)
			before, after := x, x
			before.Last, after.First = first-1, next
			rest = append(rest, before, after)
		}
		return slices.DeleteFunc(rest, loss.isEmpty)
	})
}

// HasWithdrawnLoss reports whether records have been removed from Losses since Open.
func (s *Store) HasWithdrawnLoss() bool { return s.lossWithdrawn.Load() }

// recheckLosses withdraws the losses that are not final if their records have been released or are readable.
func (s *Store) recheckLosses() {
	for _, x := range s.losses() {
		l := s.logByRef(x.Ref)
		if l == nil || x.Final {
			continue
		}
		// The drain has passed the released records. If it lacked any, it has called ConfirmLoss, and its gateway
		// reports them. Other replicas learn the offset seconds late, so their losses below it prove nothing.
		released := l.get(&l.released) // read first, since retention raises it together with the start
		l.withdrawLosses(offsets{l.StartOffset(), released})
		for at := max(x.First, l.StartOffset()); at <= x.Last; {
			read, _ := l.readTo(l.synced, at, nil, holeReadBytes)
			if at = batch.EndOffset(read); at == 0 {
				break
			}
		}
	}
}

// updateLosses applies change to the losses in State, and reports whether that made a difference.
func (s *Store) updateLosses(change func([]loss) []loss) bool {
	s.lossesMu.Lock()
	defer s.lossesMu.Unlock()
	before := s.losses()
	all := change(slices.Clone(before))
	s.lossesFinal.Store(!slices.ContainsFunc(all, func(l loss) bool { return !l.Final }))
	if slices.Equal(all, before) {
		return false
	}
	b, err := msgpack.Marshal(all)
	for err == nil && len(b) > MaxStateValue {
		all = joinLosses(all)
		b, err = msgpack.Marshal(all)
	}
	if err != nil {
		s.log.Error("failed to store a loss", incident.TaskFailed.Attr(), "error", err)
		return false
	}
	s.state.Put(lossesKey, b)
	s.lossesNew.Store(true)
	return true
}

func (l loss) isEmpty() bool { return l.First > l.Last && l.Unknown == 0 }

// addLoss adds x to the known losses, merging it with any that overlap or adjoin it.
func addLoss(all []loss, x loss) []loss {
	if x.isEmpty() {
		return all
	}
	var rest []loss
	for i, k := range all {
		switch {
		case k.Ref != x.Ref || k.Last+1 < x.First || x.Last+1 < k.First:
			rest = append(rest, k)
		case k.First <= x.First && x.Last <= k.Last && x.Unknown <= k.Unknown:
			all[i].Final = k.Final || x.Final
			return all
		default:
			x = x.merge(k)
		}
	}
	return append(rest, x)
}

// merge returns a loss that covers both l and k.
func (l loss) merge(k loss) loss {
	if k.First < l.First || k.Last > l.Last {
		l.Intact += k.Intact // otherwise all of k is lost
	}
	l.Intact += max(0, k.First-l.Last-1, l.First-k.Last-1)
	l.Dismissed = l.Dismissed && k.Dismissed
	l.Final = l.Final || k.Final || l.Intact > 0 // it is no longer known which records are the intact ones
	l.Epoch = min(l.Epoch, k.Epoch)
	l.Age = min(l.Age, k.Age)
	l.First = min(l.First, k.First)
	l.Last = max(l.Last, k.Last)
	l.Unknown = max(l.Unknown, k.Unknown)
	return l
}

// joinLosses merges the two losses of a partition that are closest to each other. If no
// partition has two, it removes the oldest loss.
func joinLosses(all []loss) []loss {
	from := 0
	to := 0
	least := int64(math.MaxInt64)
	for i, a := range all {
		for k, b := range all[:i] {
			if gap := max(a.First-b.Last, b.First-a.Last); a.Ref == b.Ref && gap < least {
				from = k
				to = i
				least = gap
			}
		}
	}
	if to > 0 {
		all[to] = all[to].merge(all[from])
	}
	return slices.Delete(all, from, from+1)
}

func (s *Store) losses() (all []loss) {
	if err := msgpack.Unmarshal(s.state.Get(lossesKey), &all); err != nil {
		return nil
	}
	return all
}

// SetWithoutReplicas declares that no other gateway has replicas of this store's logs, so any records the
// disk loses are permanently gone. It is called on a standalone gateway, after
// Release has been called on all logs.
//
// If the disk lost records at the end of a log that had already been drained or dropped, the log resumes
// after them. Otherwise new records would reuse their offsets, and the upstream would treat them as
// duplicates. Unless the store was closed cleanly, it is unknown whether more records followed.
//
// It returns the error from [Store.Commit] if a log cannot be moved forward.
func (s *Store) SetWithoutReplicas() error {
	for _, l := range s.Logs() {
		at := l.get(&l.knownEnd)
		if at <= l.EndOffset() {
			continue
		}
		s.log.Warn("the disk lost drained or dropped records at the end of a log: the log continues after them", "partition", l.Partition(), "end", l.EndOffset(), "next", at)
		l.mu.Lock()
		if !s.opened.Clean && l.tailUnknown == 0 {
			l.tailFirst = at
			l.tailNext = at
			l.tailUnknown = s.cfg.SegmentBytes
		}
		l.mu.Unlock()
		if _, err := s.Commit(Entry{Log: l, Reset: true, Offset: at}); err != nil {
			return fmt.Errorf("%s: skip past the drained records: %w", l.Partition(), err)
		}
	}
	s.unreplicated.Store(true)
	s.wake()
	return nil
}

// reportUnreadable counts the damage that a reader has hit. Without replicas, it also adds the records to Losses.
func (l *Log) reportUnreadable(err error) {
	c, ok := errors.AsType[*CorruptError](err)
	if !ok {
		return
	}
	l.mu.Lock()
	if c.FirstOffset >= l.damagedEnd && !errors.Is(err, errNoBatch) { // Open counts missing batches
		l.damagedEnd = c.LastOffset + 1
		l.store.stats.damaged.Add(1)
	}
	l.mu.Unlock()
	if l.store.unreplicated.Load() {
		l.store.AddLoss(l.Partition(), c.FirstOffset, c.LastOffset)
	}
}

// findLostEnds finds the lanes that have lost their last commits after an unclean shutdown. There are two
// kinds of evidence: the manifest records a later commit, or the newest segment is sealed and its successor
// is missing (a lane only seals a segment in order to start the next). It is unknown how many records each
// log had in the missing part, or received after the manifest was written.
//
// An unidentifiable file may be the missing segment, or a damaged spare slot, in which case nothing is lost. A file
// that is full of zeros, or that a torn roll can explain, counts as spare and proves nothing.
func (s *Store) findLostEnds(files []slotInfo) {
	if s.opened.Clean {
		return // the end of every log is known
	}
	gone, unidentified := lostFiles(files, s.manifest)
	s.maxLostBytes = s.pool.total + gone*s.cfg.SegmentBytes
	if len(files) == 0 {
		s.maxLostBytes = s.pool.maxBytes
	}
	for _, ln := range s.lanes {
		unknown := (gone + unidentified) * s.cfg.SegmentBytes
		sure := gone > 0
		switch {
		case ln.active != nil:
			unknown = ln.missingBytes()
			sure = unknown > 0
		case len(files) == 0:
			unknown = s.maxLostBytes
			sure = true
		}
		if ln.lostEnd {
			unknown = max(unknown, s.cfg.SegmentBytes)
			sure = true
		}
		for _, l := range s.Logs() {
			if l.lane != ln || unknown == 0 {
				continue
			}
			if len(l.epochs) == 0 && l.tailNext == 0 { // the log never had a batch
				continue
			}
			if l.tailNext == 0 {
				l.tailFirst = l.end
				l.tailNext = l.end
			}
			l.tailUnknown = unknown
			if sure {
				ln.damaged.Store(true)
			}
		}
	}
}

// lostFiles returns the number of files that are missing or too short to hold anything, and the number that
// cannot be identified. The manifest records the file count, and files created since are numbered
// consecutively.
func lostFiles(files []slotInfo, w *manifest) (gone, unidentified int64) {
	next := int64(0)
	for _, f := range files {
		next = max(next, int64(f.slot)+1)
		switch {
		case f.size < 2*segment.PageSize:
			gone++
		case f.damaged != nil:
			unidentified++
		}
	}
	expected := int64(w.Slots) + max(0, next-int64(w.NextSlot))
	return gone + max(0, expected-int64(len(files))), unidentified
}

// missingBytes returns the number of bytes missing from the end of the active segment's file. It is only called
// by Open.
func (ln *lane) missingBytes() int64 {
	h, err := readHeader(ln.file)
	if err != nil {
		return 0
	}
	return max(0, int64(h.SizeBytes)-ln.active.size)
}

// findLosses searches damaged logs for lost records once SetWithoutReplicas has been called. If it fails, the
// next call retries.
func (s *Store) findLosses() error {
	if !s.unreplicated.Load() {
		return s.saveLosses()
	}
	unclean := s.Unclean()
	for _, l := range s.Logs() {
		if !l.hasLostEnd() && !slices.Contains(unclean, l.Partition()) {
			continue
		}
		if err := s.findLossesOf(l); err != nil {
			return fmt.Errorf("%s: %w", l.Partition(), err)
		}
	}
	if err := s.saveLosses(); err != nil || len(unclean) == 0 {
		return err
	}
	return s.ForgetUnclean()
}

// MarkDrained keeps the records below offset out of Losses if Open found them missing at the end of the log. Unlike
// Release, it does not make [Store.SetWithoutReplicas] reset the log.
func (l *Log) MarkDrained(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tailFirst = max(l.tailFirst, min(offset, l.tailNext))
}

func (l *Log) hasLostEnd() bool { return l.get(&l.tailNext)+l.get(&l.tailUnknown) > 0 }

func (s *Store) findLossesOf(l *Log) error {
	l.mu.Lock()
	end := loss{First: l.tailFirst, Last: l.tailNext - 1, Unknown: l.tailUnknown, Final: true}
	l.tailNext = 0
	l.tailUnknown = 0
	l.mu.Unlock()
	l.reportLoss(end)
	for at := l.get(&l.released); ; {
		first, last, ok, err := l.Hole(at)
		if err != nil || !ok {
			return err
		}
		s.AddLoss(l.Partition(), first, last)
		at = last + 1
	}
}

// saveLosses makes new losses durable. They may be too large to fit in the padding of a commit.
func (s *Store) saveLosses() error {
	if !s.lossesNew.Swap(false) {
		return nil
	}
	err := s.state.Sync(lossesKey)
	if err != nil {
		s.lossesNew.Store(true)
	}
	return err
}
