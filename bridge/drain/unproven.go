package drain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Values of Doubt. They are stored, and part of the status.
const (
	// DoubtUnknown: a lookup could not find out whether upstream has the records, so they were sent again.
	DoubtUnknown status.Doubt = "unknown"
	// DoubtOrphaned: the records are at the end of an orphaned replica. Its previous site may have stored them again at
	// other offsets, or may drain them with another producer id.
	DoubtOrphaned status.Doubt = "orphaned"
	// DoubtParked: the records were parked when the gateway changed its site or name. A leader of the previous site may
	// already have them, from this disk or from a copy of it.
	DoubtParked status.Doubt = "parked"
	// DoubtResent: upstream had lost the records, and already had newer ones when they were sent again.
	DoubtResent status.Doubt = "resent"
	// DoubtRecreated: batches for a deleted topic have reached its successor. Records that are sent again there have another
	// producer id.
	DoubtRecreated status.Doubt = "topic_recreated"
)

// isLike reports whether two ranges differ only in their offsets.
func isLike(u, o status.Unproven) bool {
	return u.Stream == o.Stream && u.Partition == o.Partition && u.Doubt == o.Doubt
}

// touches reports whether two ranges are alike, and have no record between them.
func touches(u, o status.Unproven) bool {
	return isLike(u, o) && u.First <= o.Last+1 && o.First <= u.Last+1
}

const (
	unprovenKey = "unproven"
	// maxUnproven keeps the list below segstore.MaxStateValue with the longest stream names.
	maxUnproven = 20
)

// unprovenMu serializes changes of the list, which is read, changed and written.
var unprovenMu sync.Mutex

// LoadUnproven returns the list in a gateway's own state. A list that can't be decoded counts as empty.
func LoadUnproven(state State) (l status.UnprovenList) {
	if err := msgpack.Unmarshal(state.Get(unprovenKey), &l); err != nil {
		return status.UnprovenList{}
	}
	return l
}

// AddUnproven adds a range to the list in a gateway's own state, and returns when that is durable. The error is that of
// State.PutSync.
func AddUnproven(state State, u status.Unproven) error {
	unprovenMu.Lock()
	defer unprovenMu.Unlock()
	l := LoadUnproven(state)
	i := slices.IndexFunc(l.Ranges, func(o status.Unproven) bool { return touches(u, o) })
	if i < 0 && len(l.Ranges) >= maxUnproven {
		i = slices.IndexFunc(l.Ranges, func(o status.Unproven) bool { return isLike(u, o) }) // rather count the records between two ranges than lose the offsets of one
	}
	if i >= 0 {
		known := l.Ranges[i]
		if u.First, u.Last = min(u.First, known.First), max(u.Last, known.Last); u == known {
			return nil
		}
		l.Ranges = slices.Delete(l.Ranges, i, i+1)
	}
	if l.Ranges = append(l.Ranges, u); len(l.Ranges) > maxUnproven {
		l.Unlisted, l.Ranges = l.Unlisted+l.Ranges[0].Records(), l.Ranges[1:]
	}
	b, err := msgpack.Marshal(l)
	if err != nil {
		return fmt.Errorf("encoding the unproven records: %w", err)
	}
	return state.PutSync(unprovenKey, b)
}

// DismissUnproven empties the list in a gateway's own state. The error is that of State.PutSync.
func DismissUnproven(state State) error {
	unprovenMu.Lock()
	defer unprovenMu.Unlock()
	if len(state.Get(unprovenKey)) == 0 {
		return nil
	}
	return state.PutSync(unprovenKey, nil)
}

// doubted is a part of the log that may be upstream with other producer ids or sequence numbers: another gateway may send an
// orphaned log's records, or a flow has replaced its id (see fork.hasOtherProducer). Upstream does not recognize such records,
// so not finding them there proves nothing.
type doubted struct {
	From  int64        `msgpack:"from"`
	To    int64        `msgpack:"to"`
	Doubt status.Doubt `msgpack:"why"`
}

// with returns a part that covers both, with the cause of the later one. Either may be nil.
func (d *doubted) with(later *doubted) *doubted {
	if d == nil || later == nil {
		return cmp.Or(later, d)
	}
	return &doubted{From: min(d.From, later.From), To: max(d.To, later.To), Doubt: later.Doubt}
}

// doubtsOf returns the doubted part of a log that has just been orphaned, or nil if it has none. acked is Tenure.Acked.
//
// The previous site has the acknowledged records at the same offsets. It sends them with the same producer ids if its cursor
// already had their tenure; the ids of later tenures are derived on both sides, from seeds that may differ.
func (r *checkpoint) doubtsOf(log Log, acked int64) *doubted {
	d := &doubted{To: log.EndOffset()}
	switch {
	case strings.Contains(log.Partition().Stream, metadata.ParkedPrefix):
		d.From, d.Doubt = log.StartOffset(), DoubtParked
	case r.Seeds.Seed != 0:
		d.From, d.Doubt = max(log.StartOffset(), min(acked, r.endOf(log))), DoubtOrphaned
	default:
		return nil // a standalone gateway's log: copies of its disk use the same ids
	}
	if d.From >= d.To {
		return nil
	}
	return d
}

// reportDoubted reports the rest of the doubted records before the first of them is sent. Those that the flow has found
// upstream are not sent, and so are not reported.
func (a *attempt) reportDoubted(first, next int64) {
	d := a.doubted
	if d == nil || a.hasReported {
		return
	}
	if first < d.To && d.From < next {
		a.hasReported = true
		a.reportUnproven(max(first, d.From), d.To, d.Doubt)
	}
}

func (p *partition) reportUnproven(first, next int64, reason status.Doubt) {
	p.d.cfg.OnUnproven(status.Unproven{Stream: p.id.Stream, Partition: p.id.Partition, First: first, Last: next - 1, Doubt: reason})
}
