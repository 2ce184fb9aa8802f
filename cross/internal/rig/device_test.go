//go:build e2e

package rig

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

func TestDeviceReconnectsAfterBrokerIsKilled(t *testing.T) {
	if _, err := exec.LookPath("mosquitto"); err != nil {
		t.Skip("needs mosquitto as a broker to kill: ", err)
	}
	address, err := FreeAddress()
	if err != nil {
		t.Fatal(err)
	}
	start := func() *Process {
		p, err := Start(nil, "mosquitto", "-p", address[len("127.0.0.1:"):])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(p.Kill)
		return p
	}
	broker, ledger := start(), NewLedger()
	d := &Device{
		ClientID: "d", Brokers: []string{address}, Ledger: ledger, Interval: time.Millisecond,
		Message: func(number func(string) int64) (string, int64, []byte) {
			seq := number("t")
			return "t", seq, fmt.Appendf(nil, `{"seq":%d}`, seq)
		},
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- d.Run(ctx) }()

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(ledger.AwaitAcked(await.Context(t), 50))
	broker.Kill()
	start()
	must(ledger.AwaitAcked(await.Context(t), 50))
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if n := ledger.Tally(); n.InFlight() != 0 {
		t.Errorf("after Run: %d messages in flight, want 0: %+v", n.InFlight(), n)
	}
}
