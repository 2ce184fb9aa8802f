package mqtt

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
)

// A new subscription receives all $SYS topics as retained messages, and then changed values every 15 seconds.
func TestSystemTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory, withRetained, func(c *setup) { c.Version = "1.2.3" }))
		defer g.stop()
		all, watch := g.connect(packet.V311, "all"), g.connect(packet.V5, "watch")
		all.subscribe("#", 0)
		all.subscribe("+/broker/uptime", 0)
		watch.subscribe("$SYS/#", 1)
		got := map[string]string{}
		for range g.sysTopics.topics {
			p := watch.expectPublish()
			if !p.Retain {
				t.Errorf("%s has no retain flag", p.Topic)
			}
			got[strings.TrimPrefix(string(p.Topic), sysPrefix)] = string(p.Payload)
		}
		for name, want := range map[string]string{
			"version": "cistern 1.2.3", "uptime": "0 seconds", "clients/connected": "2", "clients/maximum": "2",
			"subscriptions/count": "3", "retained messages/count": "0", "publish/messages/received": "0", "messages/received": "5",
			"load/publish/received/1min": "0.00",
		} {
			if got[name] != want {
				t.Errorf("%s: got %q, want %q", name, got[name], want)
			}
		}
		watch.subscribe("$SYS/broker/load/publish/received/+", 2) // RetainHandling 0
		for range loadMinutes {
			watch.expectPublish()
		}
		watch.unsubscribe("$SYS/#")
		all.publish("a", 0, 0)
		all.expectTopic("a")
		time.Sleep(sysInterval)
		for range loadMinutes {
			if p := watch.expectPublish(); p.Retain || string(p.Payload) == "0.00" {
				t.Errorf("got %s %s, retain %t; want a new value", p.Topic, p.Payload, p.Retain)
			}
		}
		watch.ping()
		all.ping()
	})
}
