package uplink

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// SaveCursors saves the site's drain cursors in the store. If this gateway leaves the site or loses the
// quorum's file, its drain resumes from them with the same producer IDs. The IDs are derived from the log's
// seed, so a new seed is made durable immediately. So is a new target, which `cistern check` reads from the disk.
// before is the image from the previous call, or an empty image; unchanged partitions are skipped.
func SaveCursors(store *segstore.Store, gateway string, before, image *metadata.Image) error {
	state := store.State()
	mustSync := false
	self, _ := image.Member(gateway)
	for _, log := range store.Logs() {
		p := log.Partition()
		partition := image.Partition(p)
		if partition == nil {
			continue
		}
		key := drain.StateKey(p)
		drained := image.Drains[p]
		saved := len(state.Get(key)) > 0
		if saved && isUnchanged(before, image, p) {
			continue
		}
		if saved && partition.LeaderEpoch < log.LastEpoch() {
			continue // a gateway with a new quorum file receives the site's history, whose cursors lack later seeds
		}
		adopted := metadata.IsAdopted(p.Stream) // it gets no new records, so it needs no seed
		mayHaveDiverged := !partition.InISR(self.ID) && drained.LeaderEpoch > log.LastEpoch()
		if adopted {
			mayHaveDiverged = mayHaveDiverged && partition.Unclean > 0
		}
		if saved && mayHaveDiverged {
			continue // the site may have moved on without some of these records, and reused their offsets
		}
		cursor := siteCursor(store, image, p, 0)
		lacksSeed := isFromEarlierGeneration(drained, partition.LeaderEpoch) && !adopted
		if lacksSeed {
			cursor = drain.LearnSeed(cursor, partition.LeaderEpoch, logSeed(image, p))
		}
		if !bytes.Equal(state.Get(key), cursor) {
			was, _ := drain.LastTarget(state.Get(key))
			target, _ := drain.LastTarget(cursor)
			state.Put(key, cursor)
			hasNewSeed := lacksSeed || !saved
			mustSync = mustSync || hasNewSeed || target != was
		}
	}
	if !mustSync {
		return nil
	}
	return store.SaveState()
}

// isUnchanged reports whether a partition has the same state and cursor in both images. The partition must
// exist in image.
func isUnchanged(before, image *metadata.Image, p metadata.PartitionID) bool {
	was := before.Partition(p)
	a := before.Drains[p]
	b := image.Drains[p]
	sameState := was != nil && was.PartitionEpoch == image.Partition(p).PartitionEpoch && before.Streams[p.Stream].ID == image.Streams[p.Stream].ID
	return sameState && a.LeaderEpoch == b.LeaderEpoch && bytes.Equal(a.Cursor, b.Cursor)
}

// siteCursor returns the site's drain cursor for a partition. If the site has none, it returns a new cursor
// at start, with the seeds that this gateway has saved, so that gateways that have left the site send the
// same records with the same producer IDs.
func siteCursor(store *segstore.Store, image *metadata.Image, p metadata.PartitionID, start int64) []byte {
	if cursor := image.Drains[p].Cursor; len(cursor) > 0 {
		return cursor
	}
	return drain.ResetCheckpoint(store.State().Get(drain.StateKey(p)), start)
}

// isFromEarlierGeneration reports whether the site has no cursor for a partition, or one from before the site
// was re-formed. Such a cursor lacks the log's current seed.
func isFromEarlierGeneration(d metadata.Drain, leaderEpoch int32) bool {
	return len(d.Cursor) == 0 || d.LeaderEpoch/metadata.EpochGap < leaderEpoch/metadata.EpochGap
}

// restoreReleased sets the released offset of a site's log from the cursor that SaveCursors saved. Call it
// before the replicas run; they learn later offsets from the drainer.
func restoreReleased(store *segstore.Store, log *segstore.Log) error {
	saved := store.State().Get(drain.StateKey(log.Partition()))
	if len(saved) == 0 {
		return nil
	}
	next, err := drain.DrainedOffset(saved, log)
	if err != nil {
		return fmt.Errorf("%s: %w", log.Partition(), err)
	}
	log.Release(next)
	return nil
}

// logSeed returns the seed from which the drain derives the producer IDs for one of the site's partitions.
// Every replica can compute it, even after leaving the site.
func logSeed(image *metadata.Image, p metadata.PartitionID) int64 {
	s := image.Streams[p.Stream]
	if s == nil {
		return 0
	}
	sum := sha256.Sum256(fmt.Append(nil, image.Site, " ", image.Salt, " ", s.ID, " ", p.Partition))
	return int64(binary.BigEndian.Uint64(sum[:]) >> 1)
}
