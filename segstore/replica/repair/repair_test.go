package repair

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

var partition = metadata.PartitionID{Stream: "s"}

// fakeSite has one local log. All other replicas return the same response.
type fakeSite struct {
	log      *segstore.Log
	stored   [][]byte // the log's batches, ten records each
	others   []metadata.NodeID
	response *Response // nil if the other replicas are unreachable
}

func (s *fakeSite) OtherReplicas(metadata.PartitionID) ([]metadata.NodeID, bool) {
	return s.others, true
}
func (s *fakeSite) NameOf(metadata.NodeID) string               { return "other" }
func (s *fakeSite) Repaired(metadata.PartitionID, int64, int64) {}

func (s *fakeSite) Logs() map[metadata.PartitionID]*segstore.Log {
	return map[metadata.PartitionID]*segstore.Log{partition: s.log}
}

func (s *fakeSite) RepairFetch(context.Context, metadata.NodeID, metadata.PartitionID, int64, int) (Response, error) {
	if s.response == nil {
		return Response{}, errors.New("no connection")
	}
	return *s.response, nil
}

// newRepairer returns a Repairer for a log of 20 batches in which the sixth and the twelfth are damaged on
// disk.
func newRepairer(t *testing.T, others ...metadata.NodeID) (*Repairer, *fakeSite) {
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, began := t.TempDir(), time.Now()
	store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 64 << 20})
	must(nil, err)
	t.Cleanup(func() { store.Close() })
	must(nil, store.PutStream(metadata.DefaultStreamConfig(partition.Stream)))
	site := &fakeSite{log: store.Log(partition), others: others}
	for i := range 20 {
		b := batch.NewBuilder(metadata.CodecNone)
		for range 10 {
			must(b.Append(&batch.Record{Value: fmt.Appendf(nil, "batch %d.", i)}))
		}
		one, err := b.AppendTo(nil, batch.NoProducer)
		must(nil, err)
		must(store.Commit(segstore.Entry{Log: site.log, Batch: one}))
		one, err = site.log.Read(int64(10*i), nil, 1)
		must(nil, err)
		site.stored = append(site.stored, one)
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*", "*.seg"))
	for _, file := range files {
		b, err := os.ReadFile(file)
		must(nil, err)
		b = bytes.Replace(bytes.Replace(b, []byte("batch 5."), []byte("damaged."), 1), []byte("batch 11."), []byte("damaged.."), 1)
		must(nil, os.WriteFile(file, b, 0o600))
	}
	return New(Config{Store: store, Site: site, Now: func() time.Duration { return time.Since(began) }, Logger: slog.New(slog.DiscardHandler)}), site
}

// A replica responds with bytes that differ from the lost ones. They are rejected, and the lost records are
// not discarded.
func TestRepairRejectsMismatchedRecords(t *testing.T) {
	r, site := newRepairer(t, 2)
	good := site.stored[5]
	damaged, epoch := bytes.Clone(good), bytes.Clone(good)
	damaged[len(damaged)-1] ^= 1
	batch.Stamp(epoch, 50, site.log.Epoch()+1)
	for name, raw := range map[string][]byte{"damaged": damaged, "wrong epoch": epoch, "random bytes": bytes.Repeat([]byte{7}, 200), "no records": nil} {
		site.response = &Response{Records: raw}
		if got := r.fetchChunk(t.Context(), partition, 50, 59); got.readable != 0 || got.err == nil {
			t.Errorf("%s: got %+v, want no records and an error: without one the lost records are discarded", name, got)
		}
	}
	site.response = &Response{Records: good}
	if got := r.fetchChunk(t.Context(), partition, 50, 59); got.readable != 10 || got.restored != 10 || got.next != 60 {
		t.Errorf("the lost batch: %+v, want 10 readable records", got)
	}
}

// Lost records cannot be fetched because there is no other replica or it is unreachable. The scrubber
// continues past them.
func TestScrubContinuesPastLostRecords(t *testing.T) {
	for _, others := range [][]metadata.NodeID{nil, {2}} {
		synctest.Test(t, func(t *testing.T) {
			r, site := newRepairer(t, others...)
			go r.Run(t.Context())
			s := &scrubber{Repairer: r, at: position{id: partition}}
			for i := 0; i < 1000 && s.at.offset < site.log.HighWatermark(); i++ {
				s.readNext()
			}
			time.Sleep(2 * resultTTL)
			if lost := r.Pending(); len(lost) != 2*len(others) {
				t.Errorf("with the other replicas %v, these ranges are not repaired: %v; want %d", others, lost, 2*len(others))
			}
			if _, read := r.Counts(); read < site.log.Bytes()*8/10 || read > site.log.Bytes() {
				t.Errorf("read %d of %d bytes, want 80 to 100 %%", read, site.log.Bytes())
			}
		})
	}
}

// The pauses scale with the size of the logs, so that each pass takes the configured time.
func TestScrubPause(t *testing.T) {
	r, site := newRepairer(t)
	kept := site.log.Bytes()
	for _, test := range []struct {
		read        int64
		round, want time.Duration
	}{
		{kept / 2, time.Hour / 2, time.Hour / 4}, {kept, time.Hour / 2, time.Hour / 2}, {10 * kept, time.Hour / 2, time.Hour / 2},
		{0, time.Hour / 2, minScrubPause}, {kept, 10 * 365 * 24 * time.Hour, maxScrubPause},
	} {
		s := &scrubber{Repairer: r, passDuration: test.round}
		if got := s.pause(test.read); got.Round(time.Minute) != test.want.Round(time.Minute) {
			t.Errorf("after %d bytes of %d: %s, want %s", test.read, kept, got, test.want)
		}
	}
}
