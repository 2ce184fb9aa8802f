package agent

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// `cistern drain retry` sends quarantined records again. The drain reads each file as the log of a separate
// partition, with a cursor in the store's state. A file with a cursor is being sent, also after a restart. The files
// of a partition are sent one at a time, the oldest first.
//
//	order     cursor saved ─▶ sent ─▶ cursor at the end ─▶ file deleted ─▶ cursor deleted
//	refused   the record is added to a log behind the file, and the cursor moves past it
//
// After a crash at any point each record is in one place. The only exception is a record that was just refused: see
// removeDuplicates.

// sentAs returns the partition of a file in the drain. It is the same for copies of a card.
func (f *quarantineFile) sentAs() metadata.PartitionID {
	return metadata.PartitionID{Stream: fmt.Sprintf("%s%013x.%s", metadata.RetryPrefix, f.identity(), f.partition.Stream), Partition: f.partition.Partition}
}

// identity returns a number that is unique for the file's records.
func (f *quarantineFile) identity() int64 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d", f.name(), f.first.offset, f.first.crc))
	return 1<<52 | int64(binary.BigEndian.Uint64(sum[:])>>12) // in the range of the drain's producer ids
}

// isSent reports whether a file is being sent again.
func (q *quarantine) isSent(f *quarantineFile) bool {
	return q.state != nil && len(q.state.Get(drain.StateKey(f.sentAs()))) > 0
}

// startRetry starts to send the files of a partition again, and returns the number of records. to is the target of the
// live flow. If files of the partition are being sent already, startRetry changes nothing.
func (q *quarantine) startRetry(p metadata.PartitionID, to drain.Target) (records int64, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	files := slices.DeleteFunc(q.of(p), func(f *quarantineFile) bool { return !q.canBeSent(f) })
	for _, f := range files {
		if q.isSent(f) {
			records += f.records
		}
	}
	if records > 0 {
		return records, nil
	}
	for _, f := range files {
		f.isOpen = false
		c := drain.NewCursor(0)
		c.Target, c.LogEpoch, c.Seed, c.Producer = to, drain.EpochForeign, f.identity(), f.identity()
		if err := q.state.PutSync(drain.StateKey(f.sentAs()), drain.EncodeCursor(c)); err != nil {
			return records, err
		}
		records += f.records
	}
	return records, nil
}

// canBeSent reports whether a file has records, and is not damaged.
func (q *quarantine) canBeSent(f *quarantineFile) bool {
	if f.records == 0 || !f.isSingle() {
		return f.records > 0
	}
	b, err := q.batchAt(f, 0)
	if err == nil {
		_, err = batch.Verify(b)
	}
	return err == nil
}

// wake has retryQuarantined call advanceRetries now.
func (q *quarantine) wake() {
	select {
	case q.wakeUp <- struct{}{}:
	default:
	}
}

