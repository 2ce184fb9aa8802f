package fanout

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// liveSite is a site with one partition, whose records are committed only when the test says so.
type liveSite struct {
	t             *testing.T
	site          *fakeSite
	f             *Fanout
	local, remote *testOrigin
	readers       []*Reader
}

func runLive(t *testing.T, test func(t *testing.T, s *liveSite)) {
	synctest.Test(t, func(t *testing.T) {
		s := &liveSite{t: t}
		s.site, s.f = newFakeSite(1)
		s.f.c.Interest = newTestInterest()
		s.f.c.HasPeers = true
		s.local, s.remote = newTestOrigin(s.f, record.LocalOrigin), newTestOrigin(s.f, 1)
		defer func() {
			for _, r := range s.readers {
				r.Leave()
			}
			s.f.Wait()
			if used := s.f.c.Memory.(*budget).used; used != 0 {
				t.Errorf("%d bytes are still reserved", used)
			}
		}()
		test(t, s)
	})
}

// runLiveOnEach runs a test with the publishers on the subscribers' gateway, and on another one.
func runLiveOnEach(t *testing.T, test func(t *testing.T, s *liveSite, o *testOrigin)) {
	t.Run("local", func(t *testing.T) { runLive(t, func(t *testing.T, s *liveSite) { test(t, s, s.local) }) })
	t.Run("remote", func(t *testing.T) { runLive(t, func(t *testing.T, s *liveSite) { test(t, s, s.remote) }) })
}

// lampRecord returns a record at QoS 0. The payload may ask for "retained", "QoS 1" or "QoS 2".
func lampRecord(payload string) *batch.Record {
	qos := slices.IndexFunc([]string{"QoS 1", "QoS 2"}, func(s string) bool { return strings.Contains(payload, s) }) + 1
	return testRecord("lamp", payload, byte(qos), strings.Contains(payload, "retained"))
}

// publish publishes one client's messages, and lets them arrive.
func (s *liveSite) publish(o *testOrigin, payloads ...string) {
	for _, payload := range payloads {
		o.publish(0, "button", lampRecord(payload))
	}
	s.transmit(o)
}

// resend publishes messages with the DUP flag, a moment later.
func (s *liveSite) resend(o *testOrigin, payloads ...string) {
	time.Sleep(time.Millisecond)
	for _, payload := range payloads {
		r := lampRecord(payload)
		r.Headers = append(r.Headers, batch.RecordHeader{Key: "mqtt.dup", Value: []byte("1")})
		o.publish(0, "button", r)
	}
}

func (s *liveSite) transmit(o *testOrigin) {
	o.transmit(math.MaxInt)
	synctest.Wait()
}

// store commits up to n of an origin's records, without telling the origin.
func (s *liveSite) store(o *testOrigin, n int) {
	log := s.site.logs[0]
	for _, r := range o.take(0, n) {
		log.commitWith(batch.Rewrite{Late: time.Since(time.UnixMilli(r.Timestamp)) >= replica.LateAfter}, r)
		o.addResult(0, log.HighWatermark(), nil)
	}
	synctest.Wait()
}

// commit commits all of an origin's records.
func (s *liveSite) commit(o *testOrigin) {
	s.store(o, math.MaxInt)
	o.report()
	s.transmit(o)
}

// fail fails all of an origin's records.
func (s *liveSite) fail(o *testOrigin, err error) {
	for range o.take(0, math.MaxInt) {
		o.addResult(0, -1, err)
	}
	o.report()
	s.transmit(o)
}

// commitUnannounced commits messages from a gateway that relays nothing.
func (s *liveSite) commitUnannounced(isLate bool, payloads ...string) {
	for _, payload := range payloads {
		s.site.logs[0].commitWith(batch.Rewrite{Late: isLate}, lampRecord(payload))
	}
	synctest.Wait()
}

func (s *liveSite) subscribe(filter string, qos packet.Options) (*inbox, *Reader) {
	b := &inbox{}
	r := s.f.Join(b, "c", nil)
	s.readers = append(s.readers, r)
	mustSubscribe(s.t, r, packet.Subscription{Filter: filter, Options: qos}, s.site.partitions())
	synctest.Wait()
	return b, r
}

