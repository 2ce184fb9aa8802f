package agent

import (
	"fmt"

	"cistern/gossip/human"
	"cistern/segstore"
)

// segmentReserve is the part of a segment that is left for its snapshot of the journal's state, and for its footer.
const segmentReserve = 1 << 20

// checkLarge implements ingest.Config.CheckLarge. Each gateway of the site may get a replica, so each has to take the batch.
func (a *Agent) checkLarge(batchBytes int) error {
	if err := checkSegment(a.config.Gateway.Name, a.config.Storage.SegmentBytes, batchBytes); err != nil || a.site == nil {
		return err
	}
	for _, m := range a.site.quorum.Image().Members {
		if err := a.site.checkLarge(m.Name, batchBytes); err != nil {
			return err
		}
	}
	return nil
}

// checkLarge returns an error if gossip shows that a gateway can't take a batch above metadata.ClientBatchBytesMax.
func (s *site) checkLarge(gateway string, batchBytes int) error {
	for _, m := range s.gossip.Members() {
		if m.Name == gateway {
			return checkSegment(gateway, m.Meta.SegmentBytes, batchBytes)
		}
	}
	return nil
}

// checkSegment returns an error if a large batch does not fit the segments of a gateway.
func checkSegment(gateway string, segmentBytes int64, batchBytes int) error {
	if segmentBytes < min(int64(batchBytes)+segmentReserve, segstore.SegmentBytesDefault) {
		return fmt.Errorf("gateway %s has segments of %s: remove segment_bytes from its [storage]", gateway, human.Bytes(segmentBytes))
	}
	return nil
}