// retryQuarantined sends quarantined records again when an operator has ordered it, until ctx ends.
func (a *Agent) retryQuarantined(ctx context.Context) error {
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	for {
		if err := a.advanceRetries(); err != nil {
			a.log.Warn("quarantined records can't be sent again now", "error", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-a.quarantine.wakeUp:
		case <-tick.C:
		}
	}
}

// advanceRetries adds the next file of each partition to the drain, and deletes files whose records are at the
// centre. The files of a paused partition wait.
func (a *Agent) advanceRetries() error {
	due, gone, err := a.quarantine.due()
	for _, id := range gone { // an operator has moved the file away; the cursor stays, in case the operator moves it back
		<-a.drain.Remove(id)
	}
	for _, f := range due {
		if drain.IsPaused(a.drainState().Get(drain.StateKey(f.partition))) { // perhaps at another gateway
			<-a.drain.Remove(f.sentAs())
			a.quarantine.forget(f.sentAs())
			continue
		}
		err = errors.Join(err, a.advance(f))
	}
	return err
}

// advance adds a file to the drain, or deletes the file if all of its records are at the centre.
func (a *Agent) advance(f *quarantineFile) error {
	id := f.sentAs()
	log, err := a.quarantine.openRetry(f)
	if err != nil {
		return err
	}
	if !a.drainsHere(id) {
		if err := a.drain.Add(log, drain.Term{Epoch: drain.EpochForeign}); err != nil {
			return err
		}
	}
	if at, _ := a.drain.Cursor(id); at < log.end {
		return nil
	}
	<-a.drain.Remove(id)
	if err := a.quarantine.remove(f); err != nil {
		return err
	}
	a.quarantine.wake() // for the partition's next file
	a.log.Info("quarantined records were sent again", "partition", f.partition, "records", f.records, "file", f.name()+batchSuffix)
	return nil
}

// due returns the next file to send of each partition. gone are the partitions in the drain whose files an operator
// has moved away.
func (q *quarantine) due() (due []*quarantineFile, gone []metadata.PartitionID, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	err = q.refresh()
	first := map[metadata.PartitionID]*quarantineFile{}
	isPresent := map[metadata.PartitionID]bool{}
	for _, f := range q.files {
		if f.records == 0 || !q.isSent(f) {
			continue
		}
		isPresent[f.sentAs()] = true
		if other := first[f.partition]; other == nil || f.compare(&other.quarantineName) < 0 {
			first[f.partition] = f
		}
	}
	for _, f := range first {
		due = append(due, f)
	}
	for id := range q.sent {
		if !isPresent[id] {
			gone = append(gone, id)
			delete(q.sent, id)
		}
	}
	return due, gone, err
}

// openRetry returns the log of a file for the drain.
func (q *quarantine) openRetry(f *quarantineFile) (*quarantineLog, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l := q.sent[f.sentAs()]; l != nil {
		return l, nil
	}
	l, err := q.openLog(f)
	if err != nil {
		return nil, err
	}
	at, err := drain.DrainedOffset(q.state.Get(drain.StateKey(l.id)), l)
	if err != nil {
		return nil, err
	}
	behind := func(o *quarantineFile) bool { return o.major == f.major && o.minor > f.minor }
	if err := q.removeDuplicates(f.partition, behind, func(r *batch.Record) (bool, error) { return l.has(r, at) }); err != nil {
		return nil, err
	}
	q.sent[l.id] = l
	return l, nil
}

// forget closes the log of a file that is not sent now. id is its partition in the drain.
func (q *quarantine) forget(id metadata.PartitionID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.sent, id)
}

// remove deletes a file that was sent, and then the drain's cursor.
func (q *quarantine) remove(f *quarantineFile) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.delete(f); err != nil {
		return err
	}
	key := drain.StateKey(f.sentAs())
	delete(q.sent, f.sentAs())
	_, err := q.state.Drop(key, func(other string) bool { return other == key })
	return err
}

// delete deletes a batch file and its .json file. If there are bytes behind the last whole batch, it renames the batch
// file instead: they may be records that flash has damaged.
func (q *quarantine) delete(f *quarantineFile) error {
	name := f.name()
	err := q.fs.Remove(q.path(name + reasonSuffix))
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		if q.sizes[name+batchSuffix] > f.bytes {
			err = q.fs.Rename(q.path(name+batchSuffix), q.path(name+".rest"))
			q.log.Error("the end of a file with quarantined records can't be read", "file", q.path(name+".rest"), "position", f.bytes)
		} else {
			err = q.fs.Remove(q.path(name + batchSuffix))
		}
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, suffix := range []string{reasonSuffix, batchSuffix} {
		delete(q.sizes, name+suffix)
	}
	delete(q.files, name)
	return q.fs.SyncDir(q.folder)
}

