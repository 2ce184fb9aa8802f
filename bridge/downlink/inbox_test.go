package downlink

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
	"cistern/segstore/replica/sitelog"
	"cistern/segstore/table"
)

// A site waits for a better time source only once, so that the commands after the first are not delayed
// again.
func TestAwaitTimeWaitsOnlyOnce(t *testing.T) {
	for source, want := range map[TimeSource]time.Duration{NoTime: noTimeWait, BatteryClock: batteryWait, SyncedClock: 0} {
		synctest.Test(t, func(t *testing.T) {
			d := &Downlink{c: Config{Now: func() (time.Time, TimeSource) { return time.Now(), source }, Logger: slog.New(slog.DiscardHandler)}}
			in, start := &Inbox{d: d, open: batch.NewBuilder(metadata.CodecNone)}, time.Now()
			for range 2 {
				if _, got, err := in.AwaitTime(t.Context()); got != source || err != nil || time.Since(start) != want {
					t.Errorf("got the source %d and %v after %s, want %d after %s", got, err, time.Since(start), source, want)
				}
			}
		})
	}
}

// A card that replaces a site's only one may boot long after it was made, and needs the revocations since then.
func TestNewDiskReadsRequestsSinceItsCard(t *testing.T) {
	now := time.Now()
	for since, want := range map[time.Time]time.Duration{{}: DefaultExpiry, now.Add(-time.Hour): DefaultExpiry, now.Add(-240 * time.Hour): 240 * time.Hour} {
		d := &Downlink{started: now, c: Config{Now: func() (time.Time, TimeSource) { return now, SyncedClock }, RequestsSince: since}}
		if got, _, err := (&Inbox{d: d}).OldestRelevant(t.Context()); now.Sub(got) != want || err != nil {
			t.Errorf("since %s: got %s and %v, want %s ago", since, got, err, want)
		}
	}
}

var _ replicatedLog = (*sitelog.Log)(nil)

// laggingLog is a replica with a record that is not known to be committed until a given time.
type laggingLog struct {
	fanout.Log
	replicatedLog
	committedAt time.Time
	onlineAt    time.Time // until then, no in-sync replica responds
}

func (l laggingLog) AckedBelow() (int64, bool) {
	if time.Now().Before(l.onlineAt) {
		return 7, false
	}
	return 8, true
}

func (laggingLog) Refresh() <-chan struct{} { return nil }
func (laggingLog) Verify() <-chan struct{}  { return nil }

func (l laggingLog) HighWatermark() int64 {
	if time.Now().Before(l.committedAt) {
		return 7
	}
	return 8
}

// A command that arrives during a leader change is still ordered relative to the local messages. A partition
// that stays offline delays only the first command.
func TestBarrierWaitsForPartition(t *testing.T) {
	const never = time.Hour
	for name, test := range map[string]struct {
		opensAfter, onlineAfter, commitsAfter time.Duration
		want                                  string
	}{
		"no response yet":          {opensAfter: 2 * time.Second, want: "control/0:8"},
		"no leader yet":            {commitsAfter: 2 * time.Second, want: "control/0:8"},
		"stays offline":            {opensAfter: never},
		"only a stale replica yet": {onlineAfter: 2 * time.Second, commitsAfter: 2 * time.Second, want: "control/0:8"},
		"only a stale replica":     {onlineAfter: never, commitsAfter: never, want: "control/0:7"},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			d := &Downlink{c: Config{
				Table:      new(table.Table),
				Partitions: func(string) []metadata.PartitionID { return []metadata.PartitionID{{Stream: "control"}} },
				Logs: func(metadata.PartitionID) (fanout.Log, error) {
					if time.Since(start) < test.opensAfter {
						return nil, replica.ErrUnreachable
					}
					return laggingLog{committedAt: start.Add(test.commitsAfter), onlineAt: start.Add(test.onlineAfter)}, nil
				},
			}}
			in := &Inbox{d: d}
			for range 3 {
				in.watermarks = map[metadata.PartitionID]*int64{}
				if got := in.barrier("press/set").String(); got != test.want || time.Since(start) > watermarkTimeout {
					t.Errorf("%s: the barrier is %q after %s, want %q", name, got, time.Since(start), test.want)
				}
			}
		})
	}
}

func TestCommandAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		for name, test := range map[string]struct {
			sent, notBefore time.Time
			want            time.Duration
			wantErr         string
		}{
			"from its timestamp":                  {sent: now.Add(-time.Hour), notBefore: now, want: time.Hour},
			"sender slightly ahead":               {sent: now.Add(time.Second)},
			"sender ahead, arrived while polling": {sent: now.Add(time.Hour), notBefore: now.Add(-time.Second), want: time.Second},
			"sender ahead, from the backlog":      {sent: now.Add(time.Hour), wantErr: "its age is unknown"},
		} {
			c := Command{Origin: Origin{Time: test.sent.UnixMilli()}, NotBefore: test.notBefore}
			got, err := c.age(now)
			if got != test.want || (err == nil) != (test.wantErr == "") || (err != nil && !strings.Contains(err.Error(), test.wantErr)) {
				t.Errorf("%s: got %s, %v; want %s, %q", name, got, err, test.want, test.wantErr)
			}
		}
	})
}

// Command timestamps are the least trusted time source, and never move the time back by more than its
// uncertainty.
func TestTimeFromCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, right := NoTime, time.Now().Add(time.Hour)
		d := &Downlink{c: Config{Now: func() (time.Time, TimeSource) { return time.Now(), own }}}
		expect := func(step string, want time.Time, wantSource TimeSource) {
			t.Helper()
			if got, source := d.now(); !got.Equal(want) || source != wantSource {
				t.Errorf("%s: got %s from source %d, want %s from %d", step, got, source, want, wantSource)
			}
		}
		d.clock.learn(CommandTime, right.Add(time.Minute), time.Minute)
		d.clock.learn(CommandTime, right, 0)
		expect("a more precise command", right, CommandTime)
		d.clock.learn(CommandTime, right.Add(-24*time.Hour), 0)
		expect("a sender whose clock is behind", right, CommandTime)
		own = SyncedClock
		expect("a time service", time.Now(), SyncedClock)
		d.clock.learn(UpstreamTime, right, 0)
		d.clock.learn(CommandTime, right.Add(time.Hour), 0)
		expect("another gateway with the upstream's time", right, UpstreamTime)
	})
}

func TestOriginHeaderRoundTrip(t *testing.T) {
	for _, want := range []Origin{{Partition: 3, Next: 7, Time: -1, Sum: 0xabc}, {Next: 1, InDoubtBelow: 9}} {
		if got, ok := parseOrigin(&batch.Record{Headers: []batch.RecordHeader{want.header()}}); !ok || got != want {
			t.Errorf("got %+v, %t; want %+v", got, ok, want)
		}
	}
}

// staleLog is a replica that believes it is in sync, while the others have committed one more record.
type staleLog struct {
	fanout.Log
	replicatedLog
	hw atomic.Int64
}

func (l *staleLog) HighWatermark() int64      { return l.hw.Load() }
func (l *staleLog) Refresh() <-chan struct{}  { return nil }
func (l *staleLog) AckedBelow() (int64, bool) { return l.hw.Load(), true }

func (l *staleLog) Verify() <-chan struct{} {
	done := make(chan struct{})
	time.AfterFunc(time.Millisecond, func() { l.hw.Add(1); close(done) })
	return done
}

// A gateway that was frozen or cut off until a moment ago does not know yet that it has left the ISR. Its
// barriers must still cover the local messages that the site has acknowledged without it.
func TestBarrierOfStaleReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if got, _ := currentWatermark(&staleLog{}, watermarkTimeout); got != 1 {
			t.Errorf("the barrier is at offset %d, want 1", got)
		}
	})
}
