package mqttsink

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// logOf returns a log with one record for each "KEY VALUE [HEADER=VALUE...]", all stored an hour ago.
func logOf(t *testing.T, stream string, records ...string) *sinktest.Log {
	log := sinktest.NewLog(stream, 0)
	log.AppendRecords(t, len(records), func(r *batch.Record) {
		words := strings.Split(records[r.Offset], " ")
		r.Key, r.Value, r.Headers, r.Timestamp = []byte(words[0]), []byte(words[1]), nil, time.Now().Add(-time.Hour).UnixMilli()
		for _, header := range words[2:] {
			name, value, _ := strings.Cut(header, "=")
			r.Headers = append(r.Headers, batch.RecordHeader{Key: name, Value: []byte(value)})
		}
	})
	return log
}

// newRecordingBroker returns a broker that accepts every message, and a list in which it records them as
// "TOPIC VALUE QOS RETAIN".
func newRecordingBroker(t *testing.T) (*broker, *[]string) {
	b, all := newBroker(t), new([]string)
	b.reply = func(p *packet.Publish) reply {
		*all = append(*all, fmt.Sprintf("%s %s %d %t", p.Topic, p.Payload, p.QoS, p.Retain))
		if p.QoS == 2 {
			return pubrec(p, packet.Success)
		}
		return puback(p, packet.Success)
	}
	return b, all
}

func TestBridgeSendsOnlyItsTopics(t *testing.T) {
	b, got := newRecordingBroker(t)
	cfg := b.config()
	cfg.Topics = topicmap.Rules{
		{Filter: "#", Direction: topicmap.Out, QoS: 2, LocalPrefix: "up/"},
		{Filter: "#", Direction: topicmap.Both, LocalPrefix: "aws/", RemotePrefix: "$aws/"},
		{Filter: "down", Direction: topicmap.In},
	}
	log := logOf(t, "s", "up/a 0 mqtt.qos=2 cistern.site=site unit=bar", "key 1 mqtt.topic=up/b mqtt.qos=0", "aws/shadow 2 mqtt.qos=2",
		"up/a 3 mqtt.expiry=60", "up/a 4 cistern.source="+cfg.URL, "up/a 5 cistern.replayed=r mqtt.expiry=60",
		"down 6", "up/$SYS/x 7", "up/cistern.status/site/a 8", "up/ 9", "up/+ 10")
	s := sink(t, cfg)
	g := sinktest.Start(t, s, sinktest.Setup{}, log)
	drainQuickly(g, log)
	if want := []string{"a 0 2 false", "b 1 1 false", "$aws/shadow 2 1 false", "a 5 1 false"}; !slices.Equal(*got, want) {
		t.Errorf("messages:\n got %q\nwant %q", *got, want)
	}
	var properties string
	for _, m := range b.accepted {
		properties += fmt.Sprint(m.user)
	}
	if want := "map[unit:bar]map[]map[]map[cistern.replayed:r]"; properties != want {
		t.Errorf("user properties: got %s, want %s", properties, want)
	}
	if deadLetters := g.DLQ.Names(); len(deadLetters) != 5 || s.Uplink().Expired != 1 {
		t.Errorf("got %q in the dead-letter queue and %d expired, want the last five records and 1", deadLetters, s.Uplink().Expired)
	}
}

// A record that may be out of order keeps its retain flag only if it is the current value.
func TestRetainFlag(t *testing.T) {
	const flag = " mqtt.retain=1"
	records := []string{"a old" + flag, "a now" + flag, "a now", "a now cistern.replayed=x" + flag, "key now mqtt.topic=a" + flag}
	for stream, want := range map[string]string{
		"s":                                    "true true false false false",
		metadata.OrphanName(1, "s"):            "false true false false false",
		metadata.OrphanPrefix + "retry-1-01.s": "false true false false false",
	} {
		b, got := newRecordingBroker(t)
		cfg := b.config()
		cfg.Retain, cfg.Current = true, func(topic string, payload []byte) bool { return topic == "a" && string(payload) == "now" }
		log := logOf(t, stream, records...)
		drainQuickly(start(t, cfg, log), log)
		var flags []string
		for _, m := range *got {
			flags = append(flags, strings.Fields(m)[3])
		}
		if strings.Join(flags, " ") != want {
			t.Errorf("stream %s: got the flags %s, want %s", stream, flags, want)
		}
	}
}

// Records on a topic that the broker denies both with and without the flag are dead-lettered, and other
// topics keep the flag.
func TestDeniedTopicKeepsRetainFlagOn(t *testing.T) {
	b, retained := newBroker(t), 0
	b.reply = func(p *packet.Publish) reply {
		if string(p.Topic) == "denied" {
			return puback(p, packet.NotAuthorized)
		}
		if p.Retain {
			retained++
		}
		return puback(p, packet.Success)
	}
	cfg := b.config()
	cfg.Retain, cfg.Window = true, 1
	log := logOf(t, "s", "denied 0 mqtt.retain=1", "denied 1 mqtt.retain=1", "a 2 mqtt.retain=1")
	g := start(t, cfg, log)
	uplink := drainQuickly(g, log).Uplink
	if got := g.DLQ.Names(); len(got) != 2 || retained == 0 || len(uplink.Fallbacks) > 0 {
		t.Errorf("got %q in the dead-letter queue, %d retained messages and the fallbacks %v; want two, one and none", got, retained, uplink.Fallbacks)
	}
}

// No matter how a broker rejects retained messages, all records arrive, without the flag.
func TestBrokerWithoutRetainedMessages(t *testing.T) {
	for name, rejection := range map[string]func(p *packet.Publish) reply{
		"announced":  nil,
		"DISCONNECT": func(*packet.Publish) reply { return disconnect(packet.RetainNotSupported) },
		"policy":     func(p *packet.Publish) reply { return puback(p, packet.NotAuthorized) },
		"closes":     func(*packet.Publish) reply { return reply{end: true} },
	} {
		t.Run(name, func(t *testing.T) {
			b := newBroker(t)
			b.reply = func(p *packet.Publish) reply {
				if p.Retain {
					return rejection(p)
				}
				return puback(p, packet.Success)
			}
			want := drain.NoRetain
			if rejection == nil {
				want = ""
				b.connack = func(int, *packet.Connect) reply {
					return connack(packet.V5, packet.Success, map[packet.Property]uint32{packet.RetainAvailable: 0})
				}
			}
			cfg := b.config()
			cfg.Retain = true
			s := sink(t, cfg)
			s.timing.suspect = time.Millisecond
			log := logOf(t, "s", "a 0 mqtt.retain=1", "a 1 mqtt.retain=1", "a 2 mqtt.retain=1")
			g := sinktest.Start(t, s, sinktest.Setup{}, log)
			uplink := drainQuickly(g, log).Uplink
			if got := withoutRepeats(b.values()); !slices.Equal(got, []string{"0", "1", "2"}) || uplink.FallbackNames() != want {
				t.Errorf("got %q with the fallbacks %q, want all three with %q", got, uplink.FallbackNames(), want)
			}
		})
	}
}
