package segstore

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"cistern/gossip/base/await"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// logState is the content of a follower's log. Each batch holds one record, so the log can be truncated at
// any offset.
type logState struct {
	start   int64
	records []logRecord
}

type logRecord struct {
	epoch int32
	value string
}

func (l logState) end() int64 { return l.start + int64(len(l.records)) }

func (l logState) with(r logRecord) logState {
	l.records = append(slices.Clip(l.records), r)
	return l
}

func (l logState) cut(to int64) logState {
	l.records = slices.Clip(l.records[:to-l.start])
	return l
}

func (l logState) lastEpoch() int32 {
	if len(l.records) == 0 {
		return 0
	}
	return l.records[len(l.records)-1].epoch
}

// epochs returns the leader epochs expected of the log if it now begins at start.
func (l logState) epochs(start int64) (want epochCache) {
	for i, r := range l.records {
		want.assign(r.epoch, l.start+int64(i))
	}
	return epochsFrom(want, start)
}

// epochsFrom returns the epochs of the offsets from start onward. The first epoch is clamped to start, since
// a log may forget where an epoch began once those records have expired.
func epochsFrom(c epochCache, start int64) epochCache {
	c = slices.Clone(c)
	c.advance(start)
	if len(c) > 0 {
		c[0].Start = max(c[0].Start, start)
	}
	return c
}

// followerModel holds a follower's expected logs by partition: the acknowledged state, and the states that
// the step in progress may produce.
type followerModel struct {
	rng       *rand.Rand
	confirmed [crashPartitions]logState
	possible  [crashPartitions][]logState
	drained   [crashPartitions]int64
	epoch     int32

	intoSealed, resetsUp, resetsDown, olderEpochs int // how often the script hit each case
}

func newFollowerModel(seed uint64) *followerModel {
	return &followerModel{rng: rand.New(rand.NewPCG(seed, 8)), epoch: 1}
}

const followerSteps = 28

