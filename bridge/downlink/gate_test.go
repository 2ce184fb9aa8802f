package downlink

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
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
