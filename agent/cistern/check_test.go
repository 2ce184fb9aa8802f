package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// A lost record that was fetched from another replica is listed as mended, not as damage.
func TestCheckListsMendedRecords(t *testing.T) {
	s := newScript(t)
	dir := filepath.Join(s.dir, "cistern-data")
	open := func() (*segstore.Store, *segstore.Log) {
		store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 32 << 20, SegmentBytes: segstore.SegmentBytesMin})
		if err == nil {
			err = store.PutStream(metadata.DefaultStreamConfig("mqtt"))
		}
		if err != nil {
			t.Fatal(err)
		}
		return store, store.Log(metadata.PartitionID{Stream: "mqtt"})
	}
	store, log := open()
	for i := range 40 {
		b := batch.NewBuilder(metadata.CodecNone)
		if _, err := b.Append(&batch.Record{Key: []byte("a/b"), Value: fmt.Appendf(nil, "number %d. %0*d", i, segstore.SegmentBytesMin/30, 0)}); err != nil {
			t.Fatal(err)
		}
		one, err := b.AppendTo(nil, batch.NoProducer)
		if err == nil {
			_, err = store.Commit(segstore.Entry{Log: log, Batch: one})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	replica, err := log.Read(5, nil, 1) // the batch as another gateway has it
	if err = errors.Join(err, store.Close()); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "segments", "00000000.seg")
	journal, err := os.ReadFile(path)
	at := bytes.Index(journal, []byte("number 5."))
	if err != nil || at < 0 {
		t.Fatal(err, at)
	}
	s.run("lost", fmt.Sprintf(`
flip cistern-data/segments/00000000.seg %d
! cistern check
exit 4
stdout 'records 5 to 5 can.t be read .*00000000\.seg'
cistern dump
! stdout PATCH
`, at))
	store, log = open()
	_, err = log.Patch(replica)
	if err := errors.Join(err, store.Close()); err != nil {
		t.Fatal(err)
	}
	s.run("mended", `
cistern check
stdout ': all damage is mended$'
stdout '^mended, from another gateway:$'
stdout 'records 5 to 5 can.t be read .*00000000\.seg'
cistern check --json
stdout '"mended": \[$'
cistern dump
stdout '^PATCH +PARTITION +OFFSETS +EPOCH +SIZE$'
stdout '00000000\.patch +mqtt/0 +5 to 5 +0 +[\d.]+K$'
cistern dump cistern-data/segments/00000000.patch
stdout '^batch, \d+ bytes .*offsets 5 to 5, epoch 0, none$'
cistern dump cistern-data/segments/00000000.patch --records
stdout 'a/b  number 5\.'
cistern dump --json
flip cistern-data/segments/00000000.patch 100
! cistern check
exit 4
stdout '00000000\.patch'
! cistern dump cistern-data/segments/00000000.patch
exit 4
cistern dump
stdout '^damaged: 00000000\.patch'
! cistern dump cistern-data/segments/99999999.patch
stderr 'no such file'
`)
}

func TestCheckAndDumpMarkParkedBatches(t *testing.T) {
	dir := t.TempDir()
	store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 32 << 20, SegmentBytes: 4 << 20})
	if err != nil {
		t.Fatal(err)
	}
	parked := metadata.DefaultStreamConfig(parkedPrefix + "mqtt")
	if err := store.PutStream(parked); err != nil {
		t.Fatal(err)
	}
	b := batch.NewBuilder(metadata.CodecNone)
	if _, err := b.Append(&batch.Record{Key: []byte("a/b"), Value: []byte("one")}); err != nil {
		t.Fatal(err)
	}
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err != nil {
		t.Fatal(err)
	}
	entries, err := store.Commit(segstore.Entry{Log: store.Log(metadata.PartitionID{Stream: parked.Name}), Batch: one})
	if err != nil || entries[0].Err != nil {
		t.Fatal(err, entries[0].Err)
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	s := newScript(t)
	if err := os.Rename(dir, filepath.Join(s.dir, "cistern-data")); err != nil {
		t.Fatal(err)
	}
	s.run("parked", strings.TrimSpace(`
cistern check
stdout '^mqtt/0 \(parked\) +0 +1 +1 +0$'
cistern check --json
stdout '"cistern.parked.mqtt/0"'
cistern dump cistern-data/segments/00000000.seg
stdout ' mqtt/0 \(parked\) offsets 0 to 0'
cistern dump cistern-data/segments/00000000.seg --json
stdout '"partition":"cistern.parked.mqtt/0"'
`))
}