// want checks what a subscriber has received since the last call, in order.
func (s *liveSite) want(b *inbox, when string, payloads ...string) {
	s.t.Helper()
	synctest.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	if !slices.Equal(b.all, payloads) {
		s.t.Errorf("%s: got %q, want %q", when, b.all, payloads)
	}
	b.all = nil
}

func (s *liveSite) wantMissed(want uint64) {
	s.t.Helper()
	if got := s.f.c.Missed.Get(); got != want {
		s.t.Errorf("%d messages are counted as missed, want %d", got, want)
	}
}

// A message arrives at once and only once, however long its commit takes, and even if it is identical to the previous one.
func TestLiveMessageArrivesOnce(t *testing.T) {
	runLiveOnEach(t, func(_ *testing.T, s *liveSite, o *testOrigin) {
		b, _ := s.subscribe("lamp", 2)
		for _, delay := range []time.Duration{0, time.Second, time.Hour} {
			all := []string{"QoS 1", "on", "off", "on", "on", "QoS 1"}
			s.publish(o, all...)
			s.want(b, "before the commit", all...)
			time.Sleep(delay)
			s.commit(o)
			s.want(b, fmt.Sprint("after a commit of ", delay))
		}
	})
}

// A message that comes from the log holds up its own publisher, and nobody else.
func TestLiveMessagesFollowTheLog(t *testing.T) {
	runLiveOnEach(t, func(_ *testing.T, s *liveSite, o *testOrigin) {
		b, _ := s.subscribe("lamp", 2)
		s.publish(o, "QoS 2", "QoS 1", "QoS 0")
		o.publish(0, "another", lampRecord("another's"))
		s.transmit(o)
		s.want(b, "before the commit", "another's")
		s.store(o, 1)
		o.report()
		s.transmit(o)
		s.want(b, "after the first commit", "QoS 2", "QoS 1", "QoS 0")
		s.publish(o, "next")
		s.commit(o)
		s.want(b, "after the second commit", "next")

		s.publish(o, "QoS 2", "QoS 1", "QoS 0")
		time.Sleep(stallTime + sweepInterval)
		s.publish(o, "later")
		s.want(b, "without a leader", "QoS 0", "later")
		s.commit(o)
		s.want(b, "with a new leader", "QoS 2", "QoS 1")
	})
}

// A message that does not arrive in time comes from the log, and the next one does not overtake it.
func TestLostMessagesKeepTheirOrder(t *testing.T) {
	for name, lose := range map[string]func(s *liveSite){
		"connection failed": func(s *liveSite) { s.remote.disconnect() },
		"held up":           func(*liveSite) { time.Sleep(maxDelay) },
		"no memory": func(s *liveSite) {
			s.f.c.Memory.(*budget).setFull(true)
			s.transmit(s.remote)
			s.f.c.Memory.(*budget).setFull(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runLive(t, func(_ *testing.T, s *liveSite) {
				b, _ := s.subscribe("lamp", 1)
				s.remote.publish(0, "button", lampRecord("1"))
				lose(s)
				s.publish(s.remote, "2")
				s.want(b, "before the commit")
				s.commit(s.remote)
				s.publish(s.remote, "3")
				s.want(b, "after the commit", "1", "2", "3")
			})
		})
	}
}

// flushRecorder is an interest.Records that lists the flushes of the topic "lamp".
type flushRecorder struct{ flushes int }

func (r *flushRecorder) Flush(match func(string) bool) []<-chan struct{} {
	if match("lamp") {
		r.flushes++
	}
	return nil
}

// What was pending for a gateway's previous subscriber is forgotten with it. The next one's messages don't wait for a commit window.
func TestMessageBehindAGapStartsACommit(t *testing.T) {
	runLiveOnEach(t, func(t *testing.T, s *liveSite, o *testOrigin) {
		_, previous := s.subscribe("other", 1)
		o.publish(0, "button", testRecord("other", "pending", 1, false))
		s.transmit(o)
		previous.Leave()
		b, _ := s.subscribe("lamp", 1)
		records := new(flushRecorder)
		s.f.c.Interest.SetRecords(records)
		s.publish(o, "1", "2")
		if records.flushes != 1 {
			t.Errorf("%d flushes, want 1", records.flushes)
		}
		s.commit(o)
		s.publish(o, "3")
		s.want(b, "after the commit", "1", "2", "3")
	})
}

