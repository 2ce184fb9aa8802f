package broker

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// testClient is a producer ID of the kind assigned to clients.
const testClient = 7 << 16

func makeBatch(t testing.TB, codec metadata.Codec, p batch.Producer, records ...*batch.Record) []byte {
	t.Helper()
	b := batch.NewBuilder(codec)
	for _, r := range records {
		if _, err := b.Append(r); err != nil {
			t.Fatal(err)
		}
	}
	encoded, err := b.AppendTo(nil, p)
	if err != nil {
		t.Fatal(err)
	}
	return encoded
}

func newRecord(key, value string, headers ...string) *batch.Record {
	r := &batch.Record{Timestamp: 1_700_000_000_000, Key: []byte(key), Value: []byte(value)}
	for i := 0; i < len(headers); i += 2 {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: headers[i], Value: []byte(headers[i+1])})
	}
	return r
}

// set changes a field in a batch header and updates the CRC.
func set[T int16 | int32 | int64](t testing.TB, b []byte, pos int, value T) []byte {
	t.Helper()
	if _, err := binary.Encode(b[pos:], binary.BigEndian, value); err != nil {
		t.Fatal(err)
	}
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// Byte positions of fields in a batch header.
const (
	posLength, posAttributes, posLastOffsetDelta, posBaseTimestamp, posMaxTimestamp, posProducerEpoch, posSequence, posCount = 8, 21, 23, 27, 35, 51, 53, 57
)

type topicPermissions string

func (p topicPermissions) MayPublish(topic string) bool { return strings.HasPrefix(topic, string(p)) }

// A batch that the upstream would reject, that consumers can't decode or that the client may not write is
// rejected with the same error as in Kafka.
func TestInvalidBatches(t *testing.T) {
	numbered := batch.Producer{ID: testClient, Epoch: 1, Sequence: 5}
	valid := func() []byte {
		return makeBatch(t, metadata.CodecNone, numbered, newRecord("k", "1"), newRecord("k", "2"), newRecord("k", "3"))
	}
	one := func(r *batch.Record) []byte { return makeBatch(t, metadata.CodecNone, batch.NoProducer, r) }
	routes := []record.Route{{Filter: "press/camera", Stream: "pictures"}, {Filter: "press/#", Stream: "orders"}, {Filter: "t", Stream: "orders"}, {Filter: "#", Stream: "mqtt"}}
	for _, c := range []struct {
		name        string
		version     int16 // request version; 0 means 9
		permissions publisher
		batch       []byte
		want        *kerr.Error
	}{
		{"valid batch", 0, nil, valid(), nil},
		{"old record format", 2, nil, valid(), kerr.UnsupportedForMessageFormat},
		{"no batch", 0, nil, nil, kerr.InvalidRecord},
		{"two batches", 0, nil, append(valid(), valid()...), kerr.InvalidRecord},
		{"truncated", 0, nil, valid()[:70], kerr.InvalidRecord},
		{"too large", 0, nil, make([]byte, metadata.MaxClientBatchBytes+1), kerr.MessageTooLarge},
		{"flipped bit", 0, nil, func() []byte { b := valid(); b[80] ^= 1; return b }(), kerr.CorruptMessage},
		{"transactional", 0, nil, set[int16](t, valid(), posAttributes, 1<<4), kerr.InvalidRecord},
		{"control batch", 0, nil, set[int16](t, valid(), posAttributes, 1<<5), kerr.InvalidRecord},
		{"LogAppendTime", 0, nil, set[int16](t, valid(), posAttributes, 1<<3), kerr.InvalidTimestamp},
		{"clock unset", 0, nil, set[int16](t, valid(), posAttributes, -1<<15), kerr.InvalidRecord},
		{"unknown codec", 0, nil, set[int16](t, valid(), posAttributes, 5), kerr.InvalidRecord},
		{"codec of other records", 0, nil, set[int16](t, valid(), posAttributes, int16(metadata.CodecLZ4)), kerr.InvalidRecord},
		{"zstd in an old request", 6, nil, makeBatch(t, metadata.CodecZstd, numbered, newRecord("k", strings.Repeat("a", 1000))), kerr.UnsupportedCompressionType},
		{"more records than offsets", 0, nil, set[int32](t, valid(), posLastOffsetDelta, 1), kerr.InvalidRecord},
		{"more offsets than records", 0, nil, set[int32](t, valid(), posLastOffsetDelta, 3), kerr.InvalidRecord},
		{"fewer records than counted", 0, nil, set[int32](t, set[int32](t, valid(), posLastOffsetDelta, 3), posCount, 4), kerr.InvalidRecord},
		{"more records than counted", 0, nil, set[int32](t, set[int32](t, valid(), posLastOffsetDelta, 1), posCount, 2), kerr.InvalidRecord},
		{"no records", 0, nil, set[int32](t, valid(), posCount, 0), kerr.InvalidRecord},
		{"time before 1970", 0, nil, set[int64](t, valid(), posBaseTimestamp, -2), kerr.InvalidTimestamp},
		{"time after 9999", 0, nil, set[int64](t, valid(), posBaseTimestamp, 1<<60), kerr.InvalidTimestamp},
		{"larger than 4 MB uncompressed", 0, nil, makeLarge(t), kerr.MessageTooLarge},
		{"id of a gateway", 0, nil, makeBatch(t, metadata.CodecNone, batch.Producer{ID: 1<<62 | 5}, newRecord("k", "1")), kerr.InvalidProducerIDMapping},
		{"negative epoch", 0, nil, set[int16](t, valid(), posProducerEpoch, -1), kerr.InvalidProducerIDMapping},
		{"negative sequence", 0, nil, set[int32](t, valid(), posSequence, -1), kerr.InvalidRecord},
		{"forged QoS 2 message", 0, nil, one(newRecord("t", "1", "mqtt.client", "press-7", "mqtt.id", "1.1")), kerr.InvalidRecord},
		{"headers of a PUBLISH", 0, nil, one(newRecord("t", "1", "mqtt.qos", "0", "mqtt.retain", "1", "mqtt.expiry", "5", "mqtt.response-topic", "r")), nil},
		{"retained in $SYS", 0, nil, one(newRecord("$SYS/broker/version", "1", "mqtt.retain", "1")), kerr.InvalidRecord},
		{"this site", 0, nil, one(newRecord("t", "1", "cistern.site", "plant")), nil},
		{"marked as replayed", 0, nil, one(newRecord("t", "1", "cistern.replayed", "x")), kerr.InvalidRecord},
		{"marked as replayed", 0, nil, one(newRecord("t", "1", "cistern.replayed", "x")), kerr.InvalidRecord},
		{"this and another site", 0, nil, one(newRecord("t", "1", "cistern.site", "plant", "cistern.site", "s")), kerr.InvalidRecord},
		{"id of another record", 0, topicPermissions("t"), one(newRecord("t", "1", "cistern.id", "s/mqtt/0/1/1/7")), kerr.InvalidRecord},
		{"another client", 0, nil, one(newRecord("t", "1", "mqtt.client", "press-7")), kerr.InvalidRecord},
		{"header of a later version", 0, nil, one(newRecord("t", "1", "mqtt.new", "1")), kerr.InvalidRecord},
		{"headers of a mirrored message", 0, topicPermissions(""), one(newRecord("t", "1", "mqtt.client", "press-7", "mqtt.qos", "2", "cistern.site", "s")), nil},
		{"allowed key", 0, topicPermissions("press/"), one(newRecord("press/7", "1")), nil},
		{"other key", 0, topicPermissions("press/"), one(newRecord("oven/7", "1")), kerr.TopicAuthorizationFailed},
		{"other topic in a header", 0, topicPermissions("press/"), one(newRecord("press/7", "1", "mqtt.topic", "oven/7")), kerr.TopicAuthorizationFailed},
		{"other key, allowed header", 0, topicPermissions("press/"), one(newRecord("oven/7", "1", "mqtt.topic", "press/7")), kerr.TopicAuthorizationFailed},
		{"other topic in a second header", 0, topicPermissions("press/"), one(newRecord("press/7", "1", "mqtt.topic", "press/7", "mqtt.topic", "oven/7")), kerr.TopicAuthorizationFailed},
		{"empty topic in a header", 0, topicPermissions("press/"), one(newRecord("press/7", "1", "mqtt.topic", "")), kerr.TopicAuthorizationFailed},
		{"no key, allowed header", 0, topicPermissions("press/"), one(newRecord("", "1", "mqtt.topic", "press/7")), nil},
		{"no key", 0, topicPermissions("press/"), one(&batch.Record{}), kerr.TopicAuthorizationFailed},
		{"no key, allowed stream", 0, topicPermissions("orders"), one(&batch.Record{}), nil},
		{"topic of another stream", 0, topicPermissions("press/"), one(newRecord("press/camera", "1")), kerr.TopicAuthorizationFailed},
		{"topic of the default stream", 0, topicPermissions("cam/"), one(newRecord("cam/1", "1")), kerr.TopicAuthorizationFailed},
		{"header with the topic of another stream", 0, topicPermissions("press/"), one(newRecord("press/7", "1", "mqtt.topic", "press/camera")), kerr.TopicAuthorizationFailed},
		{"the header decides the stream", 0, topicPermissions("press/"), one(newRecord("press/camera", "1", "mqtt.topic", "press/7")), nil},
		{"any topic, with permission for the stream's name", 0, topicPermissions("o"), one(newRecord("oven/7", "1")), nil},
		{"one of two keys", 0, topicPermissions("press/"), makeBatch(t, metadata.CodecNone, batch.NoProducer, newRecord("press/7", "1"), newRecord("oven", "1")), kerr.TopicAuthorizationFailed},
	} {
		check := batchCheck{version: c.version, permissions: c.permissions, routes: routes, site: "plant"}
		if c.version == 0 {
			check.version = 9
		}
		err := check.validate("orders", c.batch)
		if got, _ := errors.AsType[*kerr.Error](err); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

// makeLarge returns a small batch whose records decompress to more than 4 MB.
func makeLarge(t *testing.T) []byte {
	section := bytes.NewBuffer(makeBatch(t, metadata.CodecNone, batch.NoProducer, newRecord("k", "1"))[:batch.HeaderLen])
	w := gzip.NewWriter(section)
	if _, err := w.Write(make([]byte, batch.MaxBuilderBytes+1)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	b := section.Bytes()
	set(t, b, posLength, int32(len(b)-posLength-4))
	return set(t, b, posAttributes, int16(metadata.CodecGzip))
}

// A valid batch is stored with a producer ID that incorporates the epoch, with its maximum timestamp and with
// a valid CRC.
func TestCheckedBatch(t *testing.T) {
	for codec := metadata.CodecNone; codec <= metadata.CodecZstd; codec++ {
		late := newRecord("k", strings.Repeat("a", 1000))
		late.Timestamp += 50
		b := makeBatch(t, codec, batch.Producer{ID: testClient, Epoch: 3, Sequence: 9}, late, newRecord("k", "b"))
		set(t, b, posMaxTimestamp, int64(-1))
		if err := (&batchCheck{version: 9, user: "mes"}).validate("s", b); err != nil {
			t.Fatal(err)
		}
		h, err := batch.Verify(b)
		want := batch.Producer{ID: replica.ClientProducerID("mes", testClient, 3), Epoch: 3, Sequence: 9}
		if err != nil {
			t.Fatalf("%s: %v", codec, err)
		}
		type summary struct {
			Producer     batch.Producer
			MaxTimestamp int64
			Codec        metadata.Codec
		}
		gotSummary := summary{h.Producer, h.MaxTimestamp, h.Codec()}
		wantSummary := summary{Producer: want, MaxTimestamp: late.Timestamp, Codec: codec}
		if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
			t.Errorf("%s: header (-want +got):\n%s", codec, diff)
		}
	}
}
