package mqttsink

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
)

// Each alias saves the bytes of its topic, even if there are more topics in rotation than aliases.
func TestAliasesSaveBytes(t *testing.T) {
	const records, topicBytes = 2000, len("plant/hall-0/sensor-00")
	bytesSent := func(topics int64, aliases uint32) (n int64) {
		synctest.Test(t, func(t *testing.T) {
			s := newSimulation(t, lte, map[packet.Property]uint32{packet.ReceiveMaximum: 20, packet.TopicAliasMaximum: aliases})
			s.addLog(topics).Fill(t, records/100, 100)
			s.start()
			s.drainWithin(time.Minute)
			s.auditClean()
			n = s.sent.Load()
		})
		return n
	}
	for _, topics := range []int64{1, 20} {
		without := bytesSent(topics, 0)
		for _, aliases := range []uint32{8, 65535} {
			ideal := records * min(topics, int64(aliases)) / topics * int64(topicBytes-aliasBytes)
			if saved := without - bytesSent(topics, aliases); saved < ideal*9/10 {
				t.Errorf("%d topics, %d aliases: saved %d bytes, want nearly %d", topics, aliases, saved, ideal)
			}
		}
	}
}

func TestAliasLifecycle(t *testing.T) {
	a := aliases{max: 1}
	expect := func(when, topic string, maxSize int64, want string) *alias {
		t.Helper()
		p := packet.Publish{QoS: 1, Topic: []byte(topic)}
		defined := a.apply(&p, maxSize)
		if got := fmt.Sprintf("topic %q, alias %d", p.Topic, p.Properties.Number(packet.TopicAlias, 0)); got != want {
			t.Fatalf("%s: got %s, want %s", when, got, want)
		}
		return defined
	}
	plainSize := int64((&packet.Publish{QoS: 1, Topic: []byte("first")}).Size(packet.V5))
	expect("an alias would be no shorter", "a/b", 100, `topic "a/b", alias 0`)
	expect("the definition would exceed the packet size", "first", plainSize+aliasBytes-1, `topic "first", alias 0`)
	defined := expect("the definition just fits", "first", plainSize+aliasBytes, `topic "first", alias 1`)
	expect("the definition is in flight", "first", 100, `topic "first", alias 0`)
	defined.settle(false)
	expect("the definition was rejected", "first", 100, `topic "first", alias 1`).settle(true)
	expect("the definition was accepted", "first", 100, `topic "", alias 1`)
	for range aliasIdle - 1 {
		expect("the alias was used recently", "second", 100, `topic "second", alias 0`)
	}
	defined = expect("the alias is idle", "second", 100, `topic "second", alias 1`)
	expect("the broker may still have the old definition", "second", 100, `topic "second", alias 0`)
	expect("the alias was reassigned", "first", 100, `topic "first", alias 0`)
	defined.settle(true)
	expect("the new definition was accepted", "second", 100, `topic "", alias 1`)
}
