package rebatch

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func TestEnvelope(t *testing.T) {
	const head = `{"topic":"plant/a","time":"2026-09-21T14:13:20.000Z","site":"north",`
	headers := []batch.RecordHeader{{Key: "mqtt.topic", Value: []byte("plant/a")}, {Key: "cistern.site", Value: []byte("north")}}
	var records, want []batch.Record
	for i, tc := range [][2]string{
		{"{\"c\": 71.3,\n \"id\": 12345678901234567890}", `"value":{"c":71.3,"id":12345678901234567890}}`},
		{"0", `"value":0}`},
		{"null", `"value":null}`},
		{"", `"value":""}`},
		{`say "<on>"`, `"value":"say \"<on>\""}`},
		{"a\x00b", `"value_base64":"YQBi"}`},
		{"\"\xff\"", `"value_base64":"Iv8i"}`},
	} {
		r := batch.Record{Offset: int64(i), Timestamp: 1790000000000, Key: []byte("key"), Value: []byte(tc[0]), Headers: headers}
		records = append(records, r)
		r.Value = []byte(head + tc[1])
		want = append(want, r)
	}
	tombstone := batch.Record{Offset: 7, Timestamp: 1790000000000, Key: []byte("key")}
	bare := batch.Record{Offset: 8, Timestamp: 1790000000001, Key: []byte("k"), Value: []byte("1")}
	records = append(records, tombstone, bare)
	bare.Value = []byte(`{"topic":"k","time":"2026-09-21T14:13:20.001Z","value":1}`)
	want = append(want, tombstone, bare)
	run := stored(t, metadata.CodecNone, 0, 1, false, records)
	for _, m := range []Merge{{}, merging.Merge} {
		mustEqual(t, decodeAll(t, outBatches(t, nil, run, Options{Merge: m, Envelope: true})), want)
		mustEqual(t, decodeAll(t, outBatches(t, nil, run, Options{Merge: m, Envelope: true, MaxBytes: 150})), want)
	}
}

// The envelope contains a record's original time even if it is restamped, and says so if that time is wrong.
func TestTimeInEnvelope(t *testing.T) {
	records := []batch.Record{{Timestamp: 5000, Key: []byte("k"), Value: []byte("1")}}
	for isUnset, want := range map[bool]string{
		false: `{"topic":"k","time":"1970-01-01T00:00:05.000Z","value":1}`,
		true:  `{"topic":"k","time":"1970-01-01T00:00:05.000Z","clock":"unset","value":1}`,
	} {
		run := stored(t, metadata.CodecNone, 0, 1, isUnset, records)
		got := decodeAll(t, outBatches(t, nil, run, Options{Envelope: true, Times: only(1790000000000)}))[0]
		if string(got.Value) != want || got.Timestamp != 1790000000000 {
			t.Errorf("got %s at %d, want %s at the current time", got.Value, got.Timestamp, want)
		}
	}
}

// The largest payload allowed on a drained stream fits in a Kafka topic with default limits, even though
// base64 adds a third.
func TestLargeEnvelope(t *testing.T) {
	const maxTopicBytes = 1_048_588 // the default of max.message.bytes
	picture := make([]byte, metadata.MaxBatchBytes-100)
	rand.NewChaCha8([32]byte{}).Read(picture)
	run := stored(t, metadata.CodecGzip, 0, 1, false, []batch.Record{{Value: picture}})
	all := outBatches(t, nil, run, Options{Envelope: true})
	var got envelope
	if err := json.Unmarshal(decodeAll(t, all)[0].Value, &got); err != nil || !bytes.Equal(got.Base64, picture) {
		t.Errorf("got %d other bytes, %v", len(got.Base64), err)
	}
	if slices.ContainsFunc(all, func(p OutBatch) bool { return len(p.Bytes) > maxTopicBytes }) {
		t.Errorf("the outgoing batch has %d bytes, want at most %d", len(all[0].Bytes), maxTopicBytes)
	}
}