// restore sets the original partition of refused records. If they were sent again, it also sets their original
// offsets, and returns their file. The caller holds q.mu.
func (q *quarantine) restore(p *drain.Poison) (*quarantineFile, error) {
	id := p.Partition
	p.Partition.Stream, p.Batch = metadata.Origin(id.Stream), slices.Clone(p.Batch)
	if !metadata.IsRetry(id.Stream) {
		return nil, nil
	}
	l := q.sent[id]
	if l == nil {
		return nil, fmt.Errorf("the file that %s was sent from is gone", id)
	}
	first, epoch, err := l.origin(p.FirstOffset)
	if err != nil {
		return nil, err
	}
	p.FirstOffset, p.LastOffset = first, first+p.LastOffset-p.FirstOffset
	if len(p.Batch) >= batch.HeaderLen {
		batch.Stamp(p.Batch, first, epoch)
	}
	return l.file, nil
}

// removeDuplicates removes quarantined batches that the drain will send again. There are some if power failed after they
// were added, and before the drain's cursor moved past them. willSend reports whether the drain still has to send a record.
// The caller holds q.mu.
func (q *quarantine) removeDuplicates(p metadata.PartitionID, from func(f *quarantineFile) bool, willSend func(r *batch.Record) (bool, error)) error {
	for _, f := range q.of(p) {
		if f.isSingle() || f.isOpen || !from(f) {
			continue
		}
		for _, m := range f.newest {
			b, err := q.batchAt(f, m.at)
			if err != nil {
				return err
			}
			isDuplicate, err := willSend(firstRecord(b))
			if err != nil {
				return err
			}
			if !isDuplicate {
				continue
			}
			if err := q.markRemoved(f, m); err != nil {
				return err
			}
		}
	}
	return nil
}

func firstRecord(b []byte) *batch.Record {
	for r, err := range batch.Records(b, batch.DecodedBytesMax) {
		if err == nil {
			return &r
		}
	}
	return &batch.Record{Offset: -1}
}

// In a control batch this bit of the header's attributes is set. Such a batch has no records.
const (
	attributesAt = 22 // the attributes' low byte
	controlBit   = 1 << 5
)

// markRemoved removes a batch from a log by marking it as a control batch.
func (q *quarantine) markRemoved(f *quarantineFile, m batchMark) error {
	name := f.name() + batchSuffix
	b, err := q.batchAt(f, m.at)
	if err != nil {
		return err
	}
	size := q.sizes[name]
	if err := q.grow(name, m.at+attributesAt, []byte{b[attributesAt] | controlBit}); err != nil {
		return err
	}
	q.sizes[name] = size
	updated := &quarantineFile{quarantineName: f.quarantineName}
	if err := q.read(updated); err != nil {
		return err
	}
	q.files[f.name()] = updated
	if updated.records == 0 {
		return q.delete(updated)
	}
	return nil
}

// removeDuplicatesOf removes quarantined batches of log that the drain will send again. It is called before that drain
// begins.
func (a *Agent) removeDuplicatesOf(log *segstore.Log) error {
	p := log.Partition()
	a.quarantine.mu.Lock()
	defer a.quarantine.mu.Unlock()
	var d *drain.Drainer
	return a.quarantine.removeDuplicates(metadata.PartitionID{Stream: metadata.Origin(p.Stream), Partition: p.Partition}, func(f *quarantineFile) bool { return true },
		func(r *batch.Record) (bool, error) {
			if d == nil {
				var err error
				if d, err = storedDrainer(log, a.drainState(), drain.Term{Epoch: drain.EpochStored}); err != nil {
					return false, err
				}
			}
			left, err := d.Undrained(p, r.Offset+1)
			if err != nil || !slices.ContainsFunc(left, func(l drain.Range) bool { return l.From <= r.Offset && r.Offset < l.To }) {
				return false, err
			}
			b, err := log.Read(r.Offset, nil, 0)
			if err != nil {
				return false, nil // the drain can't read the record either
			}
			one, _, err := batch.Next(b)
			return err == nil && hasRecord(one, r), nil
		})
}

