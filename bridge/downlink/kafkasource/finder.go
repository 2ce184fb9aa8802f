package kafkasource

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/downlink"
	"cistern/bridge/kafka"
	"cistern/gossip/base/human"
)

// finder determines the offset at which the site resumes reading a partition.
type finder struct {
	*session
	poller            *kafka.Poller
	leader, partition int32
	confirmed         downlink.Origin // the site's last command, once it is known to be at its offset
}

// find returns the offset to resume at and the end offset of the partition. If reading does not resume right
// after the site's last command, find adds the reason to the inbox.
func (f *finder) find(ctx context.Context) (offset, end int64, err error) {
	start, err := f.Client.Offset(ctx, f.leader, f.Topic, f.partition, kafka.Earliest)
	if err != nil {
		return 0, 0, err
	}
	if end, err = f.Client.Offset(ctx, f.leader, f.Topic, f.partition, kafka.Latest); err != nil {
		return 0, 0, err
	}
	if last, known := f.in.Last(f.partition); !known {
		err = f.findFirst(ctx, start, end)
	} else if err = f.findLast(ctx, start, end, last); err == nil {
		err = f.compareWithGroup(ctx, start, end)
	}
	last, _ := f.in.Last(f.partition)
	return last.Next, end, err
}

// findLast moves the position if the site's last command is no longer at its offset in the partition.
func (f *finder) findLast(ctx context.Context, start, end int64, last downlink.Origin) error {
	switch {
	case last.Next < start:
		text := fmt.Sprintf("Kafka deleted up to %s of %s/%d before the site could read them: raise the topic's retention",
			human.Plural(start-last.Next, "command"), f.Topic, f.partition)
		return f.in.AddGap(ctx, downlink.Origin{Partition: f.partition, Next: start, InDoubtBelow: last.InDoubtBelow}, text)
	case last.Next == start && (start > 0 || last.Sum == 0): // retention has deleted the last command
		return nil
	case last.Next <= end:
		same, err := f.hasRecord(ctx, last.Next, last.Sum)
		if errors.Is(err, kafka.ErrThrottled) && f.isCommitted(ctx, last) { // its batch may never fit in the quota
			same, err = true, nil
		}
		if err != nil {
			return err
		}
		if same {
			f.confirmed = last
			return nil
		}
	}
	return f.findUnknown(ctx, start, end, last)
}

// isCommitted reports whether the site's group is known to have the position at. Recreating the topic deletes the
// group's offset, and restoring the cluster takes it back to an earlier command.
func (f *finder) isCommitted(ctx context.Context, at downlink.Origin) bool {
	found, _, err := f.groupOffset(ctx)
	return err == nil && found.Offset == at.Next && parseMetadata(found.Metadata).sum == at.Sum
}

// groupOffset returns what the site's group has committed for the partition.
func (f *finder) groupOffset(ctx context.Context) (found kafka.GroupOffset, lacksCoordinator bool, err error) {
	node, err := f.coordinator(ctx, coordinatorTimeout)
	if err != nil {
		return found, errors.Is(err, kerr.CoordinatorNotAvailable) && ctx.Err() == nil, err
	}
	found, err = f.Client.Committed(ctx, node, f.Group, f.Topic, f.partition)
	return found, false, err
}

// findFirst sets the position for a site that has never read the partition or has lost all of its disks.
func (f *finder) findFirst(ctx context.Context, start, end int64) error {
	at := downlink.Origin{Partition: f.partition, Next: start}
	if start == end {
		f.in.MoveTo(at)
		return nil
	}
	committed, _, err := f.committed(ctx, start, end)
	if err != nil {
		return err
	}
	if committed < 0 {
		if committed, err = f.firstRelevant(ctx, end); err != nil {
			return err
		}
	}
	at.Next = max(start, committed)
	at.InDoubtBelow = end
	if at.Next == start {
		f.in.MoveTo(at)
		return nil
	}
	text := fmt.Sprintf("the site is new or has a new disk, and skips %s of %s/%d; those that were pending on a previous disk get no final receipt",
		human.Plural(at.Next-start, "earlier record"), f.Topic, f.partition)
	return f.in.SkipInDoubt(ctx, at, text, false)
}

// firstRelevant returns the offset of the first record that is recent enough to warrant a receipt, or 0 if
// that cannot be determined.
func (f *finder) firstRelevant(ctx context.Context, end int64) (int64, error) {
	oldest, ok, err := f.in.OldestRelevant(ctx)
	if !ok || err != nil {
		return 0, err
	}
	offset, err := f.Client.Offset(ctx, f.leader, f.Topic, f.partition, oldest.UnixMilli())
	if isUnsupported(err) {
		return 0, nil
	}
	return min(offset, end), err
}

