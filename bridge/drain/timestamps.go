package drain

import (
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

const (
	// A limit that is guessed from a rejected record is 1/guessShare closer to the present time than that record. Otherwise
	// each record of a backlog would cost a rejection.
	guessShare = 8
	// A timestamp that differs from the present time by less than minAge can't be the reason for a rejection.
	minAge = time.Second
	// Learned limits end after relearnAfter, since the settings behind them may change unnoticed.
	relearnAfter = time.Hour
	// Learned limits end when the estimate of upstream's time changes by clockTolerance.
	clockTolerance = time.Minute
)

// TimeLimits are the distances from upstream's present time beyond which it rejects a timestamp. 0 means no limit.
type TimeLimits struct{ Age, Ahead time.Duration }

// timeLimits has the limits for timestamps that are learned from rejections. All flows of a partition share them.
type timeLimits struct {
	mu sync.Mutex
	learnedTimes
}

type learnedTimes struct {
	TimeLimits
	inspect bool // shape.Times.Inspect: a batch header did not explain a rejection

	// The circumstances of the last rejection.
	at         time.Time // zero: nothing is learned
	settings   TimeLimits
	clockAhead time.Duration
}

// timeRejection describes a piece that was rejected for its timestamps.
type timeRejection struct {
	age, ahead time.Duration // of its earliest and its latest record
	exact      bool          // as in shape.Stamps; if not, a record may be older than age
	transit    time.Duration // since it was sent
	reported   *TimeLimits   // Error.TimeLimits
}

func limitsOf(t status.Times) TimeLimits { return TimeLimits{Age: t.MaxAge, Ahead: t.MaxAhead} }

// kept returns the timestamps that records keep. now is upstream's time.
func (l *timeLimits) kept(now time.Time, traits *Traits) rebatch.Times {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropOutdated(traits)
	t := rebatch.Times{Now: now.UnixMilli(), Newest: math.MaxInt64, Inspect: l.inspect}
	if age := lower(traits.Times.MaxAge, l.Age); age > 0 {
		t.Oldest = now.Add(-age).UnixMilli()
	}
	if l.Ahead > 0 {
		t.Newest = now.Add(l.Ahead).UnixMilli()
	}
	return t
}

// dropOutdated forgets the limits if the topic's settings or upstream's time have changed. The caller holds l.mu.
func (l *timeLimits) dropOutdated(traits *Traits) {
	if l.settings != limitsOf(traits.Times) || (l.clockAhead-traits.ClockAhead).Abs() >= clockTolerance {
		l.learnedTimes = learnedTimes{}
	}
}

// learn updates the limits after a rejection. It reports whether the piece will be made differently now.
func (l *timeLimits) learn(r timeRejection, traits *Traits) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropOutdated(traits)
	l.at, l.settings, l.clockAhead = time.Now(), limitsOf(traits.Times), traits.ClockAhead
	switch known := traits.Times.MaxAge; {
	case r.reported != nil:
		l.Age, l.Ahead = r.withMargin(r.reported.Age), r.reported.Ahead
	case known > 0 && r.age > known:
		l.Age = r.withMargin(known)
	case r.exact:
		return l.guess(r)
	}
	isTooOld, isTooNew := l.Age > 0 && r.age > l.Age, l.Ahead > 0 && r.ahead > l.Ahead
	if isTooOld || isTooNew {
		return true
	}
	if r.exact || l.inspect {
		return false
	}
	l.inspect = true
	return true
}

// withMargin lowers an age limit by the time that records need to reach upstream. Those at the limit would pass it on their way.
func (r *timeRejection) withMargin(limit time.Duration) time.Duration {
	return limit - min(2*r.transit+lateAfter, limit/2)
}

// guess derives a limit from the rejected piece alone. It returns false if neither its earliest nor its latest record can be the
// reason, or if both can: smaller pieces will tell. The caller holds l.mu.
func (l *timeLimits) guess(r timeRejection) bool {
	mayBeOld, mayBeNew := r.age >= minAge, r.ahead >= minAge
	switch {
	case mayBeOld == mayBeNew:
		return false
	case mayBeOld:
		l.Age = lower(l.Age, r.age-r.age/guessShare)
	default:
		l.Ahead = lower(l.Ahead, r.ahead-r.ahead/guessShare)
	}
	return true
}

// forget removes the limits. They were learned with a wrong estimate of upstream's time.
func (l *timeLimits) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.learnedTimes = learnedTimes{}
}