func TestRecordOvertakesItsLiveMessage(t *testing.T) {
	for _, others := range []int{0, 2 * maxRecentRecords} {
		runLive(t, func(_ *testing.T, s *liveSite) {
			b, _ := s.subscribe("lamp", 1)
			s.remote.publish(0, "button", lampRecord("QoS 1"))
			time.Sleep(time.Millisecond)
			s.store(s.remote, 1)
			for n := range others {
				s.site.logs[0].commit(testRecord("other", fmt.Sprint(n), 1, false))
			}
			synctest.Wait()
			s.commit(s.remote)
			s.publish(s.remote, "next")
			s.want(b, fmt.Sprintf("with %d records in between", others), "QoS 1", "next")
		})
	}
}

// When a gateway dies, its devices resend their messages elsewhere. Subscribers get no more of them than there are records,
// except to keep their order.
func TestResendAfterFailover(t *testing.T) {
	sent := []string{"QoS 1 on", "QoS 1 off"}
	for stored, repeated := range [][]string{nil, sent, sent} {
		runLive(t, func(_ *testing.T, s *liveSite) {
			b, _ := s.subscribe("lamp", 1)
			s.publish(s.remote, sent...)
			s.want(b, "before the failure", sent...)
			s.store(s.remote, stored)
			s.remote.disconnect()
			time.Sleep(time.Minute)
			s.resend(s.local, sent...)
			s.commit(s.local)
			s.want(b, fmt.Sprintf("with %d stored", stored), repeated...)
		})
	}
}

// Without a leader, a new subscriber receives what is published after it subscribed, once, and nothing older.
func TestSubscribeDuringOutage(t *testing.T) {
	for _, hasOther := range []bool{false, true} {
		for _, isResumed := range []bool{false, true} {
			for _, duration := range []time.Duration{0, time.Minute} {
				t.Run(fmt.Sprintf("other=%t,resumed=%t,%s", hasOther, isResumed, duration), func(t *testing.T) {
					runLiveOnEach(t, func(t *testing.T, s *liveSite, o *testOrigin) {
						if hasOther {
							s.subscribe("#", 0)
						}
						s.publish(o, "before")
						time.Sleep(time.Millisecond)
						b, r := &inbox{}, (*Reader)(nil)
						if isResumed {
							saved := map[metadata.PartitionID]int64{partitionOf(0): 0}
							r = restore(t, s.f, b, saved, s.site.partitions(), packet.Subscription{Filter: "lamp", Options: 1})
							s.readers = append(s.readers, r)
						} else {
							b, r = s.subscribe("lamp", 0)
						}
						s.publish(o, "1")
						time.Sleep(stallTime + sweepInterval)
						s.publish(o, "2")
						s.want(b, "after subscribing", "1", "2")

						mustSubscribe(t, r, packet.Subscription{Filter: "+"}, s.site.partitions())
						s.publish(o, "3")
						s.want(b, "after a second SUBSCRIBE", "3")

						time.Sleep(time.Second + duration)
						s.commitUnannounced(false, "another's")
						s.commit(o)
						s.want(b, "after the outage", "another's")
					})
				})
			}
		}
	}
}

// However long a partition has no leader, QoS 0 keeps working, in bounded memory, and nothing is repeated afterward.
func TestLongOutage(t *testing.T) {
	for _, size := range []int{10, 10_000} {
		runLive(t, func(t *testing.T, s *liveSite) {
			b, _ := s.subscribe("lamp", 1)
			s.publish(s.local, "QoS 1")
			s.want(b, "at first", "QoS 1")
			for n := range 2 * maxPending {
				payload := fmt.Sprintf("%*d", size, n)
				s.publish(s.local, payload)
				if s.want(b, "during the outage", payload); t.Failed() {
					return
				}
				time.Sleep(5 * time.Millisecond)
			}
			if used := s.f.c.Memory.(*budget).used; used > 6<<20 {
				t.Errorf("messages of %d bytes: %d bytes are in use, want at most 6 MiB", size, used)
			}
			s.commit(s.local)
			s.publish(s.local, "next")
			s.want(b, "after the outage", "next")
			s.wantMissed(0)
		})
	}
}

