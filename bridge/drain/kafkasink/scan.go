package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/retry"
	"cistern/segstore/batch"
)

// Limits of a backward search, in offsets before the end.
const (
	scanBackFirst = 1024
	// scanBackMax limits the search if other producers may have written since: it reads their batches, too.
	scanBackMax = 1 << 16
)

// search sets the cursor to the flow's last batch at the centre. Batches in
// doubt can only be behind the last acknowledged one: from c.CentreOffset on. If
// there are none, search checks that the acknowledged one is still there.
func (p centrePartition) search(ctx context.Context, c *drain.Cursor) error {
	end, err := p.endWhenReadable(ctx)
	if err != nil {
		return err
	}
	start, err := p.sink.client.Offset(ctx, p.leader, p.to.Topic, p.to.Partition, kafka.Earliest)
	if err != nil {
		return err
	}
	if c.InDoubt {
		found, err := p.scanForward(ctx, c, max(start, c.CentreOffset), end)
		if err != nil || found {
			return err
		}
	}
	kept, err := p.hasLastAcked(ctx, c, start, end)
	if err != nil || kept {
		return err
	}
	return p.searchAfterLoss(ctx, c, start, end)
}

// highWatermarkTimeout is the time for which a search waits for the high watermark.
const highWatermarkTimeout = 10 * time.Second

// endWhenReadable waits until the high watermark has reached the present log
// end offset, and returns the high watermark. A batch that was sent without a
// response may be in the leader's log, but not yet on all in-sync replicas.
func (p centrePartition) endWhenReadable(ctx context.Context) (int64, error) {
	logEnd, err := p.sink.client.LogEnd(ctx, p.leader, p.to.Topic, p.to.Partition)
	if err != nil && kafka.Code(err) == "" {
		return 0, err
	}
	pause := retry.Backoff{Min: busyBackoffMin, Max: busyBackoffMax}
	for deadline := time.Now().Add(highWatermarkTimeout); ; {
		end, err := p.sink.client.Offset(ctx, p.leader, p.to.Topic, p.to.Partition, kafka.Latest)
		if err != nil || end >= logEnd {
			return end, err
		}
		if time.Now().After(deadline) {
			return 0, fmt.Errorf("replicas of %s lag behind their leader: log end offset %d, high watermark %d", p.to, logEnd, end)
		}
		if err := pause.Sleep(ctx); err != nil {
			return 0, err
		}
	}
}

// searchBefore searches the flow's batches before the offset at which this gateway began to write to the
// target. Another gateway with a copy of this card may have sent them.
func (p centrePartition) searchBefore(ctx context.Context, c *drain.Cursor) error {
	start, err := p.sink.client.Offset(ctx, p.leader, p.to.Topic, p.to.Partition, kafka.Earliest)
	if err != nil {
		return err
	}
	ours, err := p.scanBackward(ctx, c, max(start, c.CentreOffset-scanBackMax), c.CentreOffset)
	if err == nil && ours.next > c.Position {
		ours.moveCursor(c)
	}
	return err
}

// scanForward moves the cursor behind the last of the flow's batches in [from, end), if there is one. It
// stops after scanBackMax offsets without a batch of the flow.
func (p centrePartition) scanForward(ctx context.Context, c *drain.Cursor, from, end int64) (found bool, err error) {
	for from < end {
		next := min(end, from+scanBackMax)
		ours, err := p.scanRange(ctx, c, from, next)
		if err != nil || ours.next < 0 {
			return found, err
		}
		ours.moveCursor(c)
		found, from = true, next
	}
	return found, nil
}

// hasLastAcked reports whether the centre still has the last
// acknowledged batch, or may have deleted it by retention or compaction.
func (p centrePartition) hasLastAcked(ctx context.Context, c *drain.Cursor, start, end int64) (bool, error) {
	switch {
	case c.IsUnacknowledged():
		return true, nil // nothing was acknowledged
	case c.CentreOffset < start:
		return true, nil // retention has passed the offset behind which the batch was stored
	case !c.Anchored, end < c.CentreOffset:
		return false, nil
	case c.CentreOffset == start:
		return true, nil
	}
	f, err := p.sink.client.Fetch(ctx, p.leader, p.to.Topic, p.to.Partition, c.CentreOffset-1, scanBytesMin)
	if err != nil {
		return false, err
	}
	h, err := batch.ParseHeader(f.Batches)
	if err != nil || h.BaseOffset >= c.CentreOffset {
		return true, nil // it was compacted away
	}
	return h.Producer.ID == c.Producer, nil
}

