package fanout

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// outage is a gateway with one partition, whose records are committed only when the test says so.
type outage struct {
	t       *testing.T
	site    *fakeSite
	f       *Fanout
	waiting []*batch.Record
	readers []*Reader
}

func runOutage(t *testing.T, test func(t *testing.T, o *outage)) {
	synctest.Test(t, func(t *testing.T) {
		o := &outage{t: t}
		o.site, o.f = newFakeSite(1)
		o.f.c.IsOwn = isOwn
		defer func() {
			for _, r := range o.readers {
				r.Leave()
			}
			o.f.Wait()
		}()
		test(t, o)
	})
}

// lampRecord returns a record at QoS 0. The payload may ask for "retained" or "QoS 1".
func lampRecord(payload string) *batch.Record {
	r := &batch.Record{Key: []byte("lamp"), Value: []byte(payload), Timestamp: time.Now().UnixMilli()}
	if !strings.Contains(payload, "QoS 1") {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: "mqtt.qos", Value: []byte("0")})
	}
	if strings.Contains(payload, "retained") {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: batch.HeaderRetain, Value: []byte("1")})
	}
	return r
}

// publish publishes messages on this gateway. A payload may ask for "held".
func (o *outage) publish(payloads ...string) {
	for _, payload := range payloads {
		r := lampRecord(payload)
		o.f.PublishEarly(partitionOf(0), "lamp", r, strings.Contains(payload, "held"))
		o.waiting = append(o.waiting, r)
	}
	synctest.Wait()
}

// commit commits the messages that were published on this gateway.
func (o *outage) commit(isLate bool) {
	o.site.logs[0].commitWith(batch.Rewrite{Late: isLate}, o.waiting...)
	o.waiting = nil
	synctest.Wait()
}

// commitRemote commits messages from another gateway.
func (o *outage) commitRemote(isLate bool, payloads ...string) {
	for _, payload := range payloads {
		o.site.logs[0].commitWith(batch.Rewrite{Late: isLate, Producer: batch.Producer{ID: 1}}, lampRecord(payload))
	}
	synctest.Wait()
}

func (o *outage) subscribe(filter string, qos packet.Options) (*inbox, *Reader) {
	b := &inbox{}
	r := o.f.Join(b, "c", nil)
	o.readers = append(o.readers, r)
	mustSubscribe(o.t, r, packet.Subscription{Filter: filter, Options: qos}, o.site.partitions())
	return b, r
}

// want checks what a subscriber has received since the last call, in order.
func (o *outage) want(b *inbox, when string, payloads ...string) {
	o.t.Helper()
	synctest.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	if !slices.Equal(b.all, payloads) {
		o.t.Errorf("%s: got %q, want %q", when, b.all, payloads)
	}
	b.all = nil
}

func (o *outage) wantMissed(want uint64) {
	o.t.Helper()
	if got := o.f.c.Missed.Get(); got != want {
		o.t.Errorf("%d messages are counted as missed, want %d", got, want)
	}
}

// Without a leader, a new subscriber receives what is published after it subscribed, once, and nothing older.
func TestSubscribeDuringOutage(t *testing.T) {
	for _, hasOther := range []bool{false, true} {
		for _, isResumed := range []bool{false, true} {
			for _, isLong := range []bool{false, true} {
				t.Run(fmt.Sprintf("other=%t,resumed=%t,long=%t", hasOther, isResumed, isLong), func(t *testing.T) {
					runOutage(t, func(t *testing.T, o *outage) {
						if hasOther {
							o.subscribe("#", 0)
						}
						o.publish("before")
						b, r := &inbox{}, (*Reader)(nil)
						if isResumed {
							saved := map[metadata.PartitionID]int64{partitionOf(0): 0}
							r = restore(t, o.f, b, saved, o.site.partitions(), packet.Subscription{Filter: "lamp", Options: 1})
							o.readers = append(o.readers, r)
						} else {
							b, r = o.subscribe("lamp", 0)
						}
						o.publish("1")
						time.Sleep(maxHold + overdueInterval)
						o.publish("2")
						o.want(b, "after subscribing", "1", "2")

						mustSubscribe(t, r, packet.Subscription{Filter: "+"}, o.site.partitions())
						o.publish("3")
						time.Sleep(maxHold + overdueInterval)
						o.want(b, "after a second SUBSCRIBE", "3")

						o.commitRemote(false, "remote")
						o.commit(isLong)
						o.want(b, "after the outage", "remote")
						o.wantMissed(0)
					})
				})
			}
		}
	}
}

