package kafkasink

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/drain/lease"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
)

// These tests count requests and round trips, in virtual time, on links that are metered or intermittent.

func TestTrickleSharesRequests(t *testing.T) {
	t.Parallel()
	const seconds = 6
	for _, partitions := range []int{1, 12} {
		for _, rate := range []int{10, 1000} {
			run(t, fmt.Sprint(partitions, " partitions at ", rate), func(t *testing.T) {
				c, link := fakeUpstream(t, kfake.SeedTopics(int32(partitions), "t")), sinktest.LTE()
				var logs []*sinktest.Log
				for p := range int32(partitions) {
					logs = append(logs, newReadings(p).Fill(t, 1, 1))
				}
				s := over(link)
				s.drain.Linger = time.Second
				g := c.gateway(s, logs...)
				publish := func(seconds int) {
					for i := range seconds * rate {
						appendReadings(t, logs[i%partitions], 1, 0)
						time.Sleep(time.Second / time.Duration(rate))
					}
				}
				publish(3)
				arrived, requests := c.watchArrivals(0), c.count(kmsg.Produce)
				publish(seconds)
				if rate == 1000 {
					arrived.expectWithin(t, 2*link.RoundTrip)
				} else {
					arrived.expectWithin(t, time.Second+link.RoundTrip)
					if requests.Hits() > seconds {
						t.Errorf("got %d requests in %d s, want one per second", requests.Hits(), seconds)
					}
				}
				g.Stop() // sends the rest
				for _, log := range logs {
					c.expectAll(log)
				}
			})
		}
	}
}

// An idle sink refreshes its metadata, and does not call on each broker in turn.
func TestIdleSink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1, kfake.Ports(9092, 9093, 9094, 9095, 9096))
		c.gateway(setup{}, log).AwaitDrained(nil, log)
		refreshes, handshakes := c.count(kmsg.Metadata), c.count(kmsg.ApiVersions)
		time.Sleep(time.Hour)
		if refreshes.Hits() > 12 || handshakes.Hits() > 0 {
			t.Errorf("got %d Metadata requests and %d new connections in an hour, want at most 12 and none", refreshes.Hits(), handshakes.Hits())
		}
	})
}

// The wait after an outage depends on the length of that outage, not on earlier ones.
func TestResumesSoonAfterOutage(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1)
		var network sinktest.Network
		var down atomic.Bool
		dial := c.dial
		c.dial = func(ctx context.Context, protocol, address string) (net.Conn, error) {
			if down.Load() {
				return nil, syscall.ECONNREFUSED
			}
			return dial(ctx, protocol, address)
		}
		g := c.gateway(setup{wrap: network.Wrap}, log)
		g.AwaitDrained(nil, log)
		for _, step := range []struct{ outage, most time.Duration }{
			{time.Minute, 6 * time.Second},
			{200 * time.Millisecond, time.Second},
			{time.Minute, 6 * time.Second},
			{200 * time.Millisecond, time.Second},
		} {
			down.Store(true)
			network.Cut()
			appendReadings(t, log, 1, 0)
			time.Sleep(step.outage)
			down.Store(false)
			began := time.Now()
			g.AwaitDrained(nil, log)
			if took := time.Since(began); took > step.most {
				t.Errorf("after an outage of %s, the record took %s, want at most %s", step.outage, took, step.most)
			}
			time.Sleep(time.Minute)
		}
	})
}

// coverage is a satellite link that comes and goes.
type coverage struct {
	link    *sinktest.Link
	network sinktest.Network
	down    atomic.Bool
	first   atomic.Pointer[time.Time] // arrival of the first Produce request in this contact
}

// intermittent returns the setup of a gateway that reaches the upstream only during contacts.
func (tu *testUpstream) intermittent() (*coverage, setup) {
	v, dial := &coverage{link: sinktest.Satellite()}, tu.dial
	tu.dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		for v.down.Load() && retry.Sleep(ctx, 100*time.Millisecond) == nil {
		}
		if err := retry.Sleep(ctx, v.link.RoundTrip); err != nil {
			return nil, err
		}
		return dial(ctx, network, address)
	}
	tu.control(kmsg.Produce, func(kmsg.Request) kmsg.Response {
		v.first.CompareAndSwap(nil, new(time.Now()))
		return nil
	})
	return v, setup{wrap: func(nc net.Conn) net.Conn { return v.link.Wrap(v.network.Wrap(nc)) }, batchBytes: sinktest.Unmerged}
}

const contactTime = 30 * time.Second

// contact provides coverage after a gap, and returns the time until the first record, or contactTime if none arrives.
func (c *coverage) contact(gap time.Duration) time.Duration {
	time.Sleep(gap)
	began := time.Now()
	c.first.Store(nil)
	c.down.Store(false)
	time.Sleep(contactTime)
	c.down.Store(true)
	c.network.Cut()
	if at := c.first.Load(); at != nil {
		return at.Sub(began)
	}
	return contactTime
}

