package mqttsink

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/segstore/batch"
)

// rejectedOffset is the offset of the record that the broker rejects. It accepts all others.
const rejectedOffset = 5

// newRejectingBroker returns a broker that uses the given function to respond to the record at rejectedOffset,
// and accepts all others. times is how many times that record has arrived.
func newRejectingBroker(t *testing.T, response func(times int, p *packet.Publish) reply) *broker {
	b := newBroker(t)
	times := 0
	value := string(sinktest.NewLog("s", 0).Value(rejectedOffset))
	b.reply = func(p *packet.Publish) reply {
		if string(p.Payload) != value {
			return puback(p, packet.Success)
		}
		times++
		return response(times, p)
	}
	return b
}

// outcome is the result of drainTenRecords.
type outcome struct {
	deadLetters []string
	errors      string // all errors that the status has shown
}

// drainTenRecords drains ten records and checks that all those that were not dead-lettered arrived in order.
func drainTenRecords(t *testing.T, b *broker) (o outcome) {
	t.Helper()
	log := sinktest.NewLog("s", 0).Fill(t, 10, 1)
	s := sink(t, b.config())
	s.suspects.minTime, s.timing.suspect = 0, time.Millisecond
	seen := map[string]bool{}
	g := sinktest.Start(t, s, sinktest.Setup{}, log)
	g.Until("all records are drained", func(st drain.Status) bool {
		g.Drainer.RetryNow() // skips the drain's backoff
		for _, text := range []string{st.Uplink.LastError, st.Partitions[0].Reason} {
			if text != "" && !seen[text] {
				seen[text] = true
				o.errors += text + "\n"
			}
		}
		return g.Cursor(log) == log.HighWatermark()
	})
	g.Stop()
	o.deadLetters = g.DLQ.Names()
	want := log.Values()
	if len(o.deadLetters) > 0 {
		want = log.Values(rejectedOffset)
	}
	if got := withoutRepeats(b.values()); !slices.Equal(got, want) {
		t.Errorf("the broker has %q, want %q", got, want)
	}
	return o
}

// withoutRepeats returns the last occurrence of each value.
func withoutRepeats(values []string) (all []string) {
	for i, v := range values {
		if !slices.Contains(values[i+1:], v) {
			all = append(all, v)
		}
	}
	return all
}

// codes lists the expected meaning of the failure reason codes. All other codes are ambiguous.
var codes = map[packet.Reason]failureClass{
	0x87: permanent, 0x90: permanent, 0x95: permanent, 0x99: permanent,
	0x88: temporary, 0x89: temporary, 0x8A: temporary, 0x8B: temporary, 0x8D: temporary, 0x8E: temporary, 0x91: temporary, 0x92: temporary, 0x93: temporary, 0x96: temporary, 0x97: temporary,
	0x98: temporary, 0x9B: temporary, 0x9C: temporary, 0x9D: temporary, 0x9F: temporary, 0xA0: temporary,
}

// The broker rejects a record with each reason code, both in PUBACK and in DISCONNECT. Depending on the
// meaning of the code, the record is resent or dead-lettered.
func TestReasonCodes(t *testing.T) {
	for code := packet.UnspecifiedError; code <= packet.WildcardsNotSupported; code++ {
		for name, response := range map[string]func(p *packet.Publish) reply{
			"PUBACK":     func(p *packet.Publish) reply { return puback(p, code) },
			"DISCONNECT": func(*packet.Publish) reply { return disconnect(code) },
		} {
			t.Run(fmt.Sprintf("%s 0x%X %s", name, byte(code), code), func(t *testing.T) {
				t.Parallel()
				name := (newRejection(packet.TypePuback, code, new(packet.Properties))).name()
				always := newRejectingBroker(t, func(_ int, p *packet.Publish) reply { return response(p) })
				if codes[code] != temporary {
					if o := drainTenRecords(t, always); !slices.Equal(o.deadLetters, []string{"s/0@5-5 " + name}) {
						t.Errorf("rejected each time: got %+v, want the record in the dead-letter queue", o)
					}
				}
				times := map[failureClass]int{ambiguous: PoisonFailures - 2, temporary: 2 * PoisonFailures}[codes[code]]
				if times == 0 {
					return
				}
				sometimes := newRejectingBroker(t, func(n int, p *packet.Publish) reply {
					if n <= times {
						return response(p)
					}
					return puback(p, packet.Success)
				})
				if o := drainTenRecords(t, sometimes); len(o.deadLetters) > 0 || !strings.Contains(o.errors, code.String()) {
					t.Errorf("rejected %d times: got %+v, want no dead letters, and an error with %q", times, o, code)
				}
			})
		}
	}
}

