//go:build e2e && verify

package kafka

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/record"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// clocks holds how far the clocks of some devices are behind. The last two are not set, and in the future.
var clocks = []time.Duration{6 * time.Hour, 30 * time.Hour, 400 * 24 * time.Hour, 50 * 365 * 24 * time.Hour, -48 * time.Hour}

// startClockedDevices publishes with each of the clocks in turn, in runs long enough to fill a batch.
func (s *offlineSite) startClockedDevices() (stop func()) {
	published := 0
	d := &rig.Device{ClientID: "lora", Ledger: s.ledger, Interval: 10 * time.Millisecond, Window: 1,
		Message: func(number func(string) int64) (string, int64, []byte) {
			device := published / 40 % len(clocks)
			published++
			topic := fmt.Sprint("lora/", device)
			seq := number(topic)
			return topic, seq, fmt.Appendf(nil, `{"seq":%d,"rx":{"time":%q}}`, seq, time.Now().Add(-clocks[device]).Format(time.RFC3339Nano))
		}}
	for _, g := range s.Gateways {
		d.Brokers = append(d.Brokers, g.Address)
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- d.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		must(s.t, <-ended)
	})
	s.t.Cleanup(stop)
	return stop
}

// checkDeviceTime checks that a record has its device's time if that is usable, and its time of arrival in a header.
func checkDeviceTime(t *testing.T, r *kgo.Record, started time.Time) {
	t.Helper()
	var payload struct{ Rx struct{ Time time.Time } }
	must(t, json.Unmarshal(r.Value, &payload))
	var arrival int64
	for _, h := range r.Headers {
		if h.Key == record.HeaderArrival {
			arrival, _ = strconv.ParseInt(string(h.Value), 10, 64)
		}
	}
	want := payload.Rx.Time.UnixMilli()
	if isUnusable := payload.Rx.Time.Year() < 2001 || payload.Rx.Time.After(time.Now()); isUnusable {
		want = arrival
	}
	if got := r.Timestamp.UnixMilli(); got != want || arrival < started.UnixMilli() {
		t.Fatalf("%s has the timestamp %d and the arrival %d, want %d and at least %d", r.Value, got, arrival, want, started.UnixMilli())
	}
}

// The broker forgets a producer as soon as its last batch has an old timestamp, while gateways crash with requests in flight.
func TestDeviceTimesThroughCrashes(t *testing.T) {
	for name, gateways := range map[string]int{"standalone": 1, "site": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := startBroker(t, map[string]string{"producer.id.expiration.check.interval.ms": "20"})
			s := startOfflineSite(t, b, gateways)
			started := time.Now()
			s.run("cistern config set stream.mqtt.time=/rx/time")
			s.Uplink.Restore(b.Addr())
			stop := s.startClockedDevices()
			for i := range 3 {
				must(t, s.ledger.AwaitAcked(await.Context(t), 230))
				must(t, syscall.Kill(b.PID(), syscall.SIGSTOP))
				must(t, s.ledger.AwaitAcked(await.Context(t), 50))
				g := s.Gateways[i%gateways]
				g.Kill()
				must(t, syscall.Kill(b.PID(), syscall.SIGCONT))
				must(t, g.Start(await.Context(t)))
				s.awaitReady()
			}
			stop()
			s.wantVerified(`complete: \d+ records`)
			if r := s.compare(); r.Lost+r.Invented > 0 { // verify has found no duplicates, apart from the device's own resends
				t.Errorf("%d records are lost and %d invented: %s", r.Lost, r.Invented, r.Example)
			}

			since := time.Now()
			before := s.compare().Arrived
			stop = s.startClockedDevices()
			must(t, s.ledger.AwaitAcked(await.Context(t), 200))
			stop()
			s.reconnect()
			added := s.compare().Arrived - before
			s.wantVerified(fmt.Sprintf("complete: %d records", added), "--since="+since.Format(time.RFC3339Nano))
			s.run("cistern drain replay --since " + since.Format(time.RFC3339Nano))
			if replayed := s.compare().Arrived - before - added; replayed != added {
				t.Errorf("the replay has sent %d records, want %d", replayed, added)
			}
			for _, r := range readRecords(t, b, s.name) {
				checkDeviceTime(t, r, started)
			}

			for _, command := range []string{"status", "check"} {
				out, err := s.Gateways[0].Run(command)
				if out = strings.Join(strings.Fields(out), " "); err != nil || !strings.Contains(out, `"rx":{"time"`) || strings.Contains(out, "twice") {
					t.Errorf("cistern %s: got %v and\n%s\nwant a payload without a usable time, and no possible duplicates", command, err, out)
				}
			}
		})
	}
}
