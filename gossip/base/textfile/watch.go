package textfile

import (
	"fmt"
	"os"
	"strings"
	"time"

	"cistern/gossip/base/sys"
)

const (
	// checkInterval is the shortest time between two checks.
	checkInterval = time.Second
	// settleTime is the resolution of file times on FAT. A file that is younger may be written again without a
	// change of its time and size.
	settleTime = 2 * time.Second
)

// Watch detects changes of a group of files. It is not safe for concurrent use.
type Watch struct {
	paths   []string
	checked time.Time // last check
	state   string    // of all files at the last check: see stateOf
}

// NewWatch returns a Watch. Its first call of Changed reports a change.
func NewWatch(paths ...string) *Watch { return &Watch{paths: paths} }

// Changed reports whether a file has changed since the last call. It checks the files at most once a second.
// After an error, the next successful call reports a change.
func (w *Watch) Changed() (bool, error) {
	now := time.Now()
	if !w.checked.IsZero() && now.Sub(w.checked) < checkInterval {
		return false, nil
	}
	w.checked = now
	state, err := stateOf(w.paths, now)
	changed := err == nil && (state != w.state || state == "")
	w.state = state
	return changed, err
}

// stateOf returns the times, sizes, owners and modes of the files. It returns "" if one of them is younger than
// settleTime, since it may still change without a trace here.
func stateOf(paths []string, now time.Time) (string, error) {
	var b strings.Builder
	settled := true
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			return "", err
		}
		// A replaced file may be older than the one before it, so the inode counts. With another owner or mode, a
		// file may become readable.
		s, _ := sys.StatOf(info)
		settled = settled && now.Sub(info.ModTime()).Abs() >= settleTime
		fmt.Fprintln(&b, info.ModTime().UnixNano(), info.Size(), s, info.Mode())
	}
	if !settled {
		return "", nil
	}
	return b.String(), nil
}