// With QoS 2 the broker acknowledges a record with PUBCOMP and rejects it with PUBREC.
func TestQoS2(t *testing.T) {
	b := newBroker(t)
	b.qos = 2
	value := string(sinktest.NewLog("s", 0).Value(rejectedOffset))
	b.reply = func(p *packet.Publish) reply {
		if string(p.Payload) == value {
			return pubrec(p, packet.NotAuthorized)
		}
		return pubrec(p, packet.Success)
	}
	if o := drainTenRecords(t, b); !slices.Equal(o.deadLetters, []string{"s/0@5-5 NOT_AUTHORIZED"}) {
		t.Errorf("got %+v, want the rejected record in the dead-letter queue", o)
	}
}

// Records for a topic without subscribers are drained. The status shows their count for unsubscribedTime.
func TestNoSubscriber(t *testing.T) {
	b := newBroker(t)
	b.reply = func(p *packet.Publish) reply { return puback(p, packet.NoMatchingSubscribers) }
	log := sinktest.NewLog("s", 0).Fill(t, 10, 1)
	g := start(t, b.config(), log)
	g.AwaitDrained(nil, log)
	got, want := g.Drainer.Status().Uplink.Drops, `it had no subscriber for 10 records, the last for topic "s"`
	if got != want {
		t.Errorf("status: got %q, want %q", got, want)
	}
	synctest.Test(t, func(t *testing.T) {
		var u unsubscribed
		for _, wait := range []time.Duration{unsubscribedTime, unsubscribedTime + 1} {
			u.add("t")
			time.Sleep(wait)
			if got := u.String(); (got != "") != (wait == unsubscribedTime) {
				t.Errorf("after %s: got %q, want a text up to %s", wait, got, unsubscribedTime)
			}
		}
	})
}

// In both MQTT versions, the broker rejects a record by closing the connection. The gateway finds the record
// and dead-letters it.
func TestConnectionClosed(t *testing.T) {
	for _, version := range []packet.Version{packet.V5, packet.V311} {
		t.Run(version.String(), func(t *testing.T) {
			b := newRejectingBroker(t, func(int, *packet.Publish) reply { return reply{end: true} })
			b.connack = func(_ int, p *packet.Connect) reply {
				if p.Version != version {
					return connack(p.Version, packet.UnsupportedProtocolVersion, nil)
				}
				return connack(p.Version, packet.Success, nil)
			}
			if o := drainTenRecords(t, b); !slices.Equal(o.deadLetters, []string{"s/0@5-5 CONNECTION_CLOSED"}) || !strings.Contains(o.errors, "the broker closed the connection") {
				t.Errorf("got %+v, want the rejected record in the dead-letter queue", o)
			}
		})
	}
}

// A connection that breaks once with a single record in flight is no reason to send a later record first.
func TestBrokenConnectionKeepsOrder(t *testing.T) {
	b := newRejectingBroker(t, func(times int, p *packet.Publish) reply {
		if times == 1 {
			return reply{end: true}
		}
		return puback(p, packet.Success)
	})
	c := b.config()
	c.Window = 1
	log := sinktest.NewLog("s", 0).Fill(t, 10, 1)
	start(t, c, log).AwaitDrained(nil, log)
	if diff := cmp.Diff(log.Values(), b.values()); diff != "" {
		t.Errorf("records at the broker (-want +got):\n%s", diff)
	}
}

