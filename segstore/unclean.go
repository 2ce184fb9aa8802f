package segstore

import (
	"encoding/binary"
	"fmt"
	"slices"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
)

// Unclean returns the partitions for which the disk has lost, or may have lost, acknowledged records. The
// cause is a disk that does not honor fsync, damage in the journal or in packed files, or a lost manifest.
// This gateway must not be considered in sync for these partitions unless [Log.HasOnlyPackDamage] is true.
// They remain unclean, even across restarts, until ForgetUnclean is called.
//
// The loss of records newer than the manifest may go undetected.
func (s *Store) Unclean() []metadata.PartitionID {
	var out []metadata.PartitionID
	for _, l := range s.Logs() {
		if l.unclean.Load() || l.lane.damaged.Load() {
			out = append(out, l.Partition())
		}
	}
	return out
}

// uncleanPacksOnly is the value stored under a log's uncleanKey if only packed files are damaged. Any other
// loss stores 1.
const uncleanPacksOnly = 2

// HasOnlyPackDamage reports whether the log is in [Store.Unclean] only because packed files are missing or
// damaged. In that case its end offset and leader epochs are intact, reads report each lost record, and Patch
// can restore it.
func (l *Log) HasOnlyPackDamage() bool {
	return !l.lane.damaged.Load() && slices.Equal(l.store.state.Get(l.uncleanKey()), []byte{uncleanPacksOnly})
}

// ForgetUnclean marks all partitions as clean. It is called once the other replicas' gateways treat the local
// replicas as new. It returns the errors of [State.Drop].
func (s *Store) ForgetUnclean() error {
	if _, err := s.state.Drop(uncleanKeys, func(string) bool { return true }); err != nil {
		return err
	}
	for _, l := range s.Logs() {
		l.unclean.Store(false)
	}
	for _, ln := range s.lanes {
		ln.damaged.Store(false)
	}
	return nil
}

func (l *Log) uncleanKey() string { return fmt.Sprint(uncleanKeys, l.ref) }

// setUnclean marks all logs in the lane as unclean. The mark becomes durable with the next commit.
func (ln *lane) setUnclean() {
	ln.damaged.Store(true)
	ln.store.state.Put(uncleanKeys+ln.name(), []byte{1})
}

// checkManifest compares the recovered journal with the manifest. If a lane ends before the manifest's last
// commit, the disk has lost commits. After a clean shutdown, each log must end exactly at the offset in the
// manifest. After a crash that lost commits, it must not end below that offset.
func (s *Store) checkManifest() {
	w := s.manifest
	if b := s.state.Get(startsKey); len(b) == 8 && binary.BigEndian.Uint64(b) > w.Starts { // a later Open could not write the manifest because the disk was full
		s.incarnation = binary.BigEndian.Uint64(b)
		w.Clean = false
	}
	s.opened.Clean = w.Clean
	for i, ln := range s.lanes {
		ln.damaged.Store(s.state.Get(uncleanKeys+ln.name()) != nil)
		if s.manifestMissing {
			ln.setUnclean()
		}
		if i >= len(w.Commits) || w.Commits[i] <= ln.syncedSeq.Load() {
			continue
		}
		ln.lostEnd = true
		s.log.Error("the disk lost acknowledged commits: the journal ends too early", incident.DiskDamage.Attr(), "lane", ln.name(), "end", ln.syncedSeq.Load(), "knownEnd", w.Commits[i])
		if !w.Clean {
			ln.setUnclean()
		}
		s.lostLogs = slices.DeleteFunc(slices.Clone(w.Logs), func(x logEnd) bool { return s.refs[x.Ref] != nil })
	}
	for _, x := range w.Logs {
		l := s.refs[x.Ref]
		if l == nil || x.End == l.end {
			continue
		}
		// After a clean shutdown any mismatch is a loss: if the log ends later, the disk lost a truncation.
		lostTail := l.lane.lostEnd && x.End > l.end
		if !w.Clean && !lostTail {
			continue
		}
		l.tailFirst = l.end
		l.tailNext = x.End
		s.log.Error("the disk lost acknowledged records: the log does not end at its known end", incident.DiskDamage.Attr(), "partition", l.Partition(), "end", l.end, "knownEnd", x.End)
		s.state.Put(l.uncleanKey(), []byte{1})
	}
	for _, l := range s.Logs() {
		l.unclean.Store(s.state.Get(l.uncleanKey()) != nil)
	}
}

// claimLostLog is called for a new log. If a lost log had the same name, the new log takes over reporting its
// records as lost, and the old one is dropped from the manifest. Store.mu must be held.
func (l *Log) claimLostLog() {
	s := l.store
	i := slices.IndexFunc(s.lostLogs, func(x logEnd) bool { return x.id() == l.Partition() })
	if i < 0 {
		return
	}
	l.mu.Lock()
	l.tailNext = s.lostLogs[i].End
	if !s.manifest.Clean {
		l.tailUnknown = s.maxLostBytes
	}
	l.mu.Unlock()
	s.lostLogs = slices.Delete(s.lostLogs, i, i+1)
	l.unclean.Store(true)
	s.state.Put(l.uncleanKey(), []byte{1})
}
