//go:build e2e

package agent

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// A record carries its topic in a header and uses a codec that every client can read, both upstream (merged
// or not) and on site.
func TestRecordsThatEveryToolReads(t *testing.T) {
	reading := `{"c":[` + strings.Repeat("71.3,", 100) + `0]}`
	for options, want := range map[string]string{
		"":                                  "mqtt.topic cistern.site cistern.id",
		"[uplink]\nlinger = '10ms'":         "mqtt.topic cistern.site cistern.id",
		"[mqtt]\nheaders = []":              "cistern.site",
		"[mqtt]\nheaders = ['mqtt.client']": "mqtt.client cistern.site",
	} {
		upstream := newUpstream(t, 1)
		a := newAgent(t, fmt.Sprintf("%s\n[kafka]\nlisten = '127.0.0.1:%d'\n[uplink.kafka]\nbrokers = ['%s']", options, porttest.Number(t), upstream.ListenAddrs()[0]))
		end := run(t, a)
		observe(t, a.awaitMQTT(t)).publish(reading, reading, reading)
		onSite := clientFor(t, a, kgo.ConsumeTopics("mqtt")).PollFetches(await.Context(t)).Records()
		if len(onSite) == 0 {
			t.Fatal("no record on site")
		}
		for i, r := range append(onSite, consume(t, upstream.ListenAddrs()[0], 3)...) {
			want, wantCodec := want, metadata.CodecGzip
			if i < len(onSite) {
				wantCodec = metadata.CodecNone // a small batch is stored uncompressed
				want = strings.TrimSuffix(want, " cistern.id")
			}
			var names []string
			for _, h := range r.Headers {
				if h.Key != "cistern.time" && h.Key != "cistern.clock" { // these depend on the upstream and on this host
					names = append(names, h.Key)
				}
			}
			if got, codec := strings.Join(names, " "), metadata.Codec(r.Attrs.CompressionType()); got != want || codec != wantCodec {
				t.Errorf("%q: got %s in %s, want %s in %s", options, got, codec, want, wantCodec)
			}
		}
		end()
	}
}

// With an envelope, an MQTT 3.1.1 subscriber gets the original time of a buffered reading.
func TestEnvelopeAtMQTTUpstream(t *testing.T) {
	address := mosquittotest.Start(t, "allow_anonymous true").Address
	reader := observe(t, address)
	a := newAgent(t, fmt.Sprintf("[[stream]]\nname = 'mqtt'\n[uplink]\nenvelope = true\n[uplink.mqtt]\nurl = 'mqtt://%s'", address))
	run(t, a)
	a.awaitMQTT(t)
	taken := time.Date(2026, 1, 2, 3, 4, 5, 6e6, time.UTC)
	a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Key: []byte("plant/t"), Value: []byte("22"), Timestamp: taken.UnixMilli()})
	reader.until(`{"topic":"plant/t","time":"2026-01-02T03:04:05.006Z","value":22}`)
}

// A record that is too old for a topic managed by someone else raises a warning, which survives restarts.
func TestReplacedTimestampWarning(t *testing.T) {
	a := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']", newUpstream(t, 1).ListenAddrs()[0]))
	stop := run(t, a)
	a.awaitMQTT(t)
	a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Value: []byte("22"), Timestamp: time.Now().AddDate(0, 0, -14).UnixMilli()})
	await.True(t, func() bool { return a.hasWarning(api.TimestampsReplaced) }, "the warning")
	stop()
	a = New(a.config, "test", testLog(t))
	run(t, a)
	a.awaitMQTT(t)
	if d := a.Status(); d.Restamped.Streams["mqtt"] != 1 {
		t.Errorf("after a restart: got %q with %+v, want a warning about 1 record", d.Summary.Text, d.Restamped)
	}
}
