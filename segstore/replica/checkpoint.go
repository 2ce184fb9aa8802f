package replica

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// checkpoint is the state of a replica that is stored beside its log. It is written together with the
// next commit, so after a crash it may be old. Then the high watermark is lower than it was, and the
// producers of later batches are read from the log.
type checkpoint struct {
	HighWatermark int64
	producers     []byte // nil if the checkpoint was never stored
}

const (
	checkpointVersion  = 1
	checkpointHeader   = 9 // bytes: version, high watermark
	checkpointInterval = time.Second
)

func checkpointKey(id metadata.PartitionID) string { return "replica/" + id.String() }

func loadCheckpoint(s *segstore.State, id metadata.PartitionID) (checkpoint, error) {
	b := s.Get(checkpointKey(id))
	if b == nil {
		return checkpoint{}, nil
	}
	if len(b) < checkpointHeader || b[0] != checkpointVersion {
		return checkpoint{}, fmt.Errorf("state %s: %w", checkpointKey(id), segstore.ErrFormat)
	}
	return checkpoint{HighWatermark: int64(binary.BigEndian.Uint64(b[1:])), producers: b[checkpointHeader:]}, nil
}

func (c checkpoint) put(s *segstore.State, id metadata.PartitionID) {
	s.Put(checkpointKey(id), c.encode())
}

func (c checkpoint) encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte{checkpointVersion}, uint64(c.HighWatermark))
	return append(b, c.producers...)
}

// StoredHighWatermark returns the high watermark in a log's checkpoint, or 0 if it has none that can be read. The true one
// was at least as high.
func StoredHighWatermark(s *segstore.Store, id metadata.PartitionID) int64 {
	c, _ := loadCheckpoint(s.State(), id)
	return c.HighWatermark
}

// Unclean returns the partitions that lost confirmed records on this gateway's flash: their log is
// damaged, or ends below the stored high watermark. See MayLackEnd for what the gateway must report when it
// registers.
func Unclean(s *segstore.Store) []metadata.PartitionID {
	lost := s.Unclean()
	for _, log := range s.Logs() {
		if endsEarly(s, log) && !slices.Contains(lost, log.Partition()) {
			lost = append(lost, log.Partition())
		}
	}
	return lost
}

// MayLackEnd reports whether a partition from [Unclean] may have lost records without a trace, at the end of its log. The
// gateway must then leave its ISRs. Otherwise the log only has known gaps, like those that the scrub finds: the replica
// repairs them from the others, and may lead meanwhile.
func MayLackEnd(s *segstore.Store, id metadata.PartitionID) bool {
	log := s.Log(id)
	return log == nil || !log.HasOnlyPackDamage() || endsEarly(s, log)
}

// endsEarly reports whether a log ends below its stored high watermark.
func endsEarly(s *segstore.Store, log *segstore.Log) bool {
	c, err := loadCheckpoint(s.State(), log.Partition())
	return err == nil && c.HighWatermark > log.EndOffset()
}