// compareWithGroup checks that the site's position does not come from an old disk image. It does so only if
// there is a backlog after that position.
func (f *finder) compareWithGroup(ctx context.Context, start, end int64) error {
	at, _ := f.in.Last(f.partition)
	if at.Next >= end {
		return nil
	}
	committed, missing, err := f.committed(ctx, start, end)
	switch {
	case err != nil:
		return err
	case committed > at.Next:
		text := fmt.Sprintf("the site has read %s/%d up to offset %d before, but its disk is at offset %d, as if restored from an image: it skips %s",
			f.Topic, f.partition, committed, at.Next, human.Plural(committed-at.Next, "record"))
		return f.in.SkipInDoubt(ctx, downlink.Origin{Partition: f.partition, Next: committed, InDoubtBelow: end}, text, true)
	case missing && at.InDoubtBelow < end:
		at.InDoubtBelow = end
		f.in.MoveTo(at)
	}
	return nil
}

// committed returns the committed offset of the site's consumer group, or -1 if there is none that is valid
// for this partition. missing is true if the group is usable but has no offset at all.
func (f *finder) committed(ctx context.Context, start, end int64) (offset int64, missing bool, err error) {
	found, lacksCoordinator, err := f.groupOffset(ctx)
	switch {
	case errors.Is(err, kerr.GroupIDNotFound), err == nil && found.Offset < 0:
		return -1, true, nil
	case isUnsupported(err), lacksCoordinator:
		f.recordGroupResult(err)
		return -1, false, nil
	case err != nil:
		return -1, false, err // the group may have an offset
	case found.Offset > end: // the offset belongs to an earlier topic with the same name
		return -1, false, nil
	case found.Offset <= start:
		return found.Offset, false, nil
	}
	if same, err := f.hasRecord(ctx, found.Offset, parseMetadata(found.Metadata).sum); !same {
		return -1, false, err
	}
	return found.Offset, false, nil
}

// isUnsupported reports whether the cluster rejected a request permanently.
func isUnsupported(err error) bool {
	return (kafka.Code(err) != "" && !kerr.IsRetriable(err)) || errors.Is(err, kafka.ErrTooOld)
}

// hasRecord reports whether the record just before offset next has the checksum sum. A sum of 0 always
// matches.
func (f *finder) hasRecord(ctx context.Context, next int64, sum uint64) (same bool, err error) {
	if sum == 0 || (next == f.confirmed.Next && sum == f.confirmed.Sum) {
		return true, nil
	}
	err = f.each(ctx, next-1, next, 1, func(c *downlink.Command, _ bool) bool {
		same = c.Origin.Next == next && c.Origin.Sum == sum
		return false
	})
	return same, err
}

// findUnknown handles a partition whose contents have changed, by moving the position to the first command
// that the site does not know.
//
// A partition restored from a backup starts with old commands, which are followed by new ones, so reading
// resumes after the run of commands that the site recognizes. If it recognizes none, all commands older than
// its history are treated as known.
func (f *finder) findUnknown(ctx context.Context, start, end int64, last downlink.Origin) error {
	history, err := f.in.History(f.partition)
	if err != nil {
		return err
	}
	f.known[f.partition] = history
	at := downlink.Origin{Partition: f.partition, Next: start}
	hasKnown := false
	old := true
	err = f.each(ctx, start, end, pollBytes, func(c *downlink.Command, isCommand bool) bool {
		_, known := history.Later[c.Origin.Sum]
		switch {
		case !isCommand || !f.in.IsForSite(&c.Record):
		case known:
			at = c.Origin
			hasKnown = true
		case hasKnown:
			return false
		case old && c.Origin.Time < history.Oldest:
			at = c.Origin
		default:
			old = false
		}
		return true
	})
	if err != nil {
		return err
	}
	text := fmt.Sprintf("%s/%d differs from what the site read before, perhaps because it was restored from a backup: the site resumes at offset %d instead of %d, and repeats no command",
		f.Topic, f.partition, at.Next, last.Next)
	return f.in.AddGap(ctx, at, text)
}

// each calls visit for each record in the offset range [from, to) until visit returns false. It stops early
// at an open transaction.
func (f *finder) each(ctx context.Context, from, to int64, maxBytes int32, visit func(c *downlink.Command, isCommand bool) bool) error {
	for from < to {
		fetched, err := f.poller.Poll(ctx, f.Topic, map[int32]int64{f.partition: from}, 0, maxBytes)
		if err != nil || from >= fetched[0].HighWatermark {
			return err
		}
		before := from
		for c, isCommand := range records(&fetched[0], from) {
			if !visit(c, isCommand) {
				return nil
			}
			from = c.Origin.Next
		}
		if from == before {
			return f.noBatchError(f.partition, from)
		}
	}
	return nil
}