// The broker rejects connections with each CONNACK reason code. The gateway retries, and the status shows the
// reason.
func TestConnectionRefused(t *testing.T) {
	for code := packet.UnspecifiedError; code <= packet.WildcardsNotSupported; code++ {
		if code == packet.UnsupportedProtocolVersion {
			continue // see TestProtocolVersion
		}
		t.Run(fmt.Sprintf("CONNACK 0x%X %s", byte(code), code), func(t *testing.T) {
			t.Parallel()
			b := newRejectingBroker(t, func(_ int, p *packet.Publish) reply { return puback(p, packet.Success) })
			b.connack = func(n int, p *packet.Connect) reply {
				if n <= 5 {
					return connack(p.Version, code, nil)
				}
				return connack(p.Version, packet.Success, nil)
			}
			if o := drainTenRecords(t, b); len(o.deadLetters) > 0 || !strings.Contains(o.errors, "rejected the connection: "+code.String()) || b.version != packet.V5 {
				t.Errorf("got %+v in MQTT %s, want no dead letters, the reason %q, and MQTT 5", o, b.version, code)
			}
		})
	}
}

// A broker that rejects MQTT 5 in any way gets MQTT 3.1.1. A broker that closes a connection for another
// reason is offered MQTT 5 again, because with MQTT 3.1.1 it would acknowledge records that it denies.
func TestProtocolVersion(t *testing.T) {
	old := func(code byte) reply {
		return reply{packet: []byte{byte(packet.TypeConnack) << 4, 2, 0, code}, end: code > 0}
	}
	for name, c := range map[string]struct {
		connack func(n int, v packet.Version) reply // response to an MQTT 5 CONNECT
		want    packet.Version
	}{
		"return code 1":        {func(int, packet.Version) reply { return old(1) }, packet.V311},
		"any version accepted": {func(int, packet.Version) reply { return old(0) }, packet.V311},
		"reason 0x84":          {func(int, packet.Version) reply { return connack(packet.V5, packet.UnsupportedProtocolVersion, nil) }, packet.V311},
		"connection closed":    {func(int, packet.Version) reply { return reply{end: true} }, packet.V311},
		"connection closed during startup": {func(n int, v packet.Version) reply {
			if n == 1 {
				return reply{end: true}
			}
			return connack(v, packet.Success, nil)
		}, packet.V5},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBroker(t)
			b.acksAll = true
			b.connack = func(n int, p *packet.Connect) reply {
				if p.Version == packet.V5 {
					return c.connack(n, p.Version)
				}
				return old(0)
			}
			log := sinktest.NewLog("s", 0).Fill(t, 10, 1)
			g := start(t, b.config(), log)
			g.AwaitDrained(nil, log)
			up := g.Drainer.Status().Uplink
			if b.version != c.want || strings.Contains(up.Drops, "3.1.1") != (c.want == packet.V311) {
				t.Errorf("got MQTT %s, want %s; status: %q", b.version, c.want, up.Drops)
			}
		})
	}
}

