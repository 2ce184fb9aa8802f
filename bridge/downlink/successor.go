package downlink

import (
	"context"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// When the disk fills up, the store retains a pending command but not the local messages that follow it. A
// device could then receive "run" without the later "stop". To prevent this, the ledger scans the partitions
// in the barriers of pending commands and records each command's successor, which is the first newer message
// on its topic. A gate does not deliver a command whose successor has been deleted.
//
// The same search finds the local retained message that replaces a retained command.

const (
	// searchInterval is the delay between searches. A command that is delivered promptly never causes a
	// search.
	searchInterval = time.Second
	// maxSearchBack is the maximum number of records that a search reads from a partition. Without it, a new
	// ledger would reread every record since the oldest pending command.
	maxSearchBack = 100_000
)

// search looks for the successors of a set of commands.
type search struct {
	from    map[metadata.PartitionID]int64 // where to start; afterward, where the next search starts
	byTopic map[string][]searchTarget
	found   map[*trackedEntry]record.Position

	retained map[string]searchTarget // the newest retained command of each topic
	replaced []*trackedEntry
}

// searchTarget is a command included in a search. The search must not access its entry, which the ledger modifies
// concurrently.
type searchTarget struct {
	entry   *trackedEntry
	barrier record.Barrier
}

// startSearch starts a search, unless one is already running or no command needs it.
func (l *ledger) startSearch(ctx context.Context) {
	if l.searching {
		return
	}
	s := &search{from: map[metadata.PartitionID]int64{}, byTopic: map[string][]searchTarget{}, found: map[*trackedEntry]record.Position{},
		retained: map[string]searchTarget{}}
	for _, e := range l.entries {
		if !e.needsSearch() {
			continue
		}
		if remaining := searchInterval - min(time.Since(l.searchedAt), time.Since(e.since)); remaining > 0 {
			l.wakeAfter(remaining)
			break // the remaining entries are newer
		}
		s.add(e, l.searchedTo)
	}
	if len(s.from) == 0 {
		return
	}
	l.searching = true
	l.running.Go(func() {
		for p := range s.from {
			s.read(ctx, l.d, p)
		}
		l.results <- func() {
			l.searching = false
			l.searchedAt = time.Now()
			l.searchedTo = s.from
			for e, at := range s.found {
				if e.isOpen() {
					e.Successor = record.Barrier{at}.String()
					l.save(e)
				}
			}
			for _, e := range s.replaced {
				if e.isOpen() {
					e.Replaced = true
					l.save(e)
				}
			}
		}
	})
}

func (e *entry) needsSearch() bool {
	mayBeReplaced := e.Retain && !e.Replaced
	unresolved := e.Successor == "" || mayBeReplaced
	return e.isOpen() && e.After != "" && unresolved
}

// add adds a command to the search. searchedTo holds the offsets where the previous search stopped.
func (s *search) add(e *trackedEntry, searchedTo map[metadata.PartitionID]int64) {
	isNew := e.barrier == nil
	if isNew {
		e.barrier = record.ParseBarrier(e.After)
	}
	if e.Successor == "" {
		s.byTopic[e.Topic] = append(s.byTopic[e.Topic], searchTarget{e, e.barrier})
	}
	if e.Retain {
		s.retained[e.Topic] = searchTarget{e, e.barrier}
	}
	for _, at := range e.barrier {
		if !isNew {
			at.Offset = max(at.Offset, searchedTo[at.Partition])
		}
		if from, ok := s.from[at.Partition]; !ok || at.Offset < from {
			s.from[at.Partition] = at.Offset
		}
	}
}

// read searches one partition to its end. After an error, the next search resumes where this one stopped.
func (s *search) read(ctx context.Context, d *Downlink, p metadata.PartitionID) {
	log, err := d.c.Logs(p)
	if err != nil {
		return
	}
	end := log.HighWatermark()
	reader := logreader.Reader{Log: log, Next: max(s.from[p], end-maxSearchBack), MaxBytes: stepBytes}
	for r, gap := range reader.Until(ctx, end) {
		if gap == nil { // the topics in a gap are unknown, but a later record may still be a successor
			s.visit(p, r)
		}
	}
	s.from[p] = reader.Next
}

// visit makes a record the successor of the commands that precede it on its topic. QoS 0 messages are
// ignored, since sessions do not keep them anyway.
func (s *search) visit(p metadata.PartitionID, r *batch.Record) {
	topic := record.UnsafeString(record.TopicBytes(r))
	if c, ok := s.retained[topic]; ok && c.isReplacedBy(p, r) {
		s.replaced = append(s.replaced, c.entry)
		delete(s.retained, topic)
	}
	commands := s.byTopic[topic]
	if len(commands) == 0 || record.IsQoS0(r) || record.IsCopy(r) {
		return
	}
	for ; len(commands) > 0; commands = commands[1:] {
		barrier, ok := commands[0].barrier.In(p)
		if ok && barrier > r.Offset {
			break
		}
		if ok {
			s.found[commands[0].entry] = record.Position{Partition: p, Offset: r.Offset}
		}
	}
	s.byTopic[record.TopicOf(r)] = commands
}

// isReplacedBy reports whether a record on the topic of a retained command is a newer retained message.
func (t searchTarget) isReplacedBy(p metadata.PartitionID, r *batch.Record) bool {
	barrier, ok := t.barrier.In(p)
	isNewer := ok && barrier <= r.Offset
	return isNewer && r.IsRetained() && !record.IsCopy(r)
}
