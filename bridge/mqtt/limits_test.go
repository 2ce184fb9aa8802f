package mqtt

import (
	"runtime"
	"sync"
	"testing"
)

func TestLoopback(t *testing.T) {
	for address, want := range map[string]bool{
		"127.0.0.1:1883": true, "[::1]:1883": true, "localhost:1883": true, "[::ffff:127.0.0.1]:1883": true,
		"0.0.0.0:1883": false, ":1883": false, "192.168.1.5:1883": false, "gateway.local:1883": false, "no port": false,
	} {
		if got := (Listener{Address: address}).Loopback(); got != want {
			t.Errorf("%s: got %v, want %v", address, got, want)
		}
	}
}

// Two clients release memory at the same time, while another client waits for it. The waiting client is notified.
func TestConcurrentRelease(t *testing.T) {
	m := &memory{}
	for n := range int64(100) {
		room := m.freed()
		m.mu.Lock() // so that both Release calls see the waiting client
		var releasing sync.WaitGroup
		for range 2 {
			releasing.Go(func() { m.Release(1) })
		}
		for m.used.Load() > -2*(n+1) {
			runtime.Gosched()
		}
		m.mu.Unlock()
		releasing.Wait()
		<-room
	}
}
