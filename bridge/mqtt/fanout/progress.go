package fanout

import "cistern/gossip/metadata"

// Progress is how far a reader has come in a partition.
type Progress struct {
	Next   int64 // the reader was offered all records below this offset that it needs
	IsLive bool  // it keeps up with the partition's live tail

	// The start offset and the high watermark of the partition; 0 while it can't be read.
	Start, End int64
	Log        Log // nil while the partition can't be read
}

// Progress returns the reader's progress in a partition. ok is false if no subscription reads the partition, or if its first
// offset there is not known yet. With it, a Subscriber can order the messages of several partitions.
//
// Progress needs the fan-out's lock, and doesn't take it. So call it only within Subscriber.Deliver, for a delivery that is
// neither retained nor shared.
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
		for _, a := range sub.absent {
			if a.id == id && a.from >= 0 {
				return Progress{Next: a.from}, true
			}
		}
	}
	return p, false
}

// progress is like position, but Fanout.mu is only held for reading, so the reader's tail may be running. That tail writes next,
// and removes the reader before it passes a record that the reader has refused.
func (pr *partitionReader) progress() Progress {
	if t := pr.tail.Load(); t != nil {
		if next := t.next.Load(); pr.tail.Load() == t {
			return Progress{Next: next, IsLive: t == pr.partition.live}
		}
	}
	return Progress{Next: pr.next}
}

// IsAwaited reports whether a connected subscriber, for which counts returns true, has yet to be offered a record on a topic.
// The members of a shared subscription count if this gateway serves it. counts must not call the Fanout.
func (f *Fanout) IsAwaited(topic string, at metadata.PartitionID, offset int64, counts func(s Subscriber, isExact bool) bool) bool {
	f.mu.Lock() // not only for reading, since it reads the positions
	defer f.mu.Unlock()
	for _, sub := range f.tree.match(nil, topic) {
		if s := sub.in(f.partitions[at]); s != nil && offset < max(s.position(), s.from) {
			continue
		}
		subscribers := []Subscriber{sub.reader.s}
		if share, isShared := sub.reader.s.(*Share); isShared {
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
