package batch

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

func TestClockMarks(t *testing.T) {
	for _, tc := range []struct {
		value     string
		boot      string
		monotonic int64
		ok        bool
	}{
		{"unset b007 12345", "b007", 12345, true},
		{"unset b007 0", "b007", 0, true},
		{"", "", 0, false},
		{"unsynced", "", 0, false},
		{"unset ", "", 0, false},
		{"unset b007", "", 0, false},
		{"unset b007 ", "", 0, false},
		{"unset  5", "", 0, false},
		{"unset b007 -5", "", 0, false},
		{"unset b007 5x", "", 0, false},
		{"unset b007 5 6", "", 0, false},
		{"unset b007 99999999999999999999999999", "", 0, false},
		{"unset " + strings.Repeat("b", maxBootName+1) + " 5", "", 0, false},
	} {
		boot, monotonic, ok := ParseClockMark([]byte(tc.value))
		if ok != tc.ok || (ok && (string(boot) != tc.boot || monotonic != tc.monotonic)) {
			t.Errorf("%q: got %q, %d, %v; want %q, %d, %v", tc.value, boot, monotonic, ok, tc.boot, tc.monotonic, tc.ok)
		}
		if written := string(AppendClockMark(nil, tc.boot, tc.monotonic)); ok && written != tc.value {
			t.Errorf("AppendClockMark wrote %q, want %q", written, tc.value)
		}
	}
}

func TestClockMarkOnlyInLastHeader(t *testing.T) {
	mark := RecordHeader{Key: HeaderClock, Value: []byte("unset b 1")}
	other := RecordHeader{Key: "x"}
	for _, tc := range []struct {
		headers []RecordHeader
		want    string
	}{
		{nil, ""}, {[]RecordHeader{other}, ""}, {[]RecordHeader{mark, other}, ""},
		{[]RecordHeader{mark}, "unset b 1"}, {[]RecordHeader{other, mark}, "unset b 1"},
	} {
		if got := (&Record{Headers: tc.headers}).ClockMark(); string(got) != tc.want {
			t.Errorf("%v: got %q, want %q", tc.headers, got, tc.want)
		}
	}
}

// The ClockUnset bit does not affect the rest of the batch. Rewrite clears it unless KeepClockUnset is set.
func TestClockUnsetBit(t *testing.T) {
	b := NewBuilder(metadata.CodecZstd)
	records := readings(30)
	for i := range records {
		b.Append(&records[i])
	}
	b.MarkClockUnset()
	encoded, err := b.AppendTo(nil, NoProducer)
	if err != nil {
		t.Fatal(err)
	}
	h, err := Verify(encoded)
	await.NoError(t, err)
	await.NoError(t, h.CheckProduced())
	if h.Codec() != metadata.CodecZstd {
		t.Fatalf("h.Codec() = %v, want %v", h.Codec(), metadata.CodecZstd)
	}
	got := map[string]bool{
		"ClockUnset":    h.ClockUnset(),
		"Control":       h.Control(),
		"Transactional": h.Transactional(),
		"LogAppendTime": h.LogAppendTime(),
	}
	want := map[string]bool{"ClockUnset": true, "Control": false, "Transactional": false, "LogAppendTime": false}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("attributes (-want +got):\n%s", diff)
	}
	mustEqual(t, decode(t, encoded), records)

	kept, err := Rewrite{LeaderEpoch: -1, Producer: Producer{ID: 1}, KeepClockUnset: true}.Apply(nil, encoded)
	if err != nil {
		t.Fatal(err)
	}
	if h, err := Verify(kept); err != nil || !h.ClockUnset() {
		t.Errorf("with KeepClockUnset: got header %+v, %v; want ClockUnset", h, err)
	}
	sent, err := Rewrite{LeaderEpoch: -1, Producer: Producer{ID: 1}}.Apply(nil, encoded)
	if err != nil {
		t.Fatal(err)
	}
	if h, err := Verify(sent); err != nil || h.ClockUnset() {
		t.Errorf("without KeepClockUnset: got header %+v, %v; want no ClockUnset", h, err)
	}

	b.Reset()
	b.Append(&records[0])
	if encoded, err = b.AppendTo(nil, NoProducer); err != nil {
		t.Fatal(err)
	}
	if h, _ := ParseHeader(encoded); h.ClockUnset() {
		t.Error("the bit is still set after Reset")
	}
}
