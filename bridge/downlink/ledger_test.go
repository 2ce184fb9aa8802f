package downlink

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader/logtest"
	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

// A gateway skips an overtaken command, and the device's session is saved past it. The gateway is cut off from
// the ledger or crashes, so its notice does not arrive. The receipt must not claim that there was no session.
func TestReasonWhenSessionIsPastCommand(t *testing.T) {
	for match, want := range map[mqtt.SessionMatch]string{mqtt.NoSession: "needs a persistent session", mqtt.SessionIsPast: "received a newer message"} {
		l := &ledger{changes: map[string][]byte{}, freeBytes: TableBytes, matchSessions: func(*mqtt.PendingCommand) mqtt.SessionMatch { return match }}
		e := &trackedEntry{entry: entry{Topic: "robot/set", Device: "robot", State: Pending}}
		l.checkAddressee(t.Context(), e, &noNotices)
		if e.Withdrawn != Rejected || !strings.Contains(e.Reason, want) {
			t.Errorf("match %d: the command is %q because %q, want it rejected with %q", match, e.Withdrawn, e.Reason, want)
		}
	}
}

// newCommands returns a commands stream with n commands, each for a topic of its own.
func newCommands(n int64) *logtest.Log {
	log := new(logtest.Log)
	for i := range n {
		origin := Origin{Next: i + 1}
		headers := []batch.RecordHeader{textHeader(record.HeaderCommand, fmt.Sprint(i+1)), origin.header()}
		log.Append(batch.Record{Key: fmt.Append(nil, "valve/", i), Headers: headers})
	}
	return log
}

// sessionless is an addressee without a session.
type sessionless struct{ isConnected bool }

func (s sessionless) IsAwaitedHere(*mqtt.PendingCommand) bool { return s.isConnected }

func (sessionless) FindSessions(context.Context) (func(*mqtt.PendingCommand) mqtt.SessionMatch, error) {
	return func(*mqtt.PendingCommand) mqtt.SessionMatch { return mqtt.NoSession }, nil
}

// runWithCommands runs a downlink on a disk with the given flush time, until the test ends.
func runWithCommands(t *testing.T, log fanout.Log, flush time.Duration, s Subscribers) *Downlink {
	site := tabletest.New(t, 1, table.Config{Name: TableName})
	t.Cleanup(site.Close)
	g := site.Gateways[0]
	await.NoError(t, g.Table.Put(t.Context(), "first", []byte("creates the segment")))
	g.Delays.SetFlush(flush)
	d := New(Config{Store: g.Store, Table: g.Table, Logger: slog.New(slog.DiscardHandler),
		Logs: func(metadata.PartitionID) (fanout.Log, error) { return log, nil },
		Now:  func() (time.Time, TimeSource) { return time.Now(), SyncedClock }})
	go d.Run(t.Context(), s)
	return d
}

// The ledger learns of an addressee without a session only from a notice, which a slow disk delays.
func TestLedgerWaitsForNoticeOnSlowDisk(t *testing.T) {
	for name, test := range map[string]struct {
		flush, after time.Duration
		isConnected  bool
		want         State
	}{
		"connected, slow disk": {2 * time.Second, time.Minute, true, Pending},
		"absent, slow disk":    {2 * time.Second, time.Minute, false, Rejected},
		"absent, fast disk":    {0, addresseeGrace + time.Second, false, Rejected},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := runWithCommands(t, newCommands(1), test.flush, sessionless{test.isConnected})
			time.Sleep(test.after)
			if e := d.entry(0); e.State != test.want {
				t.Errorf("%s: the command is %s (%s), want %s", name, e.State, e.Reason, test.want)
			}
		})
	}
}

// commandsWithGap returns a commands stream with three commands, of which the site has lost the second.
func commandsWithGap() *logtest.Log {
	log := newCommands(3)
	log.Lose(1)
	return log
}

func TestLedgerReportsGapAndContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := runWithCommands(t, commandsWithGap(), 0, sessionless{isConnected: true})
		time.Sleep(time.Minute)
		for _, offset := range []int64{0, 2} {
			if e := d.entry(offset); e == nil || e.State != Pending {
				t.Errorf("command %d: got %+v, want it pending", offset, e)
			}
		}
		c, err := d.checkpoint()
		await.NoError(t, err)
		if c.LastGap == nil || !strings.Contains(c.LastGap.Text, "lost 1 command ") {
			t.Errorf("got the gap %+v, want one lost command", c.LastGap)
		}
	})
}

// The upstream position is that of the last command, or the commands after the gap would be read again.
func TestOriginsAfterGap(t *testing.T) {
	in := &Inbox{log: commandsWithGap(), end: 3}
	var got []int64
	await.NoError(t, in.eachOrigin(0, func(o Origin, _ int64) { got = append(got, o.Next) }))
	if want := []int64{1, 3}; !slices.Equal(got, want) {
		t.Errorf("got the upstream positions %v, want %v", got, want)
	}
}

func TestSuccessorAfterGap(t *testing.T) {
	p := metadata.PartitionID{Stream: "control"}
	log := new(logtest.Log)
	for _, topic := range []string{"other", "valve", "valve"} {
		log.Append(logtest.Record(1, topic, "stop"))
	}
	log.Lose(1)
	command := new(trackedEntry)
	s := &search{from: map[metadata.PartitionID]int64{}, found: map[*trackedEntry]record.Position{},
		byTopic: map[string][]searchTarget{"valve": {{command, record.Barrier{{Partition: p}}}}}}
	s.read(t.Context(), &Downlink{c: Config{Logs: func(metadata.PartitionID) (fanout.Log, error) { return log, nil }}}, p)
	if got, want := s.found[command], (record.Position{Partition: p, Offset: 2}); got != want || s.from[p] != 3 {
		t.Errorf("got the successor %v and searched up to %d, want %v and 3", got, s.from[p], want)
	}
}
