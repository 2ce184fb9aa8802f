package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/quota"
)

// Clients that don't read their responses get smaller and smaller buffers, and never block the others.
func TestRecordMemoryIsShared(t *testing.T) {
	m := newRecordMemory(nil)
	taken := map[*quota.Lease][]byte{}
	for range maxConns {
		b, lease := m.acquire(context.Background(), quota.Principal{}, maxResponseBytes, nil)
		if len(b) != 0 || cap(b) < minResponseBytes || (len(taken) == 0 && cap(b) != maxResponseBytes) {
			t.Fatalf("client %d got %d bytes", len(taken), cap(b))
		}
		taken[lease] = b
	}
	if m.pool.Used() > maxRecordsBytes {
		t.Errorf("%d clients use %d bytes, want at most %d", maxConns, m.pool.Used(), maxRecordsBytes)
	}
	for lease, b := range taken {
		m.release(b, lease)
	}
	if m.pool.Used() != 0 {
		t.Errorf("%d bytes are in use, want none", m.pool.Used())
	}
}

// If very large batches use all the memory, further responses wait.
func TestRecordMemoryIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newRecordMemory(nil)
		large, lease := m.acquire(t.Context(), quota.Principal{}, 1, nil)
		lease.Resize(maxRecordsBytes)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if b, _ := m.acquire(ctx, quota.Principal{}, 1, nil); b != nil {
			t.Error("a client whose connection was closed got memory")
		}
		got := make(chan []byte, 1)
		go func() { b, _ := m.acquire(t.Context(), quota.Principal{}, 1, nil); got <- b }()
		if synctest.Wait(); len(got) > 0 {
			t.Error("a response got memory beyond the limit")
		}
		m.release(large, lease)
		if b := <-got; cap(b) != minResponseBytes {
			t.Errorf("got %d bytes, want %d", cap(b), minResponseBytes)
		}
	})
}

// Clients that don't read their very large batches are disconnected, so that others get their records.
func TestRecordMemoryEvictsSlowClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newRecordMemory(nil)
		var slow []int
		var uses [2]*quota.Lease
		for i := range uses {
			time.Sleep(time.Millisecond)
			_, uses[i] = m.acquire(t.Context(), quota.Principal{}, 1, func() {
				slow = append(slow, i)
				go uses[i].Release()
			})
			uses[i].Resize(maxRecordsBytes / 2)
		}
		start := time.Now()
		if b, _ := m.acquire(t.Context(), quota.Principal{}, 1, nil); b == nil || len(slow) != 1 || slow[0] != 0 {
			t.Errorf("got %d bytes after evicting connections %v, want some bytes after evicting the first", cap(b), slow)
		}
		if d := time.Since(start); d != readTimeout {
			t.Errorf("waited %v, want %v", d, readTimeout)
		}
	})
}
