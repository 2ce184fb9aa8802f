package ingest

import "cistern/segstore/batch"

// Watcher follows the records of one partition from Append to their results, in the order that they have in the log.
// Its methods are called with a lock held, and must not block.
type Watcher interface {
	// Queued is called for each record that is accepted, before its commit can start. It must not retain r. It reports
	// whether a subscriber can't have the record before that commit, which then does not wait for other records.
	Queued(from Sender, r *batch.Record) (isAwaited bool)
	// Completed is called when the oldest records that are still queued have their results. end is the offset after
	// the last of them, or -1 if that is unknown, or if some have been withdrawn.
	Completed(records int, end int64, err error)
}

// tellWatcher passes on the result of a batch. c.mu must be held.
func (s *sentBatch) tellWatcher() {
	w := s.partition.watcher
	if w == nil {
		return
	}
	end := int64(-1)
	if s.Err == nil && s.BaseOffset >= 0 {
		end = s.BaseOffset + int64(s.appended)
	}
	w.Completed(int(s.appended), end, journalError(s.Err))
}