// noteAcked removes limits that are older than relearnAfter. They last until a piece has arrived, however long that waits at
// the limiter.
func (l *timeLimits) noteAcked() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.at.IsZero() && time.Since(l.at) > relearnAfter {
		l.learnedTimes = learnedTimes{}
	}
}

// learnTimes is learnLimit for a piece that was refused for its timestamps.
func (a *attempt) learnTimes(f *flight, e *Error) error {
	a.traits = a.sender.Traits() // the sink may have learned the centre's time from the refusal
	now := a.upstreamTime()
	earliest, restamped := f.stamps.Earliest, f.stamps.Restamped > 0
	hasMoved := (a.traits.ClockAhead - f.clockAhead).Abs() >= minAge
	if hasMoved {
		a.timeLimits.forget()
		if restamped { // with a time that has turned out wrong
			earliest = min(earliest, f.stampedAt)
		}
	}
	learned := a.timeLimits.learn(timeRejection{
		age:      now.Sub(time.UnixMilli(min(earliest, now.UnixMilli()))),
		ahead:    time.UnixMilli(f.header.MaxTimestamp).Sub(now),
		exact:    f.stamps.Exact,
		transit:  time.Since(f.sentAt),
		reported: e.TimeLimits,
	}, &a.traits)
	switch {
	case hasMoved && (restamped || f.clockAhead != 0): // with a back-off, since the sink may guess the time
		return e.Err
	case learned:
		a.logger.Info("upstream rejects the timestamps of some records: sending those with its time, and their own in a header", "first", f.first(), "last", f.next()-1, "error", e)
		return errRejected
	case restamped && f.stampedAt < a.keptTimes().Oldest:
		return fmt.Errorf("records become too old for the centre while they are on their way: %w", e.Err)
	}
	return nil
}

// countRestamped counts the records of an acknowledged piece that have lost their timestamps.
func (a *attempt) countRestamped(f *flight) {
	records := int64(f.stamps.Restamped)
	if delayed := a.delayedRecords(f); delayed > records {
		if times := a.sender.Traits().Times; times.Replaced && times.Setting != "" { // the response may have changed them
			records = delayed
		}
	}
	if records = min(records, f.records()); records == 0 { // f may be a part of a piece
		return
	}
	a.mu.Lock()
	a.counts.Restamped.add(oneRange(records), 1)
	a.mu.Unlock()
	if report := a.d.cfg.OnRestamped; report != nil {
		report(a.id, records)
	}
}

// delayedRecords returns the number of records in a piece for which the time of arrival is no substitute for their own.
func (a *attempt) delayedRecords(f *flight) int64 {
	hasWaited := f.header.MaxTimestamp < a.upstreamTime().Add(-rebatch.DelayedAfter).UnixMilli() // perhaps after it was made
	if hasWaited || a.d.cfg.IsReplay {
		return f.records()
	}
	return int64(f.stamps.Delayed)
}

const (
	restampedKey = "retimed"
	// maxRestampedStreams keeps the value below segstore.MaxStateValue with the longest stream names.
	maxRestampedStreams = 20
)

// restampedMu serializes changes of the counts, which are read, changed and written.
var restampedMu sync.Mutex

// LoadRestamped returns the counts in a gateway's own state. Counts that can't be decoded are zero.
func LoadRestamped(state State) (r status.Restamped) {
	if err := msgpack.Unmarshal(state.Get(restampedKey), &r); err != nil {
		return status.Restamped{}
	}
	return r
}

// AddRestamped adds to the counts in a gateway's own state. Only the first addition is synced, so that a long backlog costs no
// extra writes: after a crash the counts may be too low, but not zero. The error is that of State.PutSync.
func AddRestamped(state State, p metadata.PartitionID, records int64) error {
	restampedMu.Lock()
	defer restampedMu.Unlock()
	r := LoadRestamped(state)
	first := r.Records == 0
	if r.Streams == nil {
		r.Streams = map[string]int64{}
	}
	r.Records += records
	if stream := metadata.Origin(p.Stream); r.Streams[stream] > 0 || len(r.Streams) < maxRestampedStreams {
		r.Streams[stream] += records
	}
	b, err := msgpack.Marshal(r)
	if err != nil {
		return fmt.Errorf("encoding the retimed records: %w", err)
	}
	if first {
		return state.PutSync(restampedKey, b)
	}
	state.Put(restampedKey, b)
	return nil
}

// DismissRestamped resets the counts in a gateway's own state. The error is that of State.PutSync.
func DismissRestamped(state State) error {
	restampedMu.Lock()
	defer restampedMu.Unlock()
	if len(state.Get(restampedKey)) == 0 {
		return nil
	}
	return state.PutSync(restampedKey, nil)
}