// searchAfterLoss moves the cursor behind the flow's last batch at the centre, which may have lost later
// ones. If none is found, the result is a LostError.
func (p centrePartition) searchAfterLoss(ctx context.Context, c *drain.Cursor, start, end int64) error {
	from, to := start, end
	if c.Anchored && end >= c.CentreOffset { // other producers have written since
		to = c.CentreOffset
		from = max(start, to-scanBackMax)
	} else if !c.Anchored {
		from = max(start, to-scanBackMax)
	}
	was := c.Position
	last, err := p.scanBackward(ctx, c, from, to)
	if err != nil {
		return err
	}
	if last.next >= 0 {
		last.moveCursor(c)
		if c.Position < was {
			p.logLost(c.Position, was)
		}
		return nil
	}
	if !c.Anchored && from > start {
		return nil // the flow's last batch may be before from
	}
	c.CentreOffset, c.Anchored = end, false
	return &drain.LostError{First: was}
}

// handleRecreated handles a topic that was deleted and created again, which has deleted the flow's records.
// Batches in flight may have been stored in the new topic, beginning with any of them. The result is a
// LostError, so that the drain sends again the records that are missing there.
func (p centrePartition) handleRecreated(ctx context.Context, c *drain.Cursor) error {
	end, err := p.sink.client.Offset(ctx, p.leader, p.to.Topic, p.to.Partition, kafka.Latest)
	if err != nil {
		return err
	}
	start, err := p.sink.client.Offset(ctx, p.leader, p.to.Topic, p.to.Partition, kafka.Earliest)
	if err != nil {
		return err
	}
	ours := none
	if c.InDoubt {
		ours, err = p.scanRange(ctx, c, max(start, end-scanBackMax), end)
		if err != nil && kindOf(err) != drain.Denied { // Denied: the gateway has no right to read the topic
			return err
		}
	}
	c.Target, c.CentreOffset, c.Anchored = p.to, end, false
	if ours.next < 0 {
		return &drain.LostError{First: c.Position}
	}
	ours.moveCursor(c)
	return &drain.LostError{First: ours.first}
}

// found has the range of the flow's batches in a part of the target's log.
type found struct {
	first, next  int64 // offsets on flash: of the first record, and behind the last record
	centreOffset int64 // offset at the centre behind the last record
}

var none = found{-1, -1, -1}

// moveCursor sets the cursor behind the last record.
func (f *found) moveCursor(c *drain.Cursor) {
	c.Position, c.CentreOffset, c.Anchored = f.next, f.centreOffset, true
}

// scanBackward returns the flow's last batches in [start, end). It
// reads ranges from the end, each twice as long as the one before.
func (p centrePartition) scanBackward(ctx context.Context, c *drain.Cursor, start, end int64) (found, error) {
	for span, to := int64(scanBackFirst), end; to > start; span *= 2 {
		from := max(start, to-span)
		ours, err := p.scanRange(ctx, c, from, to)
		if err != nil || ours.next >= 0 {
			return ours, err
		}
		to = from
	}
	return none, nil
}

// scanBytesMin is the smallest max_bytes of a search's Fetch request.
const scanBytesMin = 16 << 10

// scanRange reads the headers of the batches in [from, end), and returns the range of the flow's batches.
func (p centrePartition) scanRange(ctx context.Context, c *drain.Cursor, from, end int64) (found, error) {
	ours := none
	for size := int32(kafka.FetchBytesMax); from < end; {
		f, err := p.sink.client.Fetch(ctx, p.leader, p.to.Topic, p.to.Partition, from, size)
		if errors.Is(err, kafka.ErrTimeout) && size > scanBytesMin {
			size /= 4 // for a slow uplink
			continue
		}
		if err != nil {
			return none, err
		}
		next := from
		for rest := f.Batches; len(rest) > 0; {
			h, _, r, err := batch.Cut(rest)
			if errors.Is(err, batch.ErrTruncated) {
				break
			}
			if err != nil {
				return none, fmt.Errorf("searching %s for our batches at offset %d: %w", p.to, next, err)
			}
			rest, next = r, max(next, h.NextOffset())
			if h.BaseOffset < end && h.Producer.ID == c.Producer && h.Producer.Epoch == c.ProducerEpoch && h.Count > 0 {
				offset := c.OffsetOf(h.Producer.Sequence)
				if ours.first < 0 {
					ours.first = offset
				}
				ours.next, ours.centreOffset = max(ours.next, offset+int64(h.Count)), h.NextOffset()
			}
		}
		if next == from {
			return none, fmt.Errorf("searching %s for our batches: no batch at offset %d of %d", p.to, from, end)
		}
		from = next
	}
	return ours, nil
}
