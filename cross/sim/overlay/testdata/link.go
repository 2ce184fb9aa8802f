// The overlay adds this file to package overlay, which has to compile without it too.

package overlay

import (
	"context"
	"net"
	"runtime"
)

func init() {
	NewProcess = func(h Host) Process {
		return &runtime.SimProcess{Host: h, Flush: h.Flush, ClockError: func() int64 { return int64(h.ClockError()) }}
	}
	CurrentHost = func() Host { return runtime.SimCurrent().Host.(Host) }
	net.SimOpen = func(ctx context.Context, local, remote net.Addr) (net.SimSocket, error) {
		if remote == nil {
			return CurrentHost().Listen(local)
		}
		return CurrentHost().Dial(ctx, remote)
	}
}
