package site

import (
	"fmt"
	"hash/maphash"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

var p0 = metadata.PartitionID{Stream: metadata.DefaultStream, Partition: 0}

// message adds a message to the ledger and returns its record.
func message(l *rig.Ledger, by string, acked bool) Record {
	const topic = "t"
	seq := l.Next(topic)
	payload := fmt.Appendf(nil, `{"seq":%d,"by":%q}`, seq, by)
	l.Published(topic, seq, payload)
	if acked {
		l.Acked(topic, seq)
	} else {
		l.Abandoned()
	}
	return Record{topic, payload}
}

// oneBatch returns a batch with one record.
func oneBatch(base int64, epoch int32, r Record) Batch {
	return Batch{base, base + 1, epoch, maphash.Bytes(seed, append([]byte{byte(base), byte(epoch)}, r.Payload...)), []Record{r}}
}

func journal(t *testing.T, name string, batches ...Batch) *Journal {
	t.Helper()
	log := &Log{}
	for _, b := range batches {
		if err := log.append(b); err != nil {
			t.Fatal(err)
		}
	}
	return &Journal{Name: name, Logs: map[metadata.PartitionID]*Log{p0: log}}
}

func TestExamineFindsEachFault(t *testing.T) {
	l := rig.NewLedger()
	first, second, unacked := message(l, "a", true), message(l, "a", true), message(l, "a", false)
	third := message(l, "b", true)
	invented := Record{"t", []byte(`{"seq":99,"by":"a"}`)}
	correct := []Batch{oneBatch(0, 0, first), oneBatch(1, 0, second), oneBatch(2, 1, third)}
	withOvertaken := append(slices.Clone(correct), oneBatch(3, 1, unacked))
	for name, c := range map[string]struct {
		a, b  []Batch
		found func(f *Findings) Finding
	}{
		"no fault":                  {correct, correct, nil},
		"overtaken":                 {withOvertaken, withOvertaken, nil},
		"different bytes":           {correct, []Batch{correct[0], correct[1], {2, 3, 1, 1, correct[2].Records}}, func(f *Findings) Finding { return f.Mismatch }},
		"one offset, two batches":   {correct, []Batch{correct[0], oneBatch(1, 0, third), correct[2]}, func(f *Findings) Finding { return f.Reused }},
		"one replica is shorter":    {correct, correct[:2], func(f *Findings) Finding { return f.Uneven }},
		"lost in one replica":       {correct, correct[:2], func(f *Findings) Finding { return f.Lost }},
		"lost in both replicas":     {correct[:2], correct[:2], func(f *Findings) Finding { return f.Lost }},
		"stored twice":              {append(slices.Clone(correct), oneBatch(3, 1, third)), correct, func(f *Findings) Finding { return f.Doubled }},
		"never published":           {append(slices.Clone(correct), oneBatch(3, 1, invented)), correct, func(f *Findings) Finding { return f.Invented }},
		"out of order by gateway":   {[]Batch{oneBatch(0, 0, second), oneBatch(1, 0, first), oneBatch(2, 1, third)}, correct, func(f *Findings) Finding { return f.Disorder }},
		"acknowledged out of order": {[]Batch{oneBatch(0, 0, first), oneBatch(1, 0, third), oneBatch(2, 1, second)}, correct, func(f *Findings) Finding { return f.Disorder }},
		"log start is not 0":        {correct[1:], correct[1:], func(f *Findings) Finding { return f.Unreadable }},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := journal(t, "a", c.a...), journal(t, "b", c.b...)
			f, err := Examine([]*Journal{a, b}, map[metadata.PartitionID][]string{p0: {"a", "b"}}, l)
			if err != nil {
				t.Fatal(err)
			}
			switch {
			case c.found == nil && len(f.Problems()) > 0:
				t.Errorf("got problems %q, want none", f.Problems())
			case c.found != nil && c.found(f).Count == 0:
				t.Errorf("the fault was not found; got problems %q", f.Problems())
			}
			if got, want := f.Overtaken > 0, name == "overtaken"; got != want {
				t.Errorf("got %d overtaken messages, want more than 0: %v", f.Overtaken, want)
			}
		})
	}
}

func TestExaminePartitionWithoutInSyncReplica(t *testing.T) {
	l := rig.NewLedger()
	a := journal(t, "a", oneBatch(0, 0, message(l, "a", true)))
	lone := metadata.PartitionID{Stream: p0.Stream, Partition: 1}
	f, err := Examine([]*Journal{a}, map[metadata.PartitionID][]string{p0: {"a"}, lone: {}}, l)
	await.NoError(t, err)
	if f.Unreadable.Count != 1 {
		t.Errorf("f.Unreadable.Count = %v, want 1", f.Unreadable.Count)
	}
	if f.Records != 1 {
		t.Errorf("f.Records = %v, want 1", f.Records)
	}
	if len(f.Problems()) != 1 {
		t.Errorf("got the problems %q, want 1", f.Problems())
	}
}

func TestAddUpstreamFindsEachFault(t *testing.T) {
	l := rig.NewLedger()
	first, second := message(l, "a", true), message(l, "a", true)
	for name, c := range map[string]struct {
		records []Record
		found   func(f *Findings) Finding
	}{
		"no fault":     {[]Record{first, second}, nil},
		"lost":         {[]Record{first}, func(f *Findings) Finding { return f.Lost }},
		"doubled":      {[]Record{first, second, second}, func(f *Findings) Finding { return f.Doubled }},
		"out of order": {[]Record{second, first}, func(f *Findings) Finding { return f.Disorder }},
	} {
		f := &Findings{}
		if err := f.AddUpstream(c.records, l); err != nil {
			t.Fatal(err)
		}
		if (c.found == nil && len(f.Problems()) > 0) || (c.found != nil && c.found(f).Count == 0) {
			t.Errorf("%s: got problems %q", name, f.Problems())
		}
	}
}

func TestTruncateLog(t *testing.T) {
	l := rig.NewLedger()
	log := &Log{}
	for i := range int64(4) {
		if err := log.append(oneBatch(i, 0, message(l, "a", true))); err != nil {
			t.Fatal(err)
		}
	}
	if n := log.truncate(9, false); n != 0 || log.Next != 4 {
		t.Errorf("truncated past the log end: got %d and log end offset %d, want 0 and 4", n, log.Next)
	}
	n := log.truncate(2, false)
	gotFields := map[string]any{"removed": n, "next": log.Next, "batches": len(log.Batches), "on disk": len(log.OnDisk)}
	wantFields := map[string]any{"removed": 1, "next": int64(2), "batches": 2, "on disk": 4}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("truncated at 2 (-want +got):\n%s", diff)
	}
	if err := log.append(oneBatch(1, 0, Record{})); err == nil {
		t.Error("appended a batch below the log end offset, want an error")
	}
	n = log.truncate(7, true)
	gotFields = map[string]any{"removed": n, "start": log.Start, "next": log.Next, "batches": len(log.Batches)}
	wantFields = map[string]any{"removed": 1, "start": int64(7), "next": int64(7), "batches": 0}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("reset at 7 (-want +got):\n%s", diff)
	}
}
