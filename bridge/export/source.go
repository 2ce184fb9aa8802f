package export

import (
	"context"
	"errors"
	"fmt"

	"cistern/bridge/drain"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// readBytes is the size of one read from a partition.
const readBytes = 1 << 20

// Source provides the records to export. It is either a running gateway or the data directory of a stopped
// one.
type Source interface {
	// Export passes the records that match q to the callback, each partition in order.
	Export(ctx context.Context, q transfer.Query, yield func(*transfer.Fragment) error) error
	// Move makes the drain skip exported records.
	Move(ctx context.Context, req transfer.MoveRequest) (transfer.MoveResult, error)
}

// Undrained, as the value of Query.From, stands for the first record that has not been sent upstream.
const Undrained = -1

// Log is the log of one partition. segstore.Log implements it.
type Log interface {
	Partition() metadata.PartitionID
	StartOffset() int64
	Read(offset int64, buf []byte, maxSize int) ([]byte, error)
}

// Read passes the records of a log that are in the given range to the callback. If a batch is only partly in
// the range, only that part is passed, since the drain may have sent the rest. Read strips the headers that
// only gateways use. shaper corrects the timestamps of records that were stored before the clock was set, and
// small batches that are stored uncompressed are compressed with codec. A [Fragment] is only valid until the
// callback returns.
//
// Records that are corrupt or were deleted by retention are reported in [Fragment.Lost] rather than as an error.
// Errors come from ctx, the log or the callback, or wrap a [*rebatch.DamageError] if a batch that has to be
// rebuilt is damaged.
func Read(ctx context.Context, log Log, in drain.Range, shaper *rebatch.Shaper, codec metadata.Codec, yield func(*transfer.Fragment) error) error {
	var read, batches []byte
	for next := in.From; next < in.To; {
		if err := ctx.Err(); err != nil {
			return err
		}
		p := transfer.Fragment{Partition: log.Partition(), First: next, Next: next, Batches: batches[:0]}
		var err error
		read, err = log.Read(next, read[:0], readBytes)
		lost, isLost := errors.AsType[*segstore.CorruptError](err)
		switch {
		case isLost:
			p.Lost, p.Next = lost.Error(), min(lost.LastOffset+1, in.To)
		case errors.Is(err, segstore.ErrOffsetOutOfRange) && log.StartOffset() > next:
			p.Lost, p.Next = "dropped by retention", min(log.StartOffset(), in.To)
		case err != nil:
			return err
		default:
			if err := addToPiece(&p, read, in.To, shaper, codec); err != nil {
				return err
			}
			batches = p.Batches
		}
		if p.Next == next {
			return nil
		}
		if err := yield(&p); err != nil {
			return err
		}
		next = p.Next
	}
	return nil
}

// addToPiece appends the batches in read to p, up to offset to. It skips records that p already has.
func addToPiece(p *transfer.Fragment, read []byte, to int64, shaper *rebatch.Shaper, codec metadata.Codec) error {
	for len(read) > 0 {
		h, one, rest, err := batch.Cut(read)
		from, next := max(h.BaseOffset, p.Next), min(h.NextOffset(), to)
		if err != nil || from >= next {
			return err
		}
		shaper.Correct(one)
		part, err := shaper.Next(one, nil, rebatch.Options{From: from, MaxRecords: int32(next - from), StreamCodec: codec})
		if err != nil {
			return fmt.Errorf("splitting a batch at offset %d: %w", from, err)
		}
		one, h = part.Bytes, part.Header
		as := batch.Rewrite{BaseOffset: h.BaseOffset, LeaderEpoch: h.LeaderEpoch, Producer: h.Producer}
		if p.Batches, err = as.Apply(p.Batches, one); err != nil {
			return err
		}
		if p.Records == 0 {
			p.First = h.BaseOffset
		}
		p.Next, p.Records, read = h.NextOffset(), p.Records+int64(h.Count), rest
	}
	return nil
}
