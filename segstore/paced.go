package segstore

import (
	"slices"
	"time"

	"cistern/segstore/vfs"
)

// Reads from flash delay commits: a card does one thing at a time, and Linux prefers reads to writes. So reads for
// clients are paced. Records in memory are read at once. Others are read one after the other, in small pieces. While
// the store is busy with commits, a piece is read behind one of them, and then the card is left to commits for a while.
const (
	pacedPieceBytes = 64 << 10
	pacedRest       = 12                     // that while, relative to the duration of the piece
	pacedWaitMax    = 500 * time.Millisecond // for each of both waits, so that readers always make progress
)

// ReadPaced is like Read, but lets commits go first if the records are not in memory.
func (l *Log) ReadPaced(offset int64, buf []byte, sizeMax int) ([]byte, error) {
	return l.readTo(func() bounds {
		b := l.visible()
		b.isPaced = true
		return b
	}, offset, buf, sizeMax)
}

// pacer is the queue of paced reads from flash.
type pacer struct {
	turn chan struct{} // has a value while a read is under way
	rest time.Time     // until then the card is left to commits, if there are any
}

// readAt is like f.ReadAt.
func (s *Store) readAt(f vfs.File, b []byte, off int64, isPaced bool) error {
	if !isPaced {
		_, err := f.ReadAt(b, off)
		return err
	}
	if ok, err := vfs.ReadMemory(f, b, off); ok || err != nil {
		return err
	}
	s.pacer.turn <- struct{}{}
	defer func() { <-s.pacer.turn }()
	for len(b) > 0 {
		if s.isCommitting() {
			time.Sleep(time.Until(s.pacer.rest))
			s.awaitCommits()
		}
		n, began := min(len(b), pacedPieceBytes), time.Now()
		if _, err := f.ReadAt(b[:n], off); err != nil {
			return err
		}
		now := time.Now()
		s.pacer.rest = now.Add(min(pacedRest*now.Sub(began), pacedWaitMax))
		b, off = b[n:], off+int64(n)
	}
	return nil
}

// isCommitting reports whether a commit is being written.
func (s *Store) isCommitting() bool {
	return slices.ContainsFunc(s.lanes, func(l *lane) bool { return l.flushed.Load() != nil })
}

// awaitCommits waits until the commits that are being written are on flash, for pacedWaitMax at most.
func (s *Store) awaitCommits() {
	expired := time.After(pacedWaitMax)
	for _, l := range s.lanes {
		flushed := l.flushed.Load()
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
