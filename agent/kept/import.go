package kept

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/logreader"
	"cistern/segstore/replica"
)

// This file copies the records that only this gateway has to the site's queues, and then deletes them here. After a crash it copies
// some of them again, which both queues recognize.

// ownLogs returns the logs with such records, oldest first: the orphaned queues, and the rejected messages of 0.10.0.
func (q *Queues) ownLogs() (logs []*segstore.Log) {
	for _, c := range q.cfg.Store.StreamsByAge() {
		isOwn := c.Name == metadata.RejectedStream || (metadata.IsOrphan(c.Name) && metadata.IsKept(c.Name))
		if !isOwn {
			continue
		}
		for _, n := range oldestFirst {
			if log := q.cfg.Store.Log(metadata.PartitionID{Stream: c.Name, Partition: n}); log != nil && log.StartOffset() < log.EndOffset() {
				logs = append(logs, log)
			}
		}
	}
	return logs
}

func holdsLetters(log *segstore.Log) bool {
	return metadata.Origin(log.Partition().Stream) == metadata.DeadLettersStream
}

// Unreplicated returns the number of dead letters and rejected messages that only this gateway has.
func (q *Queues) Unreplicated() (letters, messages int64) {
	letters = q.old.records.Load()
	for _, log := range q.ownLogs() {
		waiting := max(0, log.EndOffset()-max(log.StartOffset(), loadBookmark(q.cfg.Store, log.Partition()).Start))
		if holdsLetters(log) {
			letters += waiting
		} else {
			messages += waiting
		}
	}
	return letters, messages
}

// importWait is how long an operator's request waits for an import.
const importWait = 5 * time.Second

// AwaitImports waits a limited time until this gateway has no records to itself. It returns an error if it still has some, so
// that a command that finds the queues empty does not say that there are none.
func (q *Queues) AwaitImports(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, q.cfg.Table.Timeout(importWait))
	defer cancel()
	for {
		letters, messages := q.Unreplicated()
		switch problem := q.old.problem(); {
		case problem != "":
			return fault.Conflict.Errorf("the dead letters of an earlier version can't be read: %s", problem)
		case letters+messages == 0:
			return nil
		case retry.Sleep(ctx, 50*time.Millisecond) != nil:
			return fault.Unavailable.Errorf("this gateway has yet to replicate %s; see `cistern status`", human.Plural(letters+messages, "kept record"))
		}
	}
}

// runImports imports whatever turns up, until ctx is canceled.
func (q *Queues) runImports(ctx context.Context) {
	for lastError := ""; ; {
		err := q.old.migrate(ctx, q.Letters)
		for _, log := range q.ownLogs() {
			err = cmp.Or(err, q.importLog(ctx, log))
		}
		if err != nil && ctx.Err() == nil && err.Error() != lastError {
			lastError = err.Error()
			q.cfg.Logger.Warn("kept records can't be replicated yet; trying again", "error", err)
		}
		if retry.Sleep(ctx, retry.UntilNext(checkInterval)) != nil {
			return
		}
	}
}

func (q *Queues) importLog(ctx context.Context, log *segstore.Log) error {
	store := q.cfg.Store
	id := log.Partition()
	mark := loadBookmark(store, id)
	mark.Start = max(mark.Start, log.StartOffset())
	mark.Producer = cmp.Or(mark.Producer, replica.NewGatewayID())
	for mark.Start < log.EndOffset() {
		if err := mark.save(store, id); err != nil {
			return err
		}
		log.Release(mark.Start)
		reader := &logreader.Reader{Log: log, Next: mark.Start, MaxBytes: readBytes}
		var err error
		if holdsLetters(log) {
			err = q.importLetters(ctx, reader)
		} else {
			err = q.importMessages(ctx, reader, mark.Producer)
		}
		if err = cmp.Or(err, reader.Err); err != nil {
			return err
		}
		mark.Start = reader.Next
	}
	if _, err := store.Commit(segstore.Entry{Log: log, Reset: true, Offset: log.EndOffset()}); err != nil {
		return err
	}
	if id.Stream == metadata.RejectedStream { // package uplink removes orphaned streams
		return store.Remove(id.Stream)
	}
	return nil
}

// importLetters imports the records of one read.
func (q *Queues) importLetters(ctx context.Context, reader *logreader.Reader) error {
	for r, gap := range reader.Step() {
		if gap != nil {
			q.cfg.logLoss(gap)
		} else if err := q.Letters.append(ctx, noteOf(r), r.Value); err != nil {
			return err
		}
	}
	return nil
}

// importMessages imports the records of one read. producer is for the messages that have no ID yet.
func (q *Queues) importMessages(ctx context.Context, reader *logreader.Reader, producer int64) error {
	m := q.Messages
	if m.measure() == 0 {
		return errors.New("the site has no space for more rejected messages: send or delete those that it has")
	}
	if err := m.create(ctx); err != nil {
		return err
	}
	var header batch.Header
	reader.Select = func(b *logreader.Batch) bool { header = b.Header; return true }
	results := make(ingest.Results, maxStepMessages)
	appended := 0
	for r, gap := range reader.Step() {
		if gap != nil {
			q.cfg.logLoss(gap)
			continue
		}
		if appended == cap(results) {
			break
		}
		id, _ := idOf(&header, r)
		if id.producer == 0 {
			id = messageID{producer, r.Offset}
		}
		r.Headers = slices.Insert(withoutKeptID(r).Headers, 0, batch.RecordHeader{Key: record.HeaderKeptID, Value: []byte(id.String())})
		if err := q.cfg.Records.Append(ctx, m.id(arrivals), r, results, 0); err != nil {
			return err
		}
		appended++
	}
	for range appended {
		select {
		case err := <-results:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (c *Config) logLoss(gap *logreader.Gap) {
	c.Logger.Error("kept records were lost on disk", incident.DiskDamage.Attr(), "records", gap.To-gap.From, "error", gap.Cause)
}
