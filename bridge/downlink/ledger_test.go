package downlink

import (
	"context"
	"log/slog"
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

// oneCommand is a commands stream with a single command.
type oneCommand struct{}

func (oneCommand) StartOffset() int64               { return 0 }
func (oneCommand) HighWatermark() int64             { return 1 }
func (oneCommand) Watch() (<-chan struct{}, func()) { return nil, func() {} }

func (oneCommand) Read(_ int64, buf []byte, _ int) ([]byte, error) {
	b, origin := batch.NewBuilder(metadata.CodecNone), Origin{Next: 1}
	headers := []batch.RecordHeader{textHeader(record.HeaderCommand, "1"), origin.header()}
	if _, err := b.Append(&batch.Record{Key: []byte("valve/set"), Headers: headers}); err != nil {
		return nil, err
	}
	return b.AppendTo(buf, batch.NoProducer)
}

// sessionless is an addressee without a session.
type sessionless struct{ isConnected bool }

func (s sessionless) IsAwaitedHere(*mqtt.PendingCommand) bool { return s.isConnected }

func (sessionless) FindSessions(context.Context) (func(*mqtt.PendingCommand) mqtt.SessionMatch, error) {
	return func(*mqtt.PendingCommand) mqtt.SessionMatch { return mqtt.NoSession }, nil
}

// runWithOneCommand runs a downlink on a disk with the given flush time, until the test ends.
func runWithOneCommand(t *testing.T, flush time.Duration, s Subscribers) *Downlink {
	site := tabletest.New(t, 1, table.Config{Name: TableName})
	t.Cleanup(site.Close)
	g := site.Gateways[0]
	await.NoError(t, g.Table.Put(t.Context(), "first", []byte("creates the segment")))
	g.Delays.SetFlush(flush)
	d := New(Config{Store: g.Store, Table: g.Table, Logger: slog.New(slog.DiscardHandler),
		Logs: func(metadata.PartitionID) (fanout.Log, error) { return oneCommand{}, nil },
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
			d := runWithOneCommand(t, test.flush, sessionless{test.isConnected})
			time.Sleep(test.after)
			if e := d.entry(0); e.State != test.want {
				t.Errorf("%s: the command is %s (%s), want %s", name, e.State, e.Reason, test.want)
			}
		})
	}
}
