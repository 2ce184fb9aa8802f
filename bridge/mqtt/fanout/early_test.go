package fanout

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// While there is no memory for early messages, new messages and subscribers add no entries.
func TestEarlyIsBounded(t *testing.T) {
	e := earlyMessages{memory: &budget{full: true}, added: make(chan struct{}, 1)}
	for range 100 {
		e.add(entry{message: &record.Message{Size: 1}})
		e.numberAfterAll()
	}
	if len(e.entries) > 2 || e.full != 1 {
		t.Errorf("%d entries, %d of them entryFull, want at most 2 and 1", len(e.entries), e.full)
	}
}

// While a partition cannot store messages, early messages use a bounded amount of memory. After the outage
// the memory is released and early delivery resumes.
func TestEarlyAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, f := newFakeSite(1)
		b := &inbox{}
		r := f.Join(b, "c", nil)
		mustSubscribe(t, r, packet.Subscription{Filter: "#"}, site.partitions())
		before := f.c.Memory.(*budget).used
		publish := func(payload []byte) *batch.Record {
			x := &batch.Record{Key: []byte("a/b"), Value: payload, Headers: []batch.RecordHeader{{Key: "mqtt.qos", Value: []byte("0")}}, Timestamp: time.Now().UnixMilli()}
			f.PublishEarly(site.partitions()[0], "a/b", x, false)
			return x
		}
		for _, size := range []int{10, 10_000} {
			for n := range 2 * maxEarlyMessages {
				publish(fmt.Append(make([]byte, size), n))
			}
			synctest.Wait()
			if used := f.c.Memory.(*budget).used - before; used > 4<<20 {
				t.Errorf("messages of %d bytes: %d bytes in use during the outage, want at most 4 MiB", size, used)
			}
			for n := range 600 {
				site.logs[0].commit(publish(fmt.Append(nil, "stored ", n)))
				time.Sleep(50 * time.Millisecond)
			}
			synctest.Wait()
			if used := f.c.Memory.(*budget).used - before; used > 10_000 {
				t.Errorf("messages of %d bytes: %d bytes in use after the outage, want at most 10,000", size, used)
			}
			publish([]byte("early"))
			synctest.Wait()
			if !slices.Contains(b.all, "early") {
				t.Errorf("messages of %d bytes: after the outage, none is delivered early", size)
			}
			b.all = nil
		}
		r.Leave()
		f.Wait()
	})
}

// A message is delivered early but never stored. The next one does not fit, so all subscribers receive it
// from the log. A new subscriber must not receive the older message after it.
func TestEarlyInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, f := newFakeSite(1)
		memory := f.c.Memory.(*budget)
		subscribe := func() (*inbox, *Reader) {
			b := &inbox{}
			r := f.Join(b, "", nil)
			mustSubscribe(t, r, packet.Subscription{Filter: "#"}, site.partitions())
			time.Sleep(2 * settleTime)
			return b, r
		}
		publish := func(payload string) *batch.Record {
			x := &batch.Record{Key: []byte("a/b"), Value: []byte(payload), Headers: []batch.RecordHeader{{Key: "mqtt.qos", Value: []byte("0")}}}
			f.PublishEarly(site.partitions()[0], "a/b", x, false)
			synctest.Wait()
			return x
		}
		commit := func(x *batch.Record) {
			site.logs[0].commit(x)
			time.Sleep(2 * settleTime)
		}
		b1, r1 := subscribe()
		commit(publish("1"))
		b2, r2 := subscribe()
		publish("2, never stored")
		memory.setFull(true)
		x := publish("3")
		memory.setFull(false)
		commit(x)
		commit(publish("4"))
		publish("5, not stored yet")
		if want := []string{"1", "2, never stored", "3", "4", "5, not stored yet"}; !slices.Equal(b1.all, want) {
			t.Errorf("the first subscriber got %q, want %q", b1.all, want)
		}
		if want := []string{"3", "4", "5, not stored yet"}; !slices.Equal(b2.all, want) {
			t.Errorf("the new subscriber got %q, want %q", b2.all, want)
		}
		r1.Leave()
		r2.Leave()
		f.Wait()
	})
}
