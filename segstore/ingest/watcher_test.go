package ingest

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// recorder is a Watcher that awaits the records that are not live.
type recorder struct{ calls []string }

func (r *recorder) Queued(from Sender, _ *batch.Record) (isAwaited bool) {
	r.calls = append(r.calls, "queued")
	return !from.IsLive
}

func (r *recorder) Completed(records int, end int64, err error) {
	r.calls = append(r.calls, fmt.Sprint(records, " completed below ", end, ": ", err))
}

func TestWatcherEndsTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, 1)
		r := new(recorder)
		c.cfg.Watch = func(metadata.PartitionID) Watcher { return r }
		c.journal.others = 10
		live := unawaited
		live.IsLive = true
		<-c.send("auto", live)
		first := c.send("auto", live)
		time.Sleep(maxWait / 2)
		c.send("auto", unawaited)
		c.expectWait("a live record, until another one was awaited", first, maxWait/2)
		synctest.Wait()
		want := []string{"queued", "1 completed below 11: <nil>", "queued", "queued", "2 completed below 23: <nil>"}
		if !slices.Equal(r.calls, want) {
			t.Errorf("got %q, want %q", r.calls, want)
		}
	})
}
