package mqttsink

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/segstore/batch"
)

// rateLimit is a broker's token bucket. It is guarded by the broker's mutex.
type rateLimit struct {
	rate, burst   float64 // a rate of 0 means no limit
	perConnection bool    // each connection starts with a full bucket
	perSecond     bool    // the bucket is refilled on each full second rather than continuously

	tokens   float64
	at       time.Time
	conns    int
	exceeded int // messages above the limit
}

// overLimit lists the ways in which brokers respond to a message that exceeds their limit.
var overLimit = map[string]func(*packet.Publish) reply{
	"PUBACK 0x97":     func(p *packet.Publish) reply { return puback(p, packet.QuotaExceeded) },
	"no response":     func(*packet.Publish) reply { return reply{} },
	"DISCONNECT 0x96": func(*packet.Publish) reply { return disconnect(packet.MessageRateTooHigh) },
	"close":           func(*packet.Publish) reply { return reply{end: true} },
}

// hosted contains the limits that AWS IoT Core announces.
var hosted = map[packet.Property]uint32{packet.ReceiveMaximum: 100, packet.TopicAliasMaximum: 8}

func (s *simulation) enforce(l *rateLimit, over func(*packet.Publish) reply) {
	s.reply = func(p *packet.Publish) reply {
		now := time.Now()
		if l.perSecond {
			now = now.Truncate(time.Second)
		}
		l.tokens, l.at = min(l.burst, l.tokens+l.rate*now.Sub(l.at).Seconds()), now
		if l.perConnection && l.conns != s.conns {
			l.tokens, l.conns = l.burst, s.conns
		}
		if l.rate > 0 && l.tokens < 1 {
			l.exceeded++
			return over(p)
		}
		l.tokens = max(0, l.tokens-1)
		return puback(p, packet.Success)
	}
}

// With the default config, the gateway finds a broker's rate limit, stays close to it, and reports it. After
// first hitting the limit, it hardly ever duplicates or reorders a record, even though each partition has a
// single topic.
func TestThrottlingBroker(t *testing.T) {
	for name, c := range map[string]struct {
		link       simLink
		limit      rateLimit
		announced  map[packet.Property]uint32
		partitions int
	}{
		"per connection":     {nearby, rateLimit{rate: 100, burst: 100, perConnection: true}, hosted, 1},
		"per account":        {lte, rateLimit{rate: 100, burst: 100}, hosted, 1},
		"many partitions":    {lte, rateLimit{rate: 100, burst: 100}, hosted, 8},
		"no Receive Maximum": {lte, rateLimit{rate: 100, burst: 100}, nil, 1},
		"small burst":        {nearby, rateLimit{rate: 100, burst: 10}, hosted, 1},
		"large burst":        {lte, rateLimit{rate: 100, burst: 1000}, hosted, 1},
		"low limit":          {lte, rateLimit{rate: 5, burst: 5}, hosted, 8},
		"high limit":         {lte, rateLimit{rate: 500, burst: 500}, nil, 1},
		"per second":         {lte, rateLimit{rate: 100, burst: 100, perSecond: true}, hosted, 1},
		"MQTT 3.1.1":         {lte, rateLimit{rate: 100, burst: 100}, nil, 1},
		"satellite":          {satellite, rateLimit{rate: 50, burst: 50}, hosted, 1},
	} {
		for response, over := range overLimit {
			v311 := name == "MQTT 3.1.1"
			if v311 && strings.Contains(response, "0x") {
				continue // MQTT 3.1.1 has no reason codes
			}
			t.Run(name+", "+response, func(t *testing.T) {
				skipUnless(t, name == "low limit" || (name == "satellite" && response == "PUBACK 0x97"))
				synctest.Test(t, func(t *testing.T) {
					const seconds = 150
					s := newSimulation(t, c.link, c.announced)
					if v311 {
						s.connack = func(int, *packet.Connect) reply { return connack(packet.V311, packet.Success, nil) }
					}
					limit := c.limit
					s.enforce(&limit, over)
					records := int(limit.rate * seconds)
					for range c.partitions {
						s.addLog(1).Fill(t, records/c.partitions/10, 10)
					}
					s.start()
					began, named := time.Now(), 0
					for range 100 {
						time.Sleep(time.Second)
						if strings.Contains(s.uplink().Bottleneck, "throttle") {
							named++
						}
					}
					s.drainWithin(time.Hour)
					share := seconds / time.Since(began).Seconds()
					repeated, reordered := s.audit()
					t.Logf("%.0f %% of the limit; %d messages above it, %d repeated, %d reordered; %d connections; reported for %d s",
						100*share, limit.exceeded, repeated, reordered, s.conns, named)
					if share < 0.75 {
						t.Errorf("used %.0f %% of the limit, want at least 75 %%", 100*share)
					}
					// The messages that the broker accepts in the first round trips after it starts
					// throttling were already in flight.
					most := 20 + int64(2*limit.rate*c.link.rtt.Seconds())
					if name == "high limit" { // the allowance refills while a burst is on the link, so each probe causes some duplicates too
						most = int64(records / 200)
					}
					if repeated > most {
						t.Errorf("%d of %d records were repeated, want at most %d", repeated, records, most)
					}
					if named < 70 {
						t.Errorf("the status reported the throttling for %d of 100 seconds, want at least 70", named)
					}
				})
			})
		}
	}
}