// A shared subscription needs a record at QoS 1, and keeps the publisher's order for as long as there are commits.
func TestSharedSubscriptionGetsQoS0Live(t *testing.T) {
	runLiveOnEach(t, func(_ *testing.T, s *liveSite, o *testOrigin) {
		b, _ := s.subscribe("$share/g/lamp", 1)
		s.publish(o, "first", "QoS 1", "last")
		s.want(b, "before the commit", "first")
		s.store(o, 2)
		s.want(b, "after the commit", "QoS 1", "last")
		s.publish(o, "QoS 1 again", "without a leader")
		time.Sleep(stallTime + sweepInterval)
		s.want(b, "in an outage", "without a leader")
		s.commit(o)
		s.want(b, "after the outage", "QoS 1 again")
	})
}

// A late record is dropped if it would be delivered at QoS 0 and is not retained.
func TestLateRecords(t *testing.T) {
	all := []string{"QoS 0", "QoS 1", "retained"}
	for _, c := range []struct {
		filter    string
		qos       packet.Options
		queueQoS0 bool
		want      []string
	}{
		{"lamp", 0, false, all[2:]},
		{"lamp", 1, false, all[1:]},
		{"lamp", 0, true, all},
		{"$share/g/lamp", 0, false, all[2:]},
		{"$share/g/lamp", 1, false, all[1:]},
	} {
		runLive(t, func(_ *testing.T, s *liveSite) {
			s.f.c.QueueQoS0 = c.queueQoS0
			b, _ := s.subscribe(c.filter, c.qos)
			time.Sleep(time.Minute)
			s.commitUnannounced(true, all...)
			s.want(b, fmt.Sprintf("%+v", c), c.want...)
			s.wantMissed(uint64(len(all) - len(c.want)))
		})
	}
}

// A subscriber ends up with the retained value, however the messages reach it.
func TestLastMessageIsTheRetainedOne(t *testing.T) {
	run := func(name string, test func(s *liveSite, b *inbox)) {
		t.Run(name, func(t *testing.T) {
			runLive(t, func(_ *testing.T, s *liveSite) {
				s.f.c.Retained = newTestIndex()
				s.commitUnannounced(false, "retained old")
				b, _ := s.subscribe("lamp", 1)
				s.want(b, "at first", "retained old")
				test(s, b)
				time.Sleep(2 * abandonedLifetime)
				s.want(b, "in the end")
			})
		})
	}
	run("stored in order", func(s *liveSite, b *inbox) {
		s.publish(s.local, "retained 1")
		s.publish(s.remote, "retained 2")
		s.commit(s.local)
		s.commit(s.remote)
		s.want(b, "after the commits", "retained 1", "retained 2")
	})
	run("crossed", func(s *liveSite, b *inbox) {
		s.publish(s.local, "retained 1")
		s.publish(s.remote, "retained 2")
		s.commit(s.remote)
		s.commit(s.local)
		s.want(b, "after the commits", "retained 1", "retained 2", "retained 1")
	})
	run("superseded", func(s *liveSite, b *inbox) {
		s.publish(s.local, "retained 1")
		s.commitUnannounced(true, "retained 2")
		s.fail(s.local, ingest.ErrWithdrawn)
		s.want(b, "after the withdrawal", "retained 1", "retained 2")
	})
	run("lost with its gateway", func(s *liveSite, b *inbox) {
		s.publish(s.remote, "retained 1")
		s.remote.disconnect()
		time.Sleep(correctionDelay + sweepInterval)
		s.want(b, "without a resend", "retained 1", "retained old")
	})
	run("resent", func(s *liveSite, b *inbox) {
		s.publish(s.remote, "retained QoS 1")
		s.remote.disconnect()
		time.Sleep(correctionDelay / 2)
		s.resend(s.local, "retained QoS 1")
		s.commit(s.local)
		s.want(b, "after the resend", "retained QoS 1")
	})
	run("dropped in an outage", func(s *liveSite, b *inbox) {
		ends := time.Now().Add(time.Hour)
		s.f.c.IsAvailable = func(metadata.PartitionID) bool { return time.Now().After(ends) }
		s.local.relay.PublishUnstored(partitionOf(0), ingest.Sender{Topic: "lamp"}, lampRecord("retained 1"), false)
		time.Sleep(time.Hour)
		s.want(b, "during the outage", "retained 1")
		time.Sleep(time.Second)
		s.want(b, "after the outage", "retained old")
	})
	run("rejected by a full disk", func(s *liveSite, b *inbox) {
		s.publish(s.remote, "retained 1")
		s.fail(s.remote, ingest.ErrFull)
		s.want(b, "since its gateway retains it", "retained 1")
	})
	run("pending at the SUBSCRIBE", func(s *liveSite, b *inbox) {
		s.publish(s.remote, "retained 1", "retained 2")
		second, _ := s.subscribe("#", 1)
		s.publish(s.remote, "retained 3")
		s.commit(s.remote)
		s.want(b, "the first subscriber", "retained 1", "retained 2", "retained 3")
		s.want(second, "the second subscriber", "retained 2", "retained 3")
	})
}

