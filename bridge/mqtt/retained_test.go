package mqtt

import (
	"context"
	"iter"
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/retained"
	"cistern/segstore/table"
)

// withRetained configures retained messages, which are read from the log only.
func withRetained(c *setup) {
	c.Retained = retained.New(retained.Config{Table: emptyTable{}, Logs: c.Logs})
}

// emptyTable is a table without stored retained messages.
type emptyTable struct{}

func (emptyTable) Get(string) ([]byte, bool)              { return nil, false }
func (emptyTable) Range(string) iter.Seq2[string, []byte] { return maps.All(map[string][]byte(nil)) }
func (emptyTable) PutAll(context.Context, []table.Change) {}

func retain(p *packet.Publish) { p.Retain = true }

// A new subscription gets the last retained message of each topic, with the retain flag.
func TestRetained(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := autoCommit(start(t, withRetained))
		pub := g.connect(v, "pub")
		publish := func(topic, payload string) {
			t.Helper()
			pub.publishAcked(topic, 1, retain, withPayload([]byte(payload)))
		}
		publish("lamp/1", "off")
		publish("lamp/1", "on")
		publish("lamp/2", "on")
		publish("lamp/2", "")
		sub := g.connect(v, "sub")
		want := func(payload string, retain bool) {
			t.Helper()
			p := sub.expectPublish()
			type summary struct {
				Topic, Payload string
				Retain         bool
				QoS            byte
			}
			gotSummary := summary{string(p.Topic), string(p.Payload), p.Retain, p.QoS}
			wantSummary := summary{Topic: "lamp/1", Payload: payload, Retain: retain, QoS: 1}
			if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
				t.Errorf("PUBLISH (-want +got):\n%s", diff)
			}
		}
		sub.subscribe("lamp/+", 1)
		want("on", true)
		publish("lamp/1", "off")
		want("off", false)
		sub.subscribe("lamp/#", 1)
		want("off", true)
		sub.ping()
	})
}