// negotiate applies every CONNACK property that matters to a publisher.
func TestConnackProperties(t *testing.T) {
	for _, c := range []struct {
		id     packet.Property
		value  uint32
		change func(*negotiated)
	}{
		{packet.MaximumQoS, 1, func(a *negotiated) { a.qos = 1 }},
		{packet.ReceiveMaximum, 7, func(a *negotiated) { a.maxInflight, a.maxReceive = 7, 7 }},
		{packet.ReceiveMaximum, 60_000, func(a *negotiated) { a.maxReceive = 60_000 }},
		{packet.MaximumPacketSize, math.MaxUint32, func(a *negotiated) { a.maxSize = math.MaxUint32 }},
		{packet.ServerKeepAlive, 20, func(a *negotiated) { a.ping = 10 * time.Second }},
		{packet.ServerKeepAlive, 0, func(*negotiated) {}},
		{packet.RetainAvailable, 0, func(a *negotiated) { a.retainAvailable = false }},
		{packet.SessionExpiryInterval, 0, func(*negotiated) {}},
	} {
		s := sink(t, Config{URL: "mqtt://h", QoS: 2, Window: 64})
		s.timing.ping = PingInterval
		a := conn{sink: s}
		want := negotiated{qos: 2, maxInflight: 64, maxReceive: math.MaxUint16, maxSize: packet.MaxRemainingLength, retainAvailable: true, ping: PingInterval}
		c.change(&want)
		var p packet.Properties
		p.SetNumber(c.id, c.value)
		if err := a.negotiate(&p); err != nil || a.negotiated != want {
			t.Errorf("property %d with value %d: got %+v, %v; want %+v", c.id, c.value, a.negotiated, err, want)
		}
	}
}

// A broker that only allows QoS 0 gets no records. After a reconnect it allows QoS 1, three unacknowledged
// messages and 300-byte packets. The gateway respects these limits and dead-letters the oversized record.
func TestBrokerLimits(t *testing.T) {
	limits := map[packet.Property]uint32{packet.ReceiveMaximum: 3, packet.MaximumPacketSize: 300}
	b := newBroker(t)
	b.connack = func(n int, p *packet.Connect) reply {
		if n == 1 {
			return connack(p.Version, packet.Success, map[packet.Property]uint32{packet.MaximumQoS: 0})
		}
		return connack(p.Version, packet.Success, limits)
	}
	log := sinktest.NewLog("s", 0).Fill(t, 5, 1)
	log.AppendRecords(t, 1, func(r *batch.Record) { r.Value = make([]byte, 300) })
	log.Fill(t, 5, 1)
	g := start(t, b.config(), log)
	g.Until("the status shows the reason", func(s drain.Status) bool { return strings.Contains(s.Uplink.LastError, "QoS 0 only") })
	for n := 1; n <= 10; n++ {
		b.awaitMessages(n)
		b.ackOldest(1)
	}
	b.ackAll()
	g.AwaitDrained(nil, log)
	if q := g.DLQ.Names(); b.max > 3 || !slices.Equal(q, []string{"s/0@5-5 PACKET_TOO_LARGE"}) {
		t.Errorf("%d messages were in flight, want at most 3; dead-lettered: %v, want record 5", b.max, q)
	}
}

// The broker denies one topic while many records are in flight. All records for other topics arrive exactly
// once and in order.
func TestDeniedTopic(t *testing.T) {
	log := sinktest.NewLog("s", 0)
	log.Key = func(o int64) []byte { return fmt.Appendf(nil, "%s/%d", []string{"plant", "plant", "office"}[o%3], o) }
	log.Fill(t, 300, 1)
	b := newBroker(t)
	b.reply = func(p *packet.Publish) reply {
		if strings.HasPrefix(string(p.Topic), "office") {
			return puback(p, packet.NotAuthorized)
		}
		return puback(p, packet.Success)
	}
	g := start(t, b.config(), log)
	drainQuickly(g, log)
	var denied []int64
	var deadLetters []string
	for o := int64(2); o < 300; o += 3 {
		denied, deadLetters = append(denied, o), append(deadLetters, fmt.Sprintf("s/0@%d-%d NOT_AUTHORIZED", o, o))
	}
	slices.Sort(deadLetters)
	if got, want := b.values(), log.Values(denied...); !slices.Equal(got, want) {
		t.Errorf("records at the broker (-want +got):\n%s", cmp.Diff(want, got))
	}
	if q := g.DLQ.Names(); !slices.Equal(q, deadLetters) {
		t.Errorf("dead-lettered: got %v, want %v", q, deadLetters)
	}
}
