package mqttsink

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/segstore/batch"
)

// With MQTT 5, a message carries its record's timestamp and headers, and the MQTT properties of the device's
// message.
func TestMessageProperties(t *testing.T) {
	b := newBroker(t)
	b.reply = func(p *packet.Publish) reply { return puback(p, packet.Success) }
	timestamp := time.Now().Add(-time.Hour).UnixMilli()
	header := func(name, value string) batch.RecordHeader {
		return batch.RecordHeader{Key: name, Value: []byte(value)}
	}
	type properties struct {
		contentType, responseTopic, correlationData string
		payloadFormat, expiry                       uint32
	}
	records := []struct {
		key     string
		value   string
		headers []batch.RecordHeader
		want    properties // of the PUBLISH
		user    map[string]string
	}{
		{key: "a/b", value: "plain"},
		{key: "a/b", value: "all properties", headers: []batch.RecordHeader{header("content-type", "text/plain"), header("mqtt.response-topic", "r/1"),
			header("mqtt.correlation-data", "\x00\xff"), header("mqtt.payload-format", "1"), header("unit", "°C"), header("cistern.site", "north")},
			want: properties{contentType: "text/plain", responseTopic: "r/1", correlationData: "\x00\xff", payloadFormat: 1},
			user: map[string]string{"unit": "°C", "cistern.site": "north"}},
		{key: "a/b", value: "implied by the topic", headers: []batch.RecordHeader{header("mqtt.topic", "a/b")}},
		{key: "a/b", value: "invalid strings", headers: []batch.RecordHeader{header("content-type", "a\nb"), header("note", "\x00"), header("bytes", "\xff\xfe")},
			user: map[string]string{"content-type-base64": "YQpi", "note-base64": "AA", "bytes-base64": "//4"}},
		{key: "a/b", value: "invalid UTF-8 \xff", headers: []batch.RecordHeader{header("mqtt.payload-format", "1")}, user: map[string]string{"mqtt.payload-format": "1"}},
		{key: "a/b", value: "expires in an hour", headers: []batch.RecordHeader{header("mqtt.expiry", "7200")}, want: properties{expiry: 3600}, user: map[string]string{"mqtt.expiry": "7200"}},
		{key: "a/b", value: "expired", headers: []batch.RecordHeader{header("mqtt.expiry", "60")}, user: map[string]string{"mqtt.expiry": "60"}},
		{key: "a\nb", value: "key with a line break", user: map[string]string{"cistern.key-base64": "YQpi"}},
		{key: "a/#", value: "key with a wildcard", user: map[string]string{"cistern.key": "a/#"}},
		{key: "a/b", value: "header with a time", headers: []batch.RecordHeader{header("cistern.time", "17")}, user: map[string]string{"cistern.time": "17"}},
	}
	log := sinktest.NewLog("s", 0)
	log.AppendRecords(t, len(records), func(r *batch.Record) {
		c := records[r.Offset]
		r.Key, r.Value, r.Headers, r.Timestamp = []byte(c.key), []byte(c.value), c.headers, timestamp
	})
	g := start(t, b.config(), log)
	g.AwaitDrained(nil, log)
	g.Stop()
	for i, m := range b.accepted {
		c, p := records[i], m.properties
		left := p.Number(packet.MessageExpiryInterval, 0)
		if left < 3600 && left > 3500 { // a few seconds have passed since then
			left = 3600
		}
		got := properties{
			contentType:     string(p.Field(packet.ContentType)),
			responseTopic:   string(p.Field(packet.ResponseTopic)),
			correlationData: string(p.Field(packet.CorrelationData)),
			payloadFormat:   p.Number(packet.PayloadFormatIndicator, 0),
			expiry:          left,
		}
		if m.value != c.value || got != c.want {
			t.Errorf("got %q with %+v, want %q with %+v", m.value, got, c.value, c.want)
		}
		want := map[string]string{"cistern.time": fmt.Sprint(timestamp)}
		maps.Copy(want, c.user)
		id := m.user["cistern.id"]
		delete(m.user, "cistern.id")
		if !maps.Equal(m.user, want) || !strings.HasPrefix(id, "s/0/") || !strings.HasSuffix(id, fmt.Sprintf("/%d", i)) {
			text, _ := json.Marshal(m.user)
			t.Errorf("%q: got id %s and user properties %s, want %v", m.value, id, text, want)
		}
	}
	if len(b.accepted) != len(records) {
		t.Errorf("%d records arrived, want %d", len(b.accepted), len(records))
	}
}