// The counts are those of DESIGN.md, plus one: kfake lists no producers, so a batch has to be read.
func TestRoundTripsAfterOutage(t *testing.T) {
	t.Parallel()
	ca := certstest.New(t, "authority")
	certFile, keyFile := ca.Issue("broker")
	server := kfake.TLS(&tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}})
	now := time.Now()
	trust := func() *tls.Config { return &tls.Config{RootCAs: ca.Pool, Time: func() time.Time { return now }} }
	for name, test := range map[string]struct {
		opts       []kfake.Opt
		client     kafka.Config
		age        time.Duration
		roundTrips int
	}{
		"plain":         {roundTrips: 6},
		"three brokers": {opts: []kfake.Opt{kfake.Ports(9092, 9093, 9094)}, roundTrips: 6},
		"TLS":           {opts: []kfake.Opt{server}, client: kafka.Config{TLS: trust}, roundTrips: 7},
		"TLS and SCRAM": {opts: []kfake.Opt{server, kfake.EnableSASL(), kfake.Superuser(kafka.ScramSHA256, "u", "p")},
			client: kafka.Config{TLS: trust, SASL: &kafka.SASL{Mechanism: kafka.ScramSHA256, User: "u", Secret: secret("p")}}, roundTrips: 10},
		"old records": {age: oldAge, roundTrips: 9},
	} {
		run(t, name, func(t *testing.T) {
			c, log := fakeTopic(t, 0, test.opts...)
			appendReadings(t, log, 1200, test.age)
			v, s := c.intermittent()
			s.sink.Client = test.client
			g := c.gateway(s, log)
			v.contact(0)
			v.contact(time.Minute) // makes a lease resumable
			for _, gap := range []time.Duration{23 * time.Second, 31 * time.Second, 64 * time.Second} {
				lookups := c.count(kmsg.DescribeProducers)
				took := v.contact(gap) - v.link.RoundTrip/2
				if got := int(took / v.link.RoundTrip); got != test.roundTrips || lookups.Hits() != 1 {
					t.Errorf("after %s: got %d round trips (%s) and %d lookups, want %d and 1", gap, got, took, lookups.Hits(), test.roundTrips)
				}
			}
			v.down.Store(false)
			time.Sleep(15 * time.Minute)
			if reported := g.finish(log).Reported(); len(reported) > 0 {
				t.Errorf("got possible duplicates %v, want none", reported)
			}
			if test.client.TLS == nil { // the test's consumer has no TLS
				c.expectAll(log)
			}
		})
	}
}

// A takeover takes longer than a contact.
func TestLeaseIsTakenOverInShortContacts(t *testing.T) {
	t.Parallel()
	for successor, wantMissed := range map[string]int{"the same gateway": 0, "a copy of its disk": 1} {
		run(t, successor, func(t *testing.T) {
			c, log := fakeTopic(t, 0)
			appendReadings(t, log, 200, oldAge)
			v, s := c.intermittent()
			s.sink.Instance, s.sink.State = "the same gateway", sinktest.NewState()
			g := c.gateway(s, log)
			v.contact(0)
			g.Stop()
			s.sink.Instance, s.state = successor, g.State.Survive(true)
			g = c.gateway(s, log)
			missed := 0
			for missed < 5 && v.contact(15*time.Second) == contactTime {
				missed++
			}
			if missed != wantMissed {
				t.Errorf("%d contacts had no record, want %d", missed, wantMissed)
			}
			v.down.Store(false)
			time.Sleep(5 * time.Minute)
			g.finish(log)
			c.expectAll(log)
		})
	}
}

// A renewal that TCP delivered after a takeover would let both gateways believe that the lease is theirs.
func TestAbandonedLeaseWriteClosesConnection(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1)
		g := c.gateway(over(sinktest.Satellite()), log)
		g.AwaitDrained(nil, log)
		r := upstreamPartition{sink: g.sink}.register(1)
		handshakes := c.count(kmsg.ApiVersions)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if r.Write(ctx, lease.Entry{Holder: "h"}) == nil {
			t.Fatal("the write has succeeded")
		}
		await.NoError(t, r.Connect(t.Context()))
		if handshakes.Hits() != 1 {
			t.Errorf("got %d new connections, want 1", handshakes.Hits())
		}
	})
}

func TestHandshakeOverVeryLongLink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1, kfake.EnableSASL(), kfake.Superuser(kafka.ScramSHA256, "u", "p"))
		s := over(&sinktest.Link{RoundTrip: 3 * time.Second, BytesPerSecond: 1200})
		s.sink.Client.SASL = &kafka.SASL{Mechanism: kafka.ScramSHA256, User: "u", Secret: secret("p")}
		c.drain(s, log)
	})
}
