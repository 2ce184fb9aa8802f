package forward

import (
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// A process parks four batches and hands over 0 to 4 of them to a replica in the same store, without storing
// its position. SkipReplicated must advance the position past the batches that the replica has.
func TestSkipReplicated(t *testing.T) {
	for replicated := range 5 {
		store, err := segstore.Open(segstore.Config{Dir: t.TempDir(), MaxBytes: 1 << 20, SegmentBytes: 64 << 10})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		for _, name := range []string{"s", ParkedPrefix + "s"} {
			if err := store.PutStream(metadata.DefaultStreamConfig(name)); err != nil {
				t.Fatal(err)
			}
		}
		b := batch.NewBuilder(metadata.CodecNone)
		for i := range int32(4) {
			b.Reset()
			if _, err := b.Append(&batch.Record{Value: []byte{byte(i)}}); err != nil {
				t.Fatal(err)
			}
			encoded, err := b.AppendTo(nil, batch.Producer{ID: 7, Sequence: i})
			if err != nil {
				t.Fatal(err)
			}
			entries := []segstore.Entry{{Log: store.Log(parkedID(p0)), Batch: encoded}}
			if int(i) < replicated {
				entries = append(entries, segstore.Entry{Log: store.Log(p0), Batch: append([]byte{}, encoded...)})
			}
			if _, err := store.Commit(entries...); err != nil {
				t.Fatal(err)
			}
		}
		if err := SkipReplicated(store); err != nil {
			t.Fatal(err)
		}
		if pos, _ := loadPosition(store.State(), store.Log(parkedID(p0))); pos != int64(replicated) {
			t.Errorf("the replica has %d of 4 batches: got position %d, want %d", replicated, pos, replicated)
		}
	}
}
