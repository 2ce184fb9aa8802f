package downlink

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// A standalone gateway holds its stored commands until it knows whether its disk was restored from an old
// image, or until the check times out because there is no uplink.
func TestStoredCommandsWaitForDiskCheck(t *testing.T) {
	for name, end := range map[string]func(*Downlink){
		"without an uplink": func(*Downlink) { time.Sleep(diskCheckTimeout) },
		"with an old image": func(d *Downlink) {
			(&Inbox{d: d, end: 2}).Connected()
			if !d.awaitsDiskCheck() {
				t.Error("the wait ended before the ledger read the result of the check")
			}
			d.index.next = 2
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := &Downlink{started: time.Now(), c: Config{Source: struct{ Source }{}, Logger: slog.New(slog.DiscardHandler)}}
			d.index.stale = 1
			g := d.NewGate(mqtt.CommandSubscriber{Resume: func() {}})
			defer g.Close()
			admit := func() mqtt.Admission {
				return g.Admit(&record.Message{Topic: "valve/set", Command: &record.Command{}}, fanout.Delivery{Retained: true})
			}
			if !admit().MustWait {
				t.Errorf("%s: a retained command did not wait", name)
			}
			if end(d); admit().MustWait {
				t.Errorf("%s: a retained command is still waiting", name)
			}
		})
	}
}

// A command goes ahead of the local messages below its barrier only if they may no longer exist.
func TestCommandWaitsForOlderMessages(t *testing.T) {
	for name, test := range map[string]struct {
		highWatermark int64
		after         time.Duration
		wantReached   bool
	}{
		"the disk is unreadable":           {8, time.Hour, false},
		"the leader is slow to respond":    {7, 2 * stallTimeout, false},
		"an unclean election removed them": {7, maxStallTimeout, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, barrier := &gate{}, record.Barrier{{Offset: 8}}
			g.Progress = func(metadata.PartitionID) (fanout.Progress, bool) {
				return fanout.Progress{Next: 7, End: test.highWatermark, IsLive: true}, true
			}
			g.hasReached(barrier)
			time.Sleep(test.after)
			if _, got := g.hasReached(barrier); got != test.wantReached {
				t.Errorf("%s: after %s, the barrier counts as reached: %t, want %t", name, test.after, got, test.wantReached)
			}
		})
	}
}