// script runs a follower: it appends batches from several leaders, truncates and resets logs, applies
// retention, and reopens the store.
func (m *followerModel) script(fsys vfs.FS) error {
	for range 3 {
		s, err := Open(crashConfig(fsys))
		if err != nil {
			return err
		}
		err = m.run(s)
		if cerr := s.Close(); err == nil {
			err = cerr
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *followerModel) run(s *Store) error {
	a, b := testStream("a", crashPartitions-1), testStream("b", 1)
	a.RetentionBytes, b.RetentionBytes, b.Lane = MinSegmentBytes, MinSegmentBytes, "alarm"
	if err := errors.Join(s.PutStream(a), s.PutStream(b)); err != nil {
		return err
	}
	for p := range crashPartitions {
		g := s.Log(pid(p))
		g.Replicate(nil)
		g.SetHighWatermark(g.EndOffset())
		g.Release(m.drained[p])
	}
	for range followerSteps {
		p := m.rng.IntN(crashPartitions)
		var err error
		switch m.rng.IntN(10) {
		case 0, 1:
			err = m.truncate(s, p)
		case 2:
			err = m.reset(s, p)
		case 3, 4:
			for p := range crashPartitions {
				g := s.Log(pid(p))
				m.drained[p] = max(m.drained[p], g.EndOffset()-int64(m.rng.IntN(3)))
				g.SetHighWatermark(g.EndOffset())
				g.Release(m.drained[p])
			}
			s.applyRetention()
		default:
			err = m.append(s, p)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// commit commits entries to partition p. states holds the content of the log after each entry.
func (m *followerModel) commit(s *Store, p int, states []logState, entries ...Entry) error {
	m.possible[p] = states
	if _, err := s.Commit(entries...); err != nil {
		return err
	}
	m.confirmed[p], m.possible[p] = states[len(states)-1], nil
	m.drained[p] = s.Log(pid(p)).Released()
	return nil
}

func (m *followerModel) append(s *Store, p int) error {
	now := m.confirmed[p]
	var states []logState
	var entries []Entry
	for range 1 + m.rng.IntN(4) {
		epoch := m.epoch
		if last := now.lastEpoch(); last < epoch && m.rng.IntN(2) == 0 {
			epoch = max(last, 1) // a batch from an older leader
			m.olderEpochs++
		}
		if m.rng.IntN(4) == 0 {
			m.epoch++
		}
		size := []int{100, 5000, 12000}[m.rng.IntN(3)]
		v := fmt.Sprintf("%d-%d-%d-", p, now.end(), epoch) + padded(m.rng.IntN(1000), size)
		b := makeBatch(&testing.T{}, v)
		batch.Stamp(b, now.end(), epoch)
		now = now.with(logRecord{epoch, v})
		states = append(states, now)
		entries = append(entries, Entry{Log: s.Log(pid(p)), Batch: b, Verbatim: true})
	}
	return m.commit(s, p, states, entries...)
}

func (m *followerModel) truncate(s *Store, p int) error {
	g, now := s.Log(pid(p)), m.confirmed[p]
	to := max(g.StartOffset(), now.end()-int64(m.rng.IntN(20)))
	if seg := g.lane.active; seg != nil && len(g.extents) > 0 && to < g.extents[len(g.extents)-1].base {
		m.intoSealed++
	}
	m.epoch++
	return m.commit(s, p, []logState{now.cut(to)}, Entry{Log: g, Truncate: true, Offset: to})
}

func (m *followerModel) reset(s *Store, p int) error {
	end := m.confirmed[p].end()
	at := max(0, end+int64(m.rng.IntN(60))-30)
	if at > end {
		m.resetsUp++
	} else {
		m.resetsDown++
	}
	next := logState{start: at}
	if m.rng.IntN(2) == 0 {
		return m.commit(s, p, []logState{next}, Entry{Log: s.Log(pid(p)), Reset: true, Offset: at})
	}
	// Include a batch from the new leader in the same commit.
	v := fmt.Sprintf("%d-%d-new", p, at)
	b := makeBatch(&testing.T{}, v)
	batch.Stamp(b, at, m.epoch)
	return m.commit(s, p, []logState{next, next.with(logRecord{m.epoch, v})},
		Entry{Log: s.Log(pid(p)), Reset: true, Offset: at}, Entry{Log: s.Log(pid(p)), Batch: b, Verbatim: true})
}

// check compares a reopened store with the possible logs. Whatever it finds is treated as acknowledged from
// then on.
func (m *followerModel) check(t *testing.T, s *Store) {
	t.Helper()
	if d := s.Damage(); len(d) > 0 || len(s.Unclean()) > 0 {
		t.Fatalf("damage %v, unclean %v; want none", d, s.Unclean())
	}
	for p := range crashPartitions {
		may := append([]logState{m.confirmed[p]}, m.possible[p]...)
		g := s.Log(pid(p))
		if g == nil {
			if len(m.confirmed[p].records) > 0 {
				t.Fatalf("%s is missing", pid(p))
			}
			continue
		}
		found := readLog(t, g)
		i := slices.IndexFunc(may, func(c logState) bool {
			return found.end() == c.end() && found.start >= c.start && slices.Equal(found.records, c.records[found.start-c.start:])
		})
		if i < 0 {
			t.Fatalf("%s has offsets %d to %d, want one of %s", g.Partition(), found.start, found.end(), offsetRanges(may))
		}
		// An empty log may have forgotten the epoch of the expired records.
		forgot := len(found.records) == 0 && len(g.epochs) == 0
		if want := may[i].epochs(found.start); !slices.Equal(epochsFrom(g.epochs, found.start), want) && !forgot {
			t.Fatalf("%s has epochs %v, want %v", g.Partition(), g.epochs, want)
		}
		if found.start > may[i].start && found.start > m.drained[p] {
			t.Fatalf("%s starts at %d, want at most %d: the released offset", g.Partition(), found.start, m.drained[p])
		}
		m.confirmed[p], m.possible[p] = may[i], nil
		m.drained[p] = max(found.start, min(m.drained[p], found.end()))
	}
}

// offsetRanges returns the offset range of each log.
func offsetRanges(states []logState) (out []string) {
	for _, c := range states {
		out = append(out, fmt.Sprintf("%d to %d", c.start, c.end()))
	}
	return out
}

// readLog reads a whole log.
func readLog(t *testing.T, g *Log) (c logState) {
	t.Helper()
	c.start = g.StartOffset()
	var buf []byte
	for c.end() < g.EndOffset() {
		var err error
		if buf, err = g.ReadUnsynced(c.end(), buf[:0], 1<<20); err != nil || len(buf) == 0 {
			t.Fatalf("%s at %d of %d: %d bytes, %v", g.Partition(), c.end(), g.EndOffset(), len(buf), err)
		}
		for rest := buf; len(rest) > 0; {
			h, err := batch.ParseHeader(rest)
			if err != nil || h.BaseOffset != c.end() {
				t.Fatalf("%s: got a batch at %d, %v, want one at %d", g.Partition(), h.BaseOffset, err, c.end())
			}
			var one []byte
			if _, one, rest, err = batch.Cut(rest); err != nil {
				t.Fatal(err)
			}
			for r, err := range batch.Records(one, 1<<20) {
				await.NoError(t, err)
				c = c.with(logRecord{h.LeaderEpoch, string(r.Value)})
			}
		}
	}
	return c
}

// The power is cut before each of a follower's operations in turn. Its log, including the epochs, must then
// match the state before or after the last operation, and further appends, truncations and resets must work.
func TestPowerCutOnFollower(t *testing.T) {
	tears := []vfstest.Tear{
		{Sector: 4096, Unsynced: vfstest.Lost},
		{Sector: 4096, Unsynced: vfstest.Kept},
		{Sector: 512, Unsynced: vfstest.Mixed},
		{Sector: 512, Unsynced: vfstest.Noisy},
	}
	sum := followerModel{}
	for i := range tears {
		m := newFollowerModel(uint64(i))
		for k, w := range crashStates(t, tears[i:i+1], m, m.script) {
			rerun := k%8 == 0
			if !t.Run(fmt.Sprintf("%d/%s", i, w.name), func(t *testing.T) { checkCrashState(t, w, rerun) }) {
				return
			}
		}
		sum.intoSealed += m.intoSealed
		sum.resetsUp += m.resetsUp
		sum.resetsDown += m.resetsDown
		sum.olderEpochs += m.olderEpochs
	}
	if sum.intoSealed == 0 {
		t.Error("no run truncated into a sealed segment")
	}
	if sum.resetsUp == 0 || sum.resetsDown == 0 {
		t.Errorf("got %d resets upward and %d downward, want both kinds", sum.resetsUp, sum.resetsDown)
	}
	if sum.olderEpochs == 0 {
		t.Error("no run had an older epoch")
	}
}

// checkCrashState checks the logs after a power cut. If rerun is set, it then runs the script twice more,
// each time followed by a clean shutdown and another check.
func checkCrashState(t *testing.T, w crashState[followerModel], rerun bool) {
	m := &w.model
	m.rng = rand.New(rand.NewPCG(uint64(w.n), 8))
	for run := range 3 {
		s, err := Open(crashConfig(w.disk))
		if err != nil {
			t.Fatalf("reopen: %v", err)
		}
		m.check(t, s)
		if !rerun || run == 2 {
			s.Close()
			return
		}
		if err := m.run(s); err != nil && !errors.Is(err, ErrFull) {
			t.Fatalf("run the script again: %v", err)
		}
		await.NoError(t, s.Close())
	}
}
