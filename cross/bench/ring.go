package main

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"path/filepath"
	"sync/atomic"

	"cistern/segstore/vfs"
)

const (
	ringBytes     = 64 << 20
	ringHeader    = 16
	maxRingGroup  = 1 << 20
	maxRingQueue  = 1024
	ringFillChunk = 1 << 20
)

// ring is the baseline, the simplest possible durable journal: a preallocated file with one write and one
// fdatasync per group of appends. It has no index, partitions or recovery.
type ring struct {
	file    vfs.File
	queue   chan ringAppend
	done    chan struct{}
	commits atomic.Int64
}

type ringAppend struct {
	records [][]byte
	result  chan<- error
}

func openRing(s JournalParams, fs vfs.FS) (Journal, error) {
	name := filepath.Join(s.Dir, "ring")
	if err := writeRing(name); err != nil {
		return nil, err
	}
	f, err := fs.Open(name)
	if err != nil {
		return nil, err
	}
	r := &ring{file: f, queue: make(chan ringAppend, maxRingQueue), done: make(chan struct{})}
	go r.run()
	return r, nil
}

// writeRing allocates the file by writing every block once.
func writeRing(name string) error {
	f, err := vfs.OS.Create(name)
	if err != nil {
		return err
	}
	chunk := make([]byte, ringFillChunk)
	for at := int64(0); at < ringBytes; at += ringFillChunk {
		if _, err := f.WriteAt(chunk, at); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return errors.Join(f.Sync(), f.Close())
}

func (r *ring) Append(_ context.Context, _ int, records [][]byte) error {
	result := make(chan error, 1)
	r.queue <- ringAppend{records, result}
	return <-result
}

func (r *ring) Commits() int64 { return r.commits.Load() }

func (r *ring) Close() error {
	close(r.queue)
	<-r.done
	return r.file.Close()
}

// run repeatedly commits all queued appends with one write and one sync, and sends each its result.
func (r *ring) run() {
	defer close(r.done)
	var (
		group   []byte
		waiting []chan<- error
		at      int64
		seq     uint64
	)
	for first := range r.queue {
		group = append(group[:0], make([]byte, ringHeader)...)
		waiting = waiting[:0]
		for a, ok := first, true; ok; a, ok = r.nextInGroup(len(group)) {
			for _, record := range a.records {
				group = binary.AppendUvarint(group, uint64(len(record)))
				group = append(group, record...)
			}
			waiting = append(waiting, a.result)
		}
		if at+int64(len(group)) > ringBytes {
			at = 0
		}
		seq++
		err := r.commit(group, seq, at)
		at += int64(len(group))
		for _, result := range waiting {
			result <- err
		}
	}
}

// nextInGroup returns the next append of the same group, or false if the queue is empty or the group
// is full.
func (r *ring) nextInGroup(size int) (ringAppend, bool) {
	if size >= maxRingGroup {
		return ringAppend{}, false
	}
	select {
	case a, ok := <-r.queue:
		return a, ok
	default:
		return ringAppend{}, false
	}
}

func (r *ring) commit(group []byte, seq uint64, at int64) error {
	binary.LittleEndian.PutUint64(group, seq)
	binary.LittleEndian.PutUint32(group[8:], uint32(len(group)))
	binary.LittleEndian.PutUint32(group[12:], crc32.Checksum(group[ringHeader:], castagnoli))
	_, err := r.file.WriteAt(group, at)
	r.commits.Add(1)
	return errors.Join(err, r.file.Sync())
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)
