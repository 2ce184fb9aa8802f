package retained

import (
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// A message without a record replaces earlier messages and is replaced by the next record, regardless of
// timestamps. This holds on all gateways, both before and after the leader updates the table.
func TestUnstoredMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		defer s.close()
		a, b := s.start("a"), s.start("b")
		defer a.stop()
		defer b.stop()
		p, clock := metadata.PartitionID{Stream: "mqtt"}, time.Now()
		keep := func(topic, payload string) {
			clock = clock.Add(-time.Hour)
			b.RetainUnstored(record.Unstored{Message: &record.Message{Topic: topic, Payload: []byte(payload), Retain: true, Time: clock},
				Partition: p, Before: s.store.Log(p).HighWatermark()})
		}
		want := func(event string, want map[string]string) {
			t.Helper()
			for _, wait := range []time.Duration{time.Second, updateInterval + time.Minute, 2 * sweepInterval} {
				time.Sleep(wait)
				for name, g := range map[string]*gateway{"a": a, "b": b} {
					if got := g.retained("#"); !maps.Equal(got, want) {
						t.Fatalf("%v after %s: gateway %s has %v, want %v", wait, event, name, got, want)
					}
				}
			}
		}
		keep("first", "in an empty log")
		s.publish(0, "set", "old")
		s.publish(0, "deleted", "old")
		keep("set", "1")
		keep("set", "2")
		keep("deleted", "")
		if m := b.Get("set"); m == nil || string(m.Payload) != "2" || m.Partition.Stream != "" {
			t.Errorf("its own gateway immediately has %+v, want payload 2 without a record", m)
		}
		want("the disk was full", map[string]string{"first": "in an empty log", "set": "2"})

		keep("set", "3")
		s.publish(0, "set", "stored")
		s.publish(0, "first", "")
		want("space was freed", map[string]string{"set": "stored"})
	})
}
