// The overlay adds this file to package os.

package os

import (
	"internal/stringslite"
	"runtime"
)

// simPath hides the real host's files from a process, by a name that does not exist. See overlay.Dir.
func simPath(name string) string {
	if runtime.SimCurrent() == nil || stringslite.HasPrefix(name, "/proc/self/cwd") {
		return name
	}
	return "hidden/" + name
}