// The first try says nothing about a subscriber that did not get it, or about a topic that has moved on.
func TestResendIsDelivered(t *testing.T) {
	runLive(t, func(_ *testing.T, s *liveSite) {
		old, _ := s.subscribe("lamp", 1)
		s.publish(s.remote, "QoS 1 on")
		s.remote.disconnect()
		young, _ := s.subscribe("lamp", 1)
		s.resend(s.local, "QoS 1 on")
		s.commit(s.local)
		s.want(old, "a subscriber from before the first try", "QoS 1 on")
		s.want(young, "a subscriber from after it", "QoS 1 on")

		s.publish(s.local, "QoS 1 on")
		s.fail(s.local, ingest.ErrUnavailable)
		time.Sleep(time.Minute)
		s.publish(s.local, "QoS 1 off")
		s.resend(s.local, "QoS 1 on")
		s.commit(s.local)
		s.want(old, "a minute later", "QoS 1 on", "QoS 1 off", "QoS 1 on")
	})
}

func TestResendRepeatsNoOtherMessage(t *testing.T) {
	runLive(t, func(_ *testing.T, s *liveSite) {
		b, _ := s.subscribe("lamp", 1)
		s.publish(s.remote, "QoS 1 another's")
		s.resend(s.local, "QoS 1 resent")
		s.commit(s.local)
		s.commit(s.remote)
		s.want(b, "after both commits", "QoS 1 another's", "QoS 1 resent")
	})
}

// A burst has one timestamp, so its identical messages can't be told apart.
func TestIdenticalMessagesKeepTheirOrder(t *testing.T) {
	for first := range 4 {
		runLiveOnEach(t, func(_ *testing.T, s *liveSite, o *testOrigin) {
			b, _ := s.subscribe("lamp", 1)
			s.f.c.Memory.(*budget).setFull(true)
			s.publish(o, "on", "off")
			s.f.c.Memory.(*budget).setFull(false)
			s.publish(o, "on", "last")
			s.store(o, first)
			o.report()
			s.transmit(o)
			s.commit(o)
			s.want(b, fmt.Sprintf("with %d in the first commit", first), "on", "off", "on", "last")
		})
	}
}

// A session that resumes late in an outage gets QoS 0 at once, and what it has missed at QoS 1 afterward, in order.
func TestResumeLateInOutage(t *testing.T) {
	runLiveOnEach(t, func(t *testing.T, s *liveSite, o *testOrigin) {
		s.subscribe("#", 0)
		s.publish(o, "QoS 1 stripped")
		for n := range 2 * maxKeptBytes / record.Overhead {
			s.publish(o, fmt.Sprint(n))
		}
		s.publish(o, "QoS 1 kept")
		time.Sleep(time.Minute)
		b := &inbox{}
		saved := map[metadata.PartitionID]int64{partitionOf(0): 0}
		s.readers = append(s.readers, restore(t, s.f, b, saved, s.site.partitions(), packet.Subscription{Filter: "lamp", Options: 1}))
		s.publish(o, "QoS 1 new", "fresh")
		s.want(b, "during the outage", "fresh")
		s.commit(o)
		s.publish(o, "QoS 1 afterward")
		s.want(b, "after the outage", "QoS 1 stripped", "QoS 1 kept", "QoS 1 new", "QoS 1 afterward")
	})
}

func TestCorrectionSparesThoseWhoWantNoValue(t *testing.T) {
	runLive(t, func(_ *testing.T, s *liveSite) {
		s.f.c.Retained = newTestIndex()
		s.commitUnannounced(false, "retained old")
		s.subscribe("lamp", 1)
		s.publish(s.remote, "retained lost")
		s.remote.disconnect()
		b, _ := s.subscribe("lamp", 1|2<<4)
		time.Sleep(2 * correctionDelay)
		s.want(b, "with Retain Handling 2")
	})
}
