package fanout

import "cistern/gossip/metadata"

// Progress describes how far a reader has advanced in a partition.
type Progress struct {
	Next   int64 // every record below this offset that the reader needs has been offered to it
	IsLive bool  // the reader is caught up with the partition's live tail

	// Start and End are the partition's start offset and high watermark, or 0 while it is unavailable.
	Start, End int64
	Log        Log // nil while the partition is unavailable
}

// Progress returns the reader's progress in a partition, which a Subscriber can use to order messages across
// partitions. ok is false if no subscription reads the partition, or if the first offset there is not known
// yet.
//
// Progress requires the Fanout's lock but does not acquire it. It may therefore be called only from
// Subscriber.Deliver, for a delivery that is neither retained nor shared.
func (r *Reader) Progress(id metadata.PartitionID) (p Progress, ok bool) {
	for _, pr := range r.partitions {
		if pr.partition.id == id {
			p = pr.progress()
			p.Log = pr.partition.log
			p.Start, p.End = p.Log.StartOffset(), p.Log.HighWatermark()
			return p, true
		}
	}
	for _, sub := range r.subscriptions {
		for _, a := range sub.unavailable {
			if a.id == id && a.from >= 0 {
				return Progress{Next: a.from}, true
			}
		}
	}
	return p, false
}

// progress is like position, but requires only the read lock on Fanout.mu, so the reader's tail may be
// running concurrently. That tail writes next, and detaches the reader before it moves past a record that the
// reader has rejected.
func (pr *partitionReader) progress() Progress {
	if t := pr.tail.Load(); t != nil {
		if next := t.next.Load(); pr.tail.Load() == t {
			return Progress{Next: next, IsLive: t == pr.partition.live}
		}
	}
	return Progress{Next: pr.next}
}

// IsAwaited reports whether the record at the given partition and offset has yet to be offered to a connected
// subscriber of topic for which counts returns true. Members of a shared subscription are considered if this
// gateway serves it. counts must not call back into the Fanout.
func (f *Fanout) IsAwaited(topic string, at metadata.PartitionID, offset int64, counts func(s Subscriber, exact bool) bool) bool {
	f.mu.Lock() // reading the positions requires the write lock
	defer f.mu.Unlock()
	for _, sub := range f.tree.match(nil, topic) {
		if s := sub.in(f.partitions[at]); s != nil && offset < max(s.position(), s.from) {
			continue
		}
		subscribers := []Subscriber{sub.reader.s}
		if share, shared := sub.reader.s.(*Share); shared {
			subscribers = share.subscribers()
		}
		for _, s := range subscribers {
			if counts(s, sub.Filter == topic) {
				return true
			}
		}
	}
	return false
}

func (s *Share) subscribers() (all []Subscriber) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, member := range s.members {
		all = append(all, member.reader.s)
	}
	return all
}
