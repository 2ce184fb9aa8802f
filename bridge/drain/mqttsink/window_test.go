package mqttsink

import (
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
)

// If the broker allows it, a backlog of single-record batches saturates the link, without timeouts or
// duplicates.
func TestBacklogFillsLink(t *testing.T) {
	for _, link := range []simLink{lte, satellite} {
		for _, broker := range []string{"MQTT 5", "MQTT 3.1.1", "QoS 2"} {
			t.Run(link.name+", "+broker, func(t *testing.T) {
				skipUnless(t, link == satellite && broker == "MQTT 5")
				synctest.Test(t, func(t *testing.T) {
					s, want := newSimulation(t, link, nil), 0.9
					switch broker {
					case "MQTT 3.1.1":
						s.connack = func(int, *packet.Connect) reply { return connack(packet.V311, packet.Success, nil) }
					case "QoS 2":
						s.cfg.QoS, want = 2, 0.65 // each PUBREL queues behind the messages in flight, and the link then goes idle
						s.reply = func(p *packet.Publish) reply { return pubrec(p, packet.Success) }
					}
					s.addLog(20).Fill(t, 120*link.bytesPerSecond/200*int(link.rtt.Milliseconds())/1000, 1) // for about 120 round trips
					s.start()
					time.Sleep(20 * link.rtt)
					if got := s.uplink().Bottleneck; got != "" {
						t.Errorf("the link is the limit, but the status says: %s", got)
					}
					took := 20*link.rtt + s.drainWithin(10*time.Minute)
					if share := float64(s.sent.Load()) / took.Seconds() / float64(link.bytesPerSecond); share < want {
						t.Errorf("used %.0f %% of the link, want at least %.0f %%", 100*share, 100*want)
					}
					s.auditClean()
					if u := s.uplink(); u.LastError != "" {
						t.Errorf("the connection failed: %s", u.LastError)
					}
				})
			})
		}
	}
}

// The status reports the limit on messages in flight only while raising it would help.
func TestWindowAsBottleneck(t *testing.T) {
	mosquitto := map[packet.Property]uint32{packet.ReceiveMaximum: 20}
	for name, c := range map[string]struct {
		link   simLink
		limits map[packet.Property]uint32
		window int
		want   string
	}{
		"Receive Maximum":           {lte, mosquitto, defaultWindow, "only 20 messages in flight (Receive Maximum); raise that limit, which is max_inflight_messages"},
		"Receive Maximum, far away": {satellite, mosquitto, defaultWindow, "(Receive Maximum)"},
		"own option":                {lte, nil, 20, "raise window in [uplink.mqtt]"},
		"slow link":                 {simLink{rtt: 100 * time.Millisecond, bytesPerSecond: 16_000}, mosquitto, defaultWindow, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t, c.link, c.limits)
				s.cfg.Window = c.window
				s.addLog(20).Fill(t, 250, 10)
				s.start()
				time.Sleep(4 * time.Second)
				rate, most := s.rateOver(6*time.Second), 20/c.link.rtt.Seconds()
				if rate > most*1.01 || (c.want != "" && rate < 0.9*most) {
					t.Errorf("%.0f messages/s, want nearly %.0f: 20 per round trip", rate, most)
				}
				if got := s.uplink().Bottleneck; !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
					t.Errorf("during the backlog: got bottleneck %q, want %q", got, c.want)
				}
				s.drainWithin(10 * time.Minute)
				time.Sleep(recentSpan)
				if got := s.uplink().Bottleneck; got != "" {
					t.Errorf("after the backlog: got bottleneck %q, want none", got)
				}
			})
		})
	}
}

// Connections close repeatedly in the middle of one large batch. No record that the broker has acknowledged
// is resent.
func TestCutWithinBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, lte, hosted)
		s.reply = func(p *packet.Publish) reply {
			if s.published%333 == 0 {
				return disconnect(packet.ServerShuttingDown)
			}
			return puback(p, packet.Success)
		}
		s.addLog(20).Fill(t, 1, 3000)
		s.start()
		s.drainWithin(5 * time.Minute)
		s.auditClean()
		if s.conns != 10 {
			t.Errorf("%d connections, want 10", s.conns)
		}
	})
}

// A clean shutdown in the middle of a backlog causes no duplicates, however long the merged batches in flight
// would take.
func TestCleanStopRepeatsNothing(t *testing.T) {
	for name, c := range map[string]struct {
		link    simLink
		limits  map[packet.Property]uint32
		records int
		after   time.Duration
	}{
		"LTE":             {lte, nil, 8000, 1550 * time.Millisecond},
		"satellite":       {satellite, nil, 2000, 7300 * time.Millisecond},
		"Receive Maximum": {lte, map[packet.Property]uint32{packet.ReceiveMaximum: 20}, 1000, 1250 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t, c.link, c.limits)
				s.addLog(20).Fill(t, c.records/10, 10)
				s.start()
				time.Sleep(c.after)
				s.Stop()
				if n := s.acceptedCount(); n == 0 || n == c.records {
					t.Fatalf("%d of %d records had arrived at the stop, want some", n, c.records)
				}
				s.start()
				s.drainWithin(time.Minute)
				s.auditClean()
			})
		})
	}
}

// The uplink fails in the middle of a batch, and the gateway restarts before it recovers. No acknowledged
// record is resent.
func TestRestartDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, lte, nil)
		s.reply = func(p *packet.Publish) reply {
			if s.published == 777 {
				s.down.Store(true)
				return disconnect(packet.ServerShuttingDown)
			}
			return puback(p, packet.Success)
		}
		s.addLog(20).Fill(t, 10, 100)
		s.start()
		time.Sleep(time.Minute)
		s.Stop()
		s.down.Store(false)
		s.start()
		s.drainWithin(time.Minute)
		s.auditClean()
	})
}

// On a link with bandwidth to spare, the broker's whole allowance is in flight after a few round trips.
func TestWholeWindowIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const allowed = 1000
		link := simLink{rtt: 100 * time.Millisecond, bytesPerSecond: 1_000_000_000 / 8}
		s := newSimulation(t, link, map[packet.Property]uint32{packet.ReceiveMaximum: allowed})
		s.addLog(20).Fill(t, 500, 10)
		s.start()
		time.Sleep(6 * link.rtt)
		if got := int(math.Round(s.rateOver(2*link.rtt) * link.rtt.Seconds())); got != allowed {
			t.Errorf("%d messages per round trip, want %d", got, allowed)
		}
	})
}