// The limit is remembered across a trickle and a reconnect. Once it is lifted, the gateway saturates the link
// again.
func TestLimitIsRememberedUntilLifted(t *testing.T) {
	for response, over := range overLimit {
		t.Run(response, func(t *testing.T) {
			skipUnless(t, response == "PUBACK 0x97")
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t, lte, nil)
				limit := rateLimit{rate: 100, burst: 100}
				s.enforce(&limit, over)
				l := s.addLog(20).Fill(t, 300, 10)
				s.start()
				s.drainWithin(time.Minute)
				for range 1200 {
					l.AppendRecords(t, 1, func(*batch.Record) {})
					time.Sleep(250 * time.Millisecond)
				}
				if got := s.uplink().Bottleneck; got != "" {
					t.Errorf("at 4 records/s the status reports a bottleneck: %s", got)
				}

				s.mu.Lock()
				limit.exceeded = 0
				s.conn.Close()
				s.mu.Unlock()
				time.Sleep(10 * time.Second)
				l.Fill(t, 300, 100)
				time.Sleep(5 * time.Second)
				s.mu.Lock()
				if limit.exceeded > 0 {
					t.Errorf("a new backlog on a new connection: %d messages above the known limit, want none", limit.exceeded)
				}
				limit.rate = 0
				s.mu.Unlock()

				for began := time.Now(); s.rateOver(time.Second) < 2500; {
					if time.Since(began) > maxHold+minProbe {
						t.Fatalf("%s after the limit was lifted, the link is not full", time.Since(began))
					}
				}
				if got := s.uplink().Bottleneck; got != "" {
					t.Errorf("without a limit the status reports a bottleneck: %s", got)
				}
			})
		})
	}
}

// A broker that throttles by delaying its acknowledgments, but responds to PINGREQ immediately, needs no
// pacing and gets no duplicates.
func TestDelayingBroker(t *testing.T) {
	for _, perSecond := range []int{100, 1} {
		t.Run(fmt.Sprint(perSecond, " per second"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t, lte, hosted)
				s.reply = nil
				s.addLog(20).Fill(t, 6*perSecond, 10)
				s.start()
				for range 62 {
					time.Sleep(time.Second)
					if got := s.uplink().Bottleneck; got != "" {
						t.Fatalf("a larger window would not help, but the status says: %s", got)
					}
					open, _ := s.messageCounts()
					for range min(open, perSecond) {
						s.ackOldest(1)
					}
				}
				s.ackAll()
				s.drainWithin(time.Second)
				if _, published := s.messageCounts(); published != 60*perSecond || s.conns != 1 {
					t.Errorf("%d messages over %d connections, want %d over one", published, s.conns, 60*perSecond)
				}
			})
		})
	}
}

// Neither a link that keeps breaking nor a record that makes the broker hang up is mistaken for a rate limit
// for long.
func TestFailuresThatAreNotThrottling(t *testing.T) {
	t.Run("bad link", func(t *testing.T) {
		for _, interval := range []time.Duration{10 * time.Second, 20 * time.Second} {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t, lte, map[packet.Property]uint32{packet.ReceiveMaximum: 4})
				s.addLog(20).Fill(t, 40, 100) // 100 s at 4 messages per round trip
				s.start()
				for range 100 * time.Second / interval {
					time.Sleep(interval)
					s.mu.Lock()
					s.conn.Close()
					s.mu.Unlock()
				}
				t.Logf("cut every %s: %s more", interval, s.drainWithin(35*time.Second))
				s.audit()
			})
		}
	})
	for _, response := range []string{"close", "no response"} {
		t.Run("bad record, "+response, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t, lte, nil)
				l := s.addLog(20).Fill(t, 40, 100)
				bad := string(l.Value(1000))
				s.reply = func(p *packet.Publish) reply {
					if string(p.Payload) == bad {
						return overLimit[response](p)
					}
					return puback(p, packet.Success)
				}
				s.start()
				for began := time.Now(); len(s.DLQ.Names()) == 0; time.Sleep(time.Second) {
					if time.Since(began) > 10*time.Minute {
						t.Fatal("the bad record is not dead-lettered")
					}
				}
				if got := s.uplink().Bottleneck; got != "" {
					t.Errorf("the status reports a bottleneck: %s", got)
				}
				s.drainWithin(20 * time.Second) // one window of suspects one at a time, then the rest at link speed
			})
		})
	}
}
