package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// divergedWait is how long a replica waits for a leader that has all of its confirmed records. Another
// election may bring one.
const divergedWait = 10 * time.Second

// neededWait is how long a replica that has diverged after an unclean election waits while the site needs this gateway. Others
// are usually in sync before that. But two gateways may wait for each other.
const neededWait = 5 * time.Minute

// streamKey is the key under which the store keeps the site's id of a log's stream.
func streamKey(id metadata.PartitionID) string { return "stream/" + id.String() }

// checkStream checks that the logs under a stream's name belong to the site's stream with this id.
// If the site has deleted that stream and created another of the same name, the old logs are set
// aside.
func (m *Manager) checkStream(name string, id uint64) error {
	if m.checked[name] == id {
		return nil
	}
	isFormer := false
	c, _ := m.cfg.Store.Stream(name)
	for n := range c.Partitions {
		kept := m.cfg.Store.State().Get(streamKey(metadata.PartitionID{Stream: name, Partition: n}))
		isFormer = isFormer || len(kept) == 8 && binary.BigEndian.Uint64(kept) != id
	}
	if isFormer {
		if err := m.setAside(name); err != nil {
			return err
		}
	}
	m.checked[name] = id
	return nil
}

// FreeName frees the name of a stream for new, empty logs. A stream without records is
// removed. One with records is set aside, under the name that FreeName returns.
func FreeName(store *segstore.Store, stream string) (aside string, err error) {
	if err = store.Remove(stream); errors.Is(err, segstore.ErrNotEmpty) {
		return store.SetAside(stream)
	}
	return "", err
}

// TruncateUnconfirmed truncates the replicas in a store to their stored high watermarks. It is for a gateway that was
// removed from a site with all confirmed records, and no Manager may run. The site has the records behind the high
// watermark, perhaps at other offsets, or has never confirmed them. Streams without acks=all keep all records.
func TruncateUnconfirmed(store *segstore.Store) error {
	for _, log := range store.Logs() {
		id := log.Partition()
		stream, _ := store.Stream(id.Stream)
		c, err := loadCheckpoint(store.State(), id)
		if err != nil {
			return err
		}
		to := max(c.HighWatermark, log.StartOffset())
		isReplica := !metadata.IsOfGateway(id.Stream) && !strings.HasPrefix(id.Stream, metadata.ParkedPrefix)
		if !isReplica || stream.Acks != metadata.AcksAll || to >= log.EndOffset() {
			continue
		}
		if _, err := store.Commit(segstore.Entry{Log: log, Truncate: true, Offset: to}); err != nil {
			return fmt.Errorf("removing the unconfirmed end of %s: %w", id, err)
		}
	}
	return nil
}

// setAside closes a stream's replicas here, and frees the stream's name.
func (m *Manager) setAside(name string) error {
	m.close(name)
	aside, err := FreeName(m.cfg.Store, name)
	if err != nil || aside == "" {
		return err
	}
	m.log.Warn("the site has a new stream of this name: the records of the old one are kept under another name, and drained from there", "stream", name, "kept_as", aside)
	for _, log := range m.cfg.Store.Logs() {
		if log.Partition().Stream == aside {
			log.SetHighWatermark(log.EndOffset()) // it has no leader that would move it
		}
	}
	return nil
}

// close closes a stream's replicas here, until Apply opens its logs again.
func (m *Manager) close(stream string) {
	for _, l := range m.all() {
		if l.id.Stream != stream {
			continue
		}
		m.mu.Lock()
		delete(m.locals, l.id)
		m.mu.Unlock()
		l.mu.Lock()
		l.save() // the high watermark stays with the log under its new name
		l.closed = true
		l.mu.Unlock()
		l.apply(nil, m.Image(), 0)
	}
}

// Diverged reports whether the logs here should be set aside at the next start. The gateway then starts
// with empty logs, as with a new card. Diverged is true if a leader has lacked confirmed records of a
// replica here for divergedWait, unless a partition needs this gateway as its last in-sync replica.
func (m *Manager) Diverged() bool {
	if m.isNeeded.Load() {
		return false
	}
	return slices.ContainsFunc(m.all(), func(l *local) bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.divergedSince > 0 && m.now()-l.divergedSince >= divergedWait
	})
}

// needs reports whether a partition needs a gateway as its last in-sync replica.
func needs(image *metadata.Image, gateway metadata.NodeID) bool {
	for _, s := range image.Streams {
		for i := range s.Partitions {
			if p := &s.Partitions[i]; len(p.ISR) == 1 && p.InISR(gateway) || slices.Contains(p.LastISR, gateway) {
				return true
			}
		}
	}
	return false
}

// isStillNeeded reports whether the log has diverged for neededWait, and a partition still needs this gateway. The mutex is
// held.
func (l *local) isStillNeeded() bool {
	return l.divergedSince > 0 && l.m.now()-l.divergedSince >= neededWait && l.m.isNeeded.Load()
}

// noteDiverged notes since when the leader's answers fail with ErrDiverged. err is nil for a good
// answer.
func (l *local) noteDiverged(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !errors.Is(err, ErrDiverged):
		l.divergedSince = 0
	case l.divergedSince == 0:
		l.divergedSince = l.m.now()
	}
}

// truncateTail truncates a log to its high watermark when the site has no replica here any more. The
// high watermark does not move then, and retention frees nothing above it.
func (l *local) truncateTail() {
	l.mu.Lock()
	hw := l.p.HighWatermark()
	due := l.left && !l.closed && !l.truncating && hw < l.log.EndOffset()
	l.truncating = l.truncating || due
	l.mu.Unlock()
	if !due {
		return
	}
	cut := segstore.Entry{Log: l.log, Truncate: true, Offset: hw, Admit: func(*batch.Header, int64) (int32, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		return 0, l.p.AdmitLeave()
	}}
	l.m.cfg.Store.Submit(&segstore.Group{Entries: []segstore.Entry{cut}, Done: func(*segstore.Group) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.truncating = false
	}})
}
