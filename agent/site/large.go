package site

import (
	"fmt"

	"cistern/gossip/base/human"
	"cistern/segstore"
)

// segmentReserve is the part of a segment that is reserved for its snapshot of the journal's state and its
// footer.
const segmentReserve = 1 << 20

// CheckLarge implements ingest.Config.CheckLarge. It returns an error if any gateway of the site can't store
// a batch of this size, because each of them may be assigned a replica.
func (s *ReplicatedSite) CheckLarge(batchBytes int) error {
	if err := checkSegment(s.name, s.config.Internal.SegmentBytes, batchBytes); err != nil {
		return err
	}
	for _, m := range s.Quorum.Image().Members {
		if err := s.checkPeerSegments(m.Name, batchBytes); err != nil {
			return err
		}
	}
	return nil
}

// checkPeerSegments returns an error if gossip shows that a gateway can't store a batch that is larger than
// metadata.MaxClientBatchBytes.
func (s *ReplicatedSite) checkPeerSegments(gateway string, batchBytes int) error {
	for _, m := range s.Gossip.Members() {
		if m.Name == gateway {
			return checkSegment(gateway, m.Meta.SegmentBytes, batchBytes)
		}
	}
	return nil
}

// SmallestStore returns the lowest limit on the size of a store, among the gateways that gossip theirs.
func (s *ReplicatedSite) SmallestStore() int64 {
	smallest := s.storeBytes
	for _, m := range s.Gossip.Members() {
		if m.Meta.StoreBytes > 0 && m.State.Present() {
			smallest = min(smallest, m.Meta.StoreBytes)
		}
	}
	return smallest
}

// checkSegment returns an error if a large batch does not fit the segments of a gateway.
func checkSegment(gateway string, segmentBytes int64, batchBytes int) error {
	if segmentBytes < min(int64(batchBytes)+segmentReserve, segstore.DefaultSegmentBytes) {
		return fmt.Errorf("gateway %s has segments of %s: its [storage] needs max_bytes of 48MiB", gateway, human.Bytes(segmentBytes))
	}
	return nil
}
