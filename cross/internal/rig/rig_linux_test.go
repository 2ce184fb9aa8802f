package rig

import (
	"fmt"
	"net"
	"runtime"
	"sync/atomic"
	"testing"

	"cistern/gossip/base/await"
)

// A port is claimed by a listener, which the garbage collector closes unless a reference to it is kept.
func TestFreePortStaysClaimed(t *testing.T) {
	port, err := FreePort()
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // after the second round, the finalizers of objects from before the first have run
		var closed atomic.Bool
		runtime.SetFinalizer(new([64]byte), func(*[64]byte) { closed.Store(true) })
		await.True(t, func() bool { runtime.GC(); return closed.Load() }, "the garbage collector to run finalizers")
	}
	if l, err := net.Listen("unix", fmt.Sprintf("@cistern-port-%d", port)); err == nil {
		l.Close()
		t.Errorf("port %d can be claimed again, want an error", port)
	}
}