// RetryDrain implements status.DrainAdmin. On a site it asks the other gateways with quarantined records, too.
func (a *Agent) RetryDrain(ctx context.Context, o status.RetryOrder) (answer status.RetryAnswer, err error) {
	var others []string
	if a.site != nil && !o.Here {
		others = a.site.status(a.site.image()).GatewaysWithQuarantine()
	}
	if a.drain == nil && len(others) == 0 {
		return answer, status.ErrNoUplink
	}
	if a.drain != nil {
		if answer, err = a.retryHere(o); err != nil {
			return answer, err
		}
	}
	o.Here = true
	for _, r := range ask(a.site, others, func(c *status.Client) (status.RetryAnswer, error) { return c.RetryDrain(ctx, o) }) {
		answer.Done = append(answer.Done, r.answer.Done...)
		if r.err != nil {
			answer.Elsewhere = append(answer.Elsewhere, fmt.Sprintf("%s (%v)", r.gateway, r.err))
		}
	}
	return answer, nil
}

// retryHere sends the records in this gateway's quarantine again.
func (a *Agent) retryHere(o status.RetryOrder) (answer status.RetryAnswer, err error) {
	here := a.quarantine.partitions()
	for p := range here {
		if o.Stream != "" && o.Stream != p.Stream || o.Partition != status.AllPartitions && o.Partition != p.Partition {
			delete(here, p)
		}
	}
	if len(here) == 0 {
		_, err := a.selected(o.Stream, o.Partition)
		return answer, err
	}
	for _, p := range slices.SortedFunc(maps.Keys(here), metadata.PartitionID.Compare) {
		records, failed := a.quarantine.startRetry(p, a.liveTarget(p))
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", p, failed))
			continue
		}
		answer.Done = append(answer.Done, status.Retry{Partition: p.String(), Records: records})
		a.log.Info("sending quarantined records again, on an operator's order", "partition", p, "records", records)
	}
	a.quarantine.wake()
	a.drain.RetryNow()
	return answer, err
}

// liveTarget returns the target of a partition's live flow.
func (a *Agent) liveTarget(p metadata.PartitionID) drain.Target {
	c, err := drain.DecodeCursor(a.drainState().Get(drain.StateKey(p)))
	if err != nil {
		return drain.Target{} // it was never drained
	}
	return c.Target
}

// describeQuarantine adds the quarantined records to the status, and the progress of those that are sent again.
func (a *Agent) describeQuarantine(d *status.Document) {
	if d.Quarantine = a.quarantine.status(); d.Quarantine == nil {
		return
	}
	here := a.quarantine.partitions()
	for i := range d.Streams {
		s := &d.Streams[i]
		for k := range s.Partitions {
			if p := &s.Partitions[k]; s.Origin == "" {
				p.InQuarantine = here[metadata.PartitionID{Stream: s.Name, Partition: p.Partition}]
				s.InQuarantine += p.InQuarantine
			}
		}
	}
	if a.drain != nil {
		d.Quarantine.Retries = a.quarantine.retries(a.drain.Status().Partitions)
	}
}

// retries returns the number of records that are still to be sent again, and their state. running are the drain's
// partitions.
func (q *quarantine) retries(running []drain.PartitionStatus) (all []status.Retry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	left := map[metadata.PartitionID]int64{}
	for _, f := range q.files {
		if f.records > 0 && q.isSent(f) {
			left[f.partition] += f.records
		}
	}
	for p, records := range left {
		r := status.Retry{Partition: p.String(), Records: records, State: drain.StateWaiting}
		for _, s := range running {
			if metadata.IsRetry(s.Partition.Stream) && metadata.Origin(s.Partition.Stream) == p.Stream && s.Partition.Partition == p.Partition {
				r.Records, r.State, r.Error = records-s.Cursor, s.State, s.Reason
			}
		}
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b status.Retry) int { return cmp.Compare(a.Partition, b.Partition) })
	return all
}
