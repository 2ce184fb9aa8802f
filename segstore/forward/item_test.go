package forward

import (
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// When a batch is assigned a producer ID, it keeps its attributes, and keeps the clock's number as its
// producer epoch.
func TestNumberedBatchKeepsClock(t *testing.T) {
	b := batch.NewBuilder(metadata.CodecZstd)
	if _, err := b.Append(&batch.Record{Value: make([]byte, 1000)}); err != nil {
		t.Fatal(err)
	}
	b.MarkClockUnset()
	b.MarkNoneRetained()
	data, err := b.AppendTo(nil, batch.Producer{ID: -5, Epoch: 17, Sequence: -1})
	if err != nil {
		t.Fatal(err)
	}
	before, _ := batch.ParseHeader(data)
	if !before.ClockUnset() || !before.NoneRetained() {
		t.Fatalf("the builder set the attributes %#x, want ClockUnset and NoneRetained", before.Attributes)
	}
	it := &Item{Data: data, Records: 1}
	wantProducer := func(want batch.Producer) {
		t.Helper()
		if h, err := batch.Verify(it.Data); err != nil || h.Attributes != before.Attributes || h.Producer != want {
			t.Errorf("header %+v, %v; want producer %+v and attributes %#x", h, err, want, before.Attributes)
		}
	}
	id := int64(6)
	n := numberer{newID: func() int64 { id++; return id }}
	if err := n.assign(it); err != nil {
		t.Fatal(err)
	}
	wantProducer(batch.Producer{ID: id, Epoch: 17})
	it.markAfterGap()
	wantProducer(batch.Producer{ID: id, Epoch: 17})

	withSetClock, err := batch.Rewrite{Producer: batch.NoProducer}.Apply(nil, data)
	if err != nil {
		t.Fatal(err)
	}
	it = &Item{Data: withSetClock, Records: 1}
	if err := n.assign(it); err != nil {
		t.Fatal(err)
	}
	if h, err := batch.Verify(it.Data); err != nil || h.Producer != (batch.Producer{ID: id, Sequence: 1}) {
		t.Errorf("with a set clock: header %+v, %v; want epoch 0", h, err)
	}
}
