package segstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"

	"cistern/segstore/batch"
)

// VerifyReport is the result of Verify.
type VerifyReport struct {
	Segments    int                        `json:"segments"`
	PackedFiles int                        `json:"packed_files"`
	Commits     int64                      `json:"commits"`
	Batches     int64                      `json:"batches"`
	Records     int64                      `json:"records"`
	Bytes       int64                      `json:"bytes"` // total size of the batches
	Partitions  map[string]PartitionReport `json:"partitions"`
	Problems    []string                   `json:"problems"`
	Repaired    []string                   `json:"repaired,omitempty"` // damage that loses no records because there is another copy
	Lost        []Loss                     `json:"lost,omitempty"`     // permanent losses found by earlier runs
}

// PartitionReport describes the part of a log that should be present, offsets First to Next-1.
type PartitionReport struct {
	First   int64 `json:"first"`
	Next    int64 `json:"next"`
	Records int64 `json:"records"`
	Missing int64 `json:"missing"` // records that are unreadable and not in any patch
}

// maxProblems limits the length of each list in a VerifyReport. A final line counts the omitted items.
const maxProblems = 100

// Verify opens the store as Open would and reads every record as a drain would. It writes nothing. progress
// is called after each additional percent of the records has been read, and with 100 at the end.
//
// Verify returns [ErrInUse] if an agent has the store open, because the newest segment would never be
// complete. It returns [ErrFormat] for a store written by an incompatible version, which is not considered
// damage. All other problems are listed in the report.
func (in *Inspector) Verify(progress func(percent int)) (VerifyReport, error) {
	if in.InUse {
		return VerifyReport{}, ErrInUse
	}
	v := verifier{logs: map[uint32]*verifiedLog{}}
	cfg := in.store.cfg
	cfg.Logger = slog.New(&v.problems)
	s, _, err := openDryRun(cfg.FS, cfg)
	if errors.Is(err, ErrFormat) {
		return VerifyReport{}, err
	}
	if err != nil {
		v.problems.add("the store can't be opened: %v", err)
		return v.finish(nil), nil
	}
	defer s.Close()
	v.report.Segments = s.segments.count()
	for ref, l := range s.refs {
		if !l.removed.Load() {
			v.logs[ref] = &verifiedLog{PartitionReport{First: l.StartOffset(), Next: l.StartOffset()}, l}
		}
	}
	v.report.PackedFiles = len(in.store.foundPacks)
	total := int64(0)
	for _, p := range v.logs {
		total += p.log.EndOffset() - p.First
	}
	shown := int64(0)
	v.progress = func() {
		if percent := min(100*v.report.Records/max(total, 1), 99); percent > shown {
			shown = percent
			progress(int(percent))
		}
	}
	defer progress(100)
	v.readSegments(s)
	for _, ref := range slices.Sorted(maps.Keys(v.logs)) {
		v.read(v.logs[ref], math.MaxInt64)
		v.addLostEnd(v.logs[ref])
		v.addRepairs(v.logs[ref])
	}
	v.report.Lost = s.Losses()
	return v.finish(s.lostLogs), nil
}

type verifier struct {
	report   VerifyReport
	problems findings // includes the errors logged by Open
	repaired findings
	logs     map[uint32]*verifiedLog // by log number
	buf      []byte
	progress func()
}

// verifiedLog is a log that has been read up to Next.
type verifiedLog struct {
	PartitionReport
	log *Log
}

// readSegments reads the records of all logs one sealed segment at a time, so that each segment is read only
// once.
func (v *verifier) readSegments(s *Store) {
	for _, ln := range s.lanes {
		for seg := s.segments.from(ln.index, 0); seg != nil; seg = s.segments.from(ln.index, seg.id+1) {
			v.report.Commits += int64(seg.lastSeq + 1 - seg.firstSeq)
			for _, key := range s.state.Keys(damageKey(ln, seg.id)) {
				v.problems.addLocation(slotName(seg.slot), string(s.state.Get(key)))
			}
			if seg.sealed.Load() {
				x, _ := s.indexOf(seg) // on error, later reads will find the records missing
				for _, ref := range slices.Sorted(maps.Keys(x)) {
					if p := v.logs[ref]; p != nil {
						v.read(p, x[ref].Next)
					}
				}
			}
		}
	}
	v.report.Commits -= s.stats.commits.Load() // commits made by the dry run are not on disk
}

