package record

import (
	"bytes"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// A subscriber receives the properties that the publisher set, including a user property that has the same
// name as another property's header.
func TestProperties(t *testing.T) {
	sent := packet.Publish{Topic: []byte("t"), Payload: []byte("x")}
	sent.Properties.SetField(packet.ContentType, []byte("text"))
	sent.Properties.SetField(packet.ResponseTopic, []byte("answers"))
	sent.Properties.SetField(packet.CorrelationData, []byte{0, 1})
	sent.Properties.SetNumber(packet.PayloadFormatIndicator, 1)
	sent.Properties.AddUserProperty("a", "1")
	sent.Properties.AddUserProperty("content-type", "other")
	sent.Properties.AddUserProperty("a", "2")
	var m Mapper
	got := FromRecord(metadata.PartitionID{}, m.ToRecord(&sent, &Options{Key: sent.Topic}, time.Now()), "t").Publish(time.Now())
	if want := sent.AppendTo(nil, packet.V5); !bytes.Equal(got.AppendTo(nil, packet.V5), want) {
		t.Errorf("got properties %+v, want %+v", got.Properties, sent.Properties)
	}
}

// Headers of records from Kafka clients can contain arbitrary bytes. Subscribers receive only those that are
// valid in a packet.
func TestBinaryHeaders(t *testing.T) {
	r := &batch.Record{Headers: []batch.RecordHeader{{Key: "a", Value: []byte{0xff}}, {Key: "b\xff", Value: []byte("1")}, {Key: "c", Value: []byte{0}},
		{Key: "content-type", Value: []byte{0xff}}, {Key: "mqtt.response-topic", Value: []byte("a/#")}, {Key: "mqtt.correlation-data", Value: []byte{0xff}}, {Key: "d"}}}
	var want packet.Properties
	want.SetField(packet.CorrelationData, []byte{0xff})
	want.AddUserProperty("d", "")
	got := FromRecord(metadata.PartitionID{}, r, "t").Publish(time.Now())
	expected := packet.Publish{Topic: []byte("t"), Properties: want}
	if !bytes.Equal(got.AppendTo(nil, packet.V5), expected.AppendTo(nil, packet.V5)) {
		t.Errorf("got properties %+v, want %+v", got.Properties, want)
	}
}
