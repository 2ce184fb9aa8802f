package textfile

import (
	"fmt"
	"os"
	"strings"
	"time"

	"cistern/gossip/base/sys"
)

const (
	// checkInterval is the minimum time between two checks.
	checkInterval = time.Second
	// settleTime is the timestamp resolution of FAT. A file modified more recently than this could be written
	// again without any change to its timestamp or size.
	settleTime = 2 * time.Second
)

// Watch detects changes to a group of files. It is not safe for concurrent use.
type Watch struct {
	paths   []string
	checked time.Time // time of the last check
	state   string    // state of all files at the last check; see stateOf
}

// NewWatch returns a Watch. The first call to Changed reports a change.
func NewWatch(paths ...string) *Watch { return &Watch{paths: paths} }

// Changed reports whether any file has changed since the last call. It checks the files at most once a
// second. Errors come from [os.Stat], and the first successful call after an error reports a change.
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

// stateOf summarizes the timestamps, sizes, owners and modes of the files. It returns "" if any of them was
// modified within settleTime, since that file could still change without affecting the summary.
func stateOf(paths []string, now time.Time) (string, error) {
	var b strings.Builder
	settled := true
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			return "", err
		}
		// Include the inode, because a replacement file may be older than the original. Include the owner and
		// mode, because changing them may make a file readable.
		s, _ := sys.StatOf(info)
		settled = settled && now.Sub(info.ModTime()).Abs() >= settleTime
		fmt.Fprintln(&b, info.ModTime().UnixNano(), info.Size(), s, info.Mode())
	}
	if !settled {
		return "", nil
	}
	return b.String(), nil
}