// What can't be delivered early during an outage is not delivered after it.
func TestLateRecordsOfOwnGateway(t *testing.T) {
	t.Run("too many", func(t *testing.T) {
		runOutage(t, func(t *testing.T, o *outage) {
			b, _ := o.subscribe("lamp", 0)
			time.Sleep(2 * maxHold)
			for n := range maxEarlyMessages {
				o.publish(fmt.Sprint(n))
			}
			missed := maxEarlyMessages - len(b.all)
			b.all = nil
			time.Sleep(time.Minute)
			o.commit(true)
			o.want(b, "after the outage")
			o.wantMissed(uint64(missed))
		})
	})
	t.Run("held", func(t *testing.T) {
		runOutage(t, func(t *testing.T, o *outage) {
			b, _ := o.subscribe("lamp", 0)
			o.publish("held")
			time.Sleep(maxLoneHold - overdueInterval)
			o.want(b, "while a slow commit is likely")
			time.Sleep(2 * overdueInterval)
			o.want(b, "after the wait", "held")
			time.Sleep(time.Minute)
			o.publish("next")
			o.commit(true)
			o.want(b, "a minute later", "next")
			o.publish("held again", "behind it")
			time.Sleep(maxHold + overdueInterval)
			o.want(b, "with a message behind it", "held again", "behind it")
		})
	})
	t.Run("unavailable", func(t *testing.T) {
		runOutage(t, func(t *testing.T, o *outage) {
			o.site.setUnavailable(0, true)
			b, _ := o.subscribe("lamp", 0)
			o.publish("old")
			time.Sleep(time.Minute)
			o.commit(true)
			o.commitRemote(false, "new")
			o.site.setUnavailable(0, false)
			time.Sleep(2 * pollInterval)
			o.want(b, "after the outage", "new")
		})
	})
}

// A message that may be outdated keeps its place if it is stored, and reaches nobody if it is not.
func TestHoldForLog(t *testing.T) {
	runOutage(t, func(t *testing.T, o *outage) {
		b, _ := o.subscribe("lamp", 0)
		time.Sleep(2 * maxHold)
		stored := lampRecord("stored")
		o.f.HoldForLog(partitionOf(0), "lamp", stored)
		o.waiting = append(o.waiting, stored)
		o.publish("behind it")
		o.want(b, "before the commit")
		o.commit(false)
		o.want(b, "after the commit", "stored", "behind it")

		o.f.HoldForLog(partitionOf(0), "lamp", lampRecord("withdrawn"))
		time.Sleep(2 * maxLoneHold)
		o.publish("next")
		o.want(b, "after a withdrawal", "next")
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
		runOutage(t, func(t *testing.T, o *outage) {
			o.f.c.QueueQoS0 = c.queueQoS0
			b, _ := o.subscribe(c.filter, c.qos)
			time.Sleep(time.Minute)
			o.commitRemote(true, all...)
			o.want(b, fmt.Sprintf("%+v", c), c.want...)
			o.wantMissed(uint64(len(all) - len(c.want)))
		})
	}
}

// A subscriber ends up with the retained value, however the messages reach it.
func TestRetainedAfterOutage(t *testing.T) {
	runOutage(t, func(t *testing.T, o *outage) {
		o.publish("retained 1")
		b, _ := o.subscribe("lamp", 0)
		time.Sleep(time.Minute)
		o.commit(true)
		o.want(b, "published before the subscription", "retained 1")

		o.publish("retained 3")
		o.commitRemote(true, "retained 2")
		o.commit(true)
		o.want(b, "overtaken by a local message", "retained 3", "retained 2", "retained 3")

		o.publish("retained 4") // it is withdrawn, so it never has a record
		o.commitRemote(true, "retained 5")
		o.want(b, "superseded by another gateway's message", "retained 4", "retained 5")
	})
}

// Subscriptions that come and go leave nothing behind in the list of early messages.
func TestNewcomersAddNoEntries(t *testing.T) {
	runOutage(t, func(t *testing.T, o *outage) {
		o.subscribe("#", 0)
		for range 100 {
			_, r := o.subscribe("lamp", 0)
			time.Sleep(2 * maxHold)
			r.Leave()
		}
		if n := len(o.f.partitions[partitionOf(0)].early.entries); n > 1 {
			t.Errorf("%d entries, want at most 1", n)
		}
	})
}
