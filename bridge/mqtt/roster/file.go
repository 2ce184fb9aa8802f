package roster

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
)

// FileName is the name of a File in the data directory. gzip makes it a tenth of the size, and has a checksum.
const FileName = "devices.json.gz"

const (
	// saveInterval is how often a roster is saved while it changes.
	saveInterval = time.Hour
	// A change in who would be missing after a restart is saved within checkInterval, which is before its warning
	// appears. There is an allowance of earlySaves for that, and it regains one in each saveInterval.
	checkInterval = 10 * time.Second
	earlySaves    = 6
)

// File keeps a roster across restarts. An idle roster is not written, and a busy one about once in saveInterval.
// It is safe for concurrent use.
//
// The gateway works without the file, so errors are only logged, as an incident.
type File struct {
	roster   *Roster
	path     string
	log      *slog.Logger
	skipLast atomic.Bool

	mu      sync.Mutex // held while saving
	content summary    // of the roster in the file
	tried   time.Time  // the last attempt to save, or the start
}

// summary tells how a roster has changed.
type summary struct {
	changes uint64 // as in Version
	watched uint32 // a checksum of the clients that are missing, or would be if they did not return after a restart
}

// OpenFile restores r, which must not be in use yet, from the file in the directory dir, if there is one.
func OpenFile(r *Roster, dir string, log *slog.Logger) *File {
	f := &File{roster: r, path: filepath.Join(dir, FileName), log: log, tried: time.Now()}
	switch s, err := f.read(); {
	case err == nil:
		r.restore(s)
	case !errors.Is(err, fs.ErrNotExist):
		log.Warn("the saved device list can't be read, so devices that were offline may be forgotten", incident.TaskFailed.Attr(), "error", err)
		_ = os.Remove(f.path) // so that the next start does not report it again
	}
	f.content = r.summarize()
	return f
}

func (f *File) read() (s saved, err error) {
	file, err := os.Open(f.path)
	if err != nil {
		return s, err
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		return s, err
	}
	text, err := io.ReadAll(unzipped) // verifies the checksum
	if err != nil {
		return s, err
	}
	err = json.Unmarshal(text, &s)
	return s, err
}

// Run saves the roster when that is due, and once more when ctx is canceled. It returns nil.
func (f *File) Run(ctx context.Context) error {
	allowance := rate.NewLimiter(rate.Every(saveInterval), earlySaves)
	for retry.Sleep(ctx, retry.UntilNext(checkInterval)) == nil {
		if f.isDue(allowance) {
			f.Save()
		}
	}
	if !f.skipLast.Load() {
		f.save(true)
	}
	return nil
}

func (f *File) isDue(allowance *rate.Limiter) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	current := f.roster.summarize()
	if current.watched != f.content.watched && allowance.Allow() {
		return true
	}
	return current != f.content && time.Since(f.tried) >= saveInterval
}

// SkipLast suppresses the save at the end of Run. There is no time for it after a power failure.
func (f *File) SkipLast() { f.skipLast.Store(true) }

// Save writes the roster now, for example so that a power cut can't undo an operator's command.
func (f *File) Save() { f.save(false) }

func (f *File) save(atStop bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.tried = time.Now()
	current := f.roster.summarize()
	s := f.roster.save()
	s.AtStop = atStop
	if len(s.Entries) == 0 && current == f.content {
		return
	}
	err := atomicfile.Write(f.path, func(file *os.File) error {
		zipped := gzip.NewWriter(file)
		return errors.Join(json.NewEncoder(zipped).Encode(s), zipped.Close())
	})
	const message = "the device list can't be saved, so a restart would lose its latest changes"
	switch {
	case err == nil:
		f.content = current
	case errors.Is(err, syscall.ENOSPC): // a full disk has its own warning
		f.log.Warn(message, "error", err)
	default:
		f.log.Warn(message, incident.TaskFailed.Attr(), "error", err)
	}
}

func (r *Roster) summarize() summary {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	s := summary{changes: r.version.Changes}
	for _, e := range r.entries {
		if e.isWatched(now) {
			sum := crc32.ChecksumIEEE([]byte(e.ID + "\x00" + e.User))
			if e.isUnexpected(now) {
				sum = ^sum
			}
			s.watched += sum // in any order
		}
	}
	return s
}

// isWatched reports whether the client is unexpectedly offline, or would come to be if it vanished now.
func (e *Entry) isWatched(now time.Duration) bool {
	vanished := *e
	if e.Connected {
		vanished.end(now, End{})
	}
	return vanished.isUnexpected(now + lateSleeps*e.Sleep + 1)
}