// read reads a log up to limit and records what the disk has lost.
func (v *verifier) read(p *verifiedLog, limit int64) {
	b := p.log.synced()
	for p.Next < min(limit, b.limit) {
		from := p.Next
		raw, err := p.log.read(from, b, v.buf[:0], maxReadSpan)
		lost, ok := errors.AsType[*CorruptError](err)
		v.buf = raw
		switch {
		case err == nil:
			v.count(p, raw)
		case ok:
			lost.FirstOffset = from
			v.problems.add("%v", lost)
			p.Next = lost.LastOffset + 1
			p.Missing += p.Next - from
		default:
			v.problems.add("%s can't be read starting at offset %d: %v", p.log.Partition(), from, err)
			return
		}
		v.progress()
	}
}

// addRepairs lists the log's patches, and also its damaged packs if no records were lost with them.
func (v *verifier) addRepairs(log *verifiedLog) {
	l := log.log
	for at := int64(0); ; {
		first, last, ok := l.Patched(at)
		if !ok {
			break
		}
		for next, end, more := l.Patched(last + 1); more && next == last+1; next, end, more = l.Patched(last + 1) {
			last = end
		}
		location := ""
		_, err := l.readJournal(first, l.synced(), nil, 1)
		if lost, ok := errors.AsType[*CorruptError](err); ok && lost.File != "" {
			location = " from " + lost.File
		}
		v.repaired.add("%s: records %d to %d can't be read%s, and were fetched from another gateway", l.Partition(), first, last, location)
		at = last + 1
	}
	for _, p := range l.packsIn(allOffsets) {
		if p.damaged.Load() && log.Missing == 0 {
			v.repaired.add("%s is damaged, but all its records can be read; the gateway will rewrite it", p.name)
		}
	}
}

// count adds batches to the report.
func (v *verifier) count(p *verifiedLog, raw []byte) {
	for h, one := range batch.All(raw) {
		if _, err := batch.Verify(one); err != nil {
			v.problems.add("%s: a batch was damaged before it was stored: %v", p.log.Partition(), err)
		}
		v.report.Batches++
		v.report.Records += int64(h.Count)
		v.report.Bytes += int64(len(one))
		p.Records += int64(h.Count)
		p.Next = h.NextOffset()
	}
}

// addLostEnd adds the records that Open found missing beyond the end of the log.
func (v *verifier) addLostEnd(p *verifiedLog) {
	if end := p.log.tailNext; end > p.Next {
		p.Missing += end - p.Next
		p.Next = end
	}
	if p.log.tailUnknown > 0 {
		v.problems.add("%s: an unknown number of records is missing at the end of the log", p.log.Partition())
	}
}

// finish adds the logs that the disk has lost entirely and returns the report.
func (v *verifier) finish(lost []logEnd) VerifyReport {
	v.report.Partitions = map[string]PartitionReport{}
	for ref, p := range v.logs {
		name := p.log.Partition().String()
		if p.log.Partition().Stream == "" {
			name = fmt.Sprintf("partition number %d", ref)
		}
		v.report.Partitions[name] = p.PartitionReport
	}
	for _, x := range lost {
		v.problems.add("%s: the disk has lost all of it", x.id())
		v.report.Partitions[x.id().String()] = PartitionReport{Next: x.End, Missing: x.End}
	}
	v.report.Problems = v.problems.lines()
	v.report.Repaired = v.repaired.lines()
	return v.report
}

// findings collects the lines of a report. It is also a slog.Handler that collects logged errors.
type findings struct {
	mu   sync.Mutex
	all  []string
	more int
}

func (f *findings) add(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.all) >= maxProblems {
		f.more++
		return
	}
	f.all = append(f.all, fmt.Sprintf(format, args...))
}

// addLocation adds the location of a loss, along with the file it is in. If Open has just found and logged the
// loss, the existing line is amended instead.
func (f *findings) addLocation(file, text string) {
	i := slices.IndexFunc(f.all, func(line string) bool { return strings.HasSuffix(line, text) })
	if i >= 0 {
		f.all[i] = file + ": " + text
		return
	}
	f.add("%s: %s", file, text)
}

func (f *findings) lines() []string {
	if f.more > 0 {
		return append(f.all, fmt.Sprintf("and %d more", f.more))
	}
	return f.all
}

func (f *findings) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelError }
func (f *findings) WithAttrs([]slog.Attr) slog.Handler               { return f }
func (f *findings) WithGroup(string) slog.Handler                    { return f }

func (f *findings) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	r.Attrs(func(a slog.Attr) bool {
		text += fmt.Sprintf("; %s: %v", a.Key, a.Value)
		return true
	})
	f.add("%s", text)
	return nil
}
