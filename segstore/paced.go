package segstore

import (
	"slices"
	"time"

	"cistern/segstore/vfs"
)

// Disk reads delay commits, because an SD card does one thing at a time and Linux prioritizes reads over
// writes. Reads on behalf of clients are therefore paced. Records that are in memory are read immediately;
// all others are read serially, in small chunks. While the store is busy committing, each chunk is read right
// after a commit, and then the disk is left to commits for a while.
const (
	pacedChunkBytes  = 64 << 10
	pacedPauseFactor = 12                     // length of that pause, as a multiple of the time the chunk took
	maxPacedWait     = 500 * time.Millisecond // cap on each of the two waits, so that readers always make progress
)

// ReadPaced is like [Log.Read] and returns the same errors, but gives commits priority if the records are not
// in memory.
func (l *Log) ReadPaced(offset int64, buf []byte, maxSize int) ([]byte, error) {
	return l.readTo(func() bounds {
		b := l.visible()
		b.paced = true
		return b
	}, offset, buf, maxSize)
}

// pacer serializes paced disk reads.
type pacer struct {
	lanes      []*lane
	sem        chan struct{} // semaphore, held during a read
	pauseUntil time.Time     // until this time, commits (if any) have the disk to themselves
}

// readAt is like f.ReadAt, but optionally paces the read.
func (p *pacer) readAt(f vfs.File, b []byte, off int64, paced bool) error {
	if !paced {
		_, err := f.ReadAt(b, off)
		return err
	}
	if ok, err := vfs.ReadMemory(f, b, off); ok || err != nil {
		return err
	}
	p.sem <- struct{}{}
	defer func() { <-p.sem }()
	for len(b) > 0 {
		if p.isCommitting() {
			time.Sleep(time.Until(p.pauseUntil))
			p.awaitCommits()
		}
		n := min(len(b), pacedChunkBytes)
		began := time.Now()
		if _, err := f.ReadAt(b[:n], off); err != nil {
			return err
		}
		now := time.Now()
		p.pauseUntil = now.Add(min(pacedPauseFactor*now.Sub(began), maxPacedWait))
		b = b[n:]
		off += int64(n)
	}
	return nil
}

// IsCommitting reports whether a commit is being written.
func (s *Store) IsCommitting() bool { return s.pacer.isCommitting() }

func (p *pacer) isCommitting() bool {
	return slices.ContainsFunc(p.lanes, func(ln *lane) bool { return ln.flushDone.Load() != nil })
}

// awaitCommits waits up to maxPacedWait for the commits in progress to reach the disk.
func (p *pacer) awaitCommits() {
	expired := time.After(maxPacedWait)
	for _, ln := range p.lanes {
		flushed := ln.flushDone.Load()
		if flushed == nil {
			continue
		}
		select {
		case <-*flushed:
		case <-expired:
			return
		}
	}
}
