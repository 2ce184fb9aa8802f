package listen

import (
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"

	"cistern/gossip/base/fault"
)

func TestSocketHints(t *testing.T) {
	for errno, want := range map[syscall.Errno]string{syscall.EPERM: "exFAT", syscall.EIO: "exFAT", syscall.ENOENT: "create", syscall.EACCES: "writable"} {
		got, ok := errors.AsType[*fault.Hinted](Explain("", &net.OpError{Op: "listen", Net: "unix", Err: errno}))
		if !ok || !strings.Contains(got.Hint, want) {
			t.Errorf("%v: got %+v, want a hint with %q", errno, got, want)
		}
	}
}
