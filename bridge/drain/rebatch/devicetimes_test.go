package rebatch

import (
	"encoding/json/jsontext"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain/devicetime"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// claiming returns a record that arrives at the given time, and whose payload has the JSON value claim at /t.
func claiming(arrival int64, claim any) batch.Record {
	return batch.Record{Timestamp: arrival, Key: []byte("k"), Value: fmt.Appendf(nil, `{"t":%v}`, claim)}
}

func timeHeader(name string, ms int64) batch.RecordHeader {
	return batch.RecordHeader{Key: name, Value: fmt.Append(nil, ms)}
}

func TestDeviceTimes(t *testing.T) {
	const arrival, hour = now - 1000, 3_600_000
	records := []batch.Record{claiming(arrival, arrival-6*hour), claiming(arrival, 0), claiming(arrival, arrival-100*hour), {Timestamp: arrival}}
	var want []batch.Record
	for i, sent := range []int64{arrival - 6*hour, arrival, now, arrival} {
		r := records[i]
		r.Offset = int64(i)
		r.Timestamp = sent
		r.Headers = []batch.RecordHeader{timeHeader(record.HeaderArrival, arrival)}
		if sent == now {
			r.Headers = append(r.Headers, timeHeader(record.HeaderTime, arrival-100*hour))
		}
		want = append(want, r)
	}
	o := Options{DeviceTime: "/t", Times: Times{Now: now, Oldest: now - 24*hour, Newest: math.MaxInt64}}
	run := stored(t, metadata.CodecGzip, 0, 1, false, records)
	p := next(t, nil, run, o)
	mustEqual(t, decodeAll(t, []OutBatch{p}), want)
	stats := DeviceTimeStats{Pointer: "/t", Backdated: 6 * hour, Ignored: 2, Problem: devicetime.Unset, Example: &status.TimeExample{Topic: "k", Payload: `{"t":0}`, Value: "0"}}
	if diff := cmp.Diff(stats, p.DeviceTimes); diff != "" || p.TimeStats.Restamped != 1 {
		t.Errorf("got %d restamped records, want 1, and these stats (-want +got):\n%s", p.TimeStats.Restamped, diff)
	}

	o.MaxRecords = 1 // the second record is read, but does not fit
	if diff := cmp.Diff(DeviceTimeStats{Pointer: "/t", Backdated: 6 * hour}, next(t, nil, run, o).DeviceTimes); diff != "" {
		t.Errorf("the stats of the first record (-want +got):\n%s", diff)
	}
}

// A device's time is not in the future just because the gateway's clock is not set.
func TestDeviceTimeWithUnsetClock(t *testing.T) {
	run := stored(t, metadata.CodecNone, 0, 1, true, []batch.Record{claiming(5000, now), claiming(5000, now+3_600_000)})
	got := decodeAll(t, outBatches(t, nil, run, Options{DeviceTime: "/t", Envelope: true, Times: Times{Now: now, Newest: math.MaxInt64}}))
	for i, want := range []string{
		`1790003600000 {"topic":"k","time":"2026-09-21T15:13:20.000Z","value":{"t":1790003600000}}`,
		`5000 {"topic":"k","time":"1970-01-01T00:00:05.000Z","clock":"unset","value":{"t":1790007200000}}`,
	} {
		if text := fmt.Sprintf("%d %s", got[i].Timestamp, got[i].Value); text != want {
			t.Errorf("got %s, want %s", text, want)
		}
	}
}

// A record without space for the header must not lose its time of arrival, or be rejected for its size.
func TestDeviceTimeAtSizeLimit(t *testing.T) {
	r := claiming(now, now-1000)
	noise := make([]byte, 5000)
	rand.NewChaCha8([32]byte{}).Read(noise)
	r.Value = append(r.Value, noise...)
	one := stored(t, metadata.CodecNone, 0, 1, false, []batch.Record{r})
	p := next(t, nil, one, Options{DeviceTime: "/t", MaxBytes: len(one)})
	mustEqual(t, decodeAll(t, []OutBatch{p}), []batch.Record{r})

	o := Options{IDs: func(int32) string { return "id" }, Uncompressed: true, ReportedMaxBytes: len(one)}
	o.MaxBytes = len(next(t, nil, one, o).Bytes)
	o.DeviceTime = "/t"
	o.ReportedMaxBytes = o.MaxBytes
	if p := next(t, nil, one, o); p.LacksID || len(p.Bytes) != o.MaxBytes {
		t.Errorf("with room for its ID alone: got %d bytes, lacks the ID: %t; want %d with the ID", len(p.Bytes), p.LacksID, o.MaxBytes)
	}
}

// BenchmarkDeviceTimes reports the time to merge readings with their devices' times, as a multiple of the time without.
func BenchmarkDeviceTimes(b *testing.B) {
	run, _ := runOf(b, 300, 10)
	var took [2]time.Duration
	scratch := make([]byte, 0, MaxMergedBytes)
	for b.Loop() {
		for i, pointer := range []jsontext.Pointer{"", "/ts"} {
			start := time.Now()
			if _, err := defaultShaper.Next(run, scratch, Options{Merge: merging.Merge, DeviceTime: pointer}); err != nil {
				b.Fatal(err)
			}
			took[i] += time.Since(start)
		}
	}
	b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "×")
}
