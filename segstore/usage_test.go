package segstore

import (
	"math"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// The estimate is close to what the records take once they are repacked, and excludes those that have been released.
func TestUnreleasedBytes(t *testing.T) {
	b := newBacklog(t, 24, nil)
	grow := func(n int) (size int64) {
		for range n / 100 {
			for range 100 {
				await.NoError(t, b.add())
			}
			size = b.first().UnreleasedBytes()
		}
		return size
	}
	expectNear := func(what string, got, want int64) {
		t.Helper()
		if math.Abs(float64(got)/float64(want)-1) > 0.4 {
			t.Errorf("%s: got %d bytes, want about %d", what, got, want)
		}
	}
	first := grow(1000)
	b.first().Release(1000)
	if got := b.first().UnreleasedBytes(); got != 0 {
		t.Errorf("after a release: got %d bytes, want 0", got)
	}
	estimate := grow(1000)
	expectNear("as many records after a release", estimate, first)
	b.settle()
	expectNear("after repacking", b.first().UnreleasedBytes(), estimate)
}

// Records that wait for an operator take space from the backlog, and are not part of it.
func TestUsageOfKeptRecords(t *testing.T) {
	b := newBacklog(t, 24, func(c *metadata.StreamConfig) { c.Name = metadata.KeptMessagesStream })
	log := b.Log(metadata.PartitionID{Stream: metadata.KeptMessagesStream})
	empty := b.Usage()
	for offset := range int64(100) {
		builder := batch.NewBuilder(metadata.CodecNone)
		_, err := builder.Append(&batch.Record{Value: []byte(reading(int(offset)))})
		await.NoError(t, err)
		one, err := builder.AppendTo(nil, batch.NoProducer)
		await.NoError(t, err)
		_, err = b.Commit(verbatim(log, offset, 0, one))
		await.NoError(t, err)
	}
	kept := log.UnreleasedBytes()
	if want := (Usage{CapacityBytes: empty.CapacityBytes - kept}); kept == 0 || b.Usage() != want {
		t.Errorf("with %d kept bytes: got %+v, want %+v", kept, b.Usage(), want)
	}
}
