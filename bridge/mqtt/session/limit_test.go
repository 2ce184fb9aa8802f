package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/testsize"
	"cistern/segstore/table"
)

// fill fills all but a few bytes of the table. free removes the filler.
func (st *store) fill(t *testing.T) (free func()) {
	t.Helper()
	var keys []table.Change
	for i := 0; ; i++ {
		key := fmt.Sprint("filler-", i)
		err := st.c.Table.Put(t.Context(), key, make([]byte, 100))
		if errors.Is(err, table.ErrFull) {
			return func() { st.c.Table.PutAll(t.Context(), keys) }
		}
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, table.Change{Key: key})
	}
}

// tooMany returns enough packet IDs that their session does not fit after fill.
func tooMany() []uint16 { return manyIDs(300) }

// manyIDs returns n packet IDs. Each adds 5 bytes to a session.
func manyIDs(n int) (ids []uint16) {
	for id := range uint16(n) {
		ids = append(ids, 1000+id)
	}
	return ids
}

// The last change to a client's session does not fit in the table. After a crash, the client still receives
// all records.
func TestPositionsWithFullTable(t *testing.T) {
	for name, leaves := range map[string]bool{"connected": false, "left": true} {
		t.Run(name, func(t *testing.T) {
			inGateway(t, 16<<10, func(t *testing.T, s *site) {
				st := s.stores[0]
				d, idle := s.device("valve", 3600), s.device("idle", 3600)
				for _, each := range []*device{d, idle} {
					each.connect(st)
					each.subscribe("valve/set")
				}
				time.Sleep(3 * positionsInterval)
				st.fill(t)
				d.mu.Lock()
				d.busy = true
				d.mu.Unlock()
				d.setReceived(tooMany()...)
				if leaves {
					d.leave(End{})
				}
				st.live.Store(500)
				time.Sleep(5 * positionsInterval)
				st.crash()
				st.start()
				if found := d.connect(st); found == nil || found.Positions[partition] != 0 {
					t.Errorf("got %+v, want position 0, or the client misses records", found)
				}
			})
		})
	}
}

// The table rejects a session and later has space again. The gateway writes the session when it stops.
func TestStopWritesRejectedSessions(t *testing.T) {
	inGateway(t, 16<<10, func(t *testing.T, s *site) {
		st := s.stores[0]
		d := s.device("valve", 3600)
		d.connect(st)
		d.subscribe("valve/set")
		free := st.fill(t)
		d.setReceived(tooMany()...)
		d.leave(End{})
		synctest.Wait()
		free()
		st.end()
		st.start()
		wantSession(t, d.connect(st), tooMany()...)
	})
}

// When a gateway stops, its current write is canceled and retried later. That does not count as a failure.
func TestStopIsNotAFailure(t *testing.T) {
	s := New(Config{})
	s.trackFailure(fmt.Errorf("not acknowledged yet: %w", context.Canceled))
	if !s.stalledAt.IsZero() {
		t.Errorf("a canceled write counts as a failure: %v", s.failure)
	}
	s.trackFailure(context.DeadlineExceeded)
	if s.stalledAt.IsZero() {
		t.Error("a timeout does not count as a failure")
	}
}

// A client connects to another gateway, which dies immediately. Its will is published.
func TestNewGatewayDies(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		time.Sleep(time.Minute)
		var others []*store
		var leader *store
		for _, st := range s.stores {
			if st.c.Table.Leads() {
				leader = st
			} else {
				others = append(others, st)
			}
		}
		d := s.device("d", 3600).withWill("gone", 0)
		d.connect(leader)
		time.Sleep(time.Second)
		d.connect(others[0])
		others[0].crash()
		time.Sleep(2 * ReconnectGrace)
		s.wantWills("gone")
	})
}

// Too many sessions are waiting to be written. A new session that is already on disk is kept, but one that is
// not ends with its connection.
func TestTooManyUnwrittenSessions(t *testing.T) {
	s := New(Config{})
	s.c.Table = new(table.Table)
	written := &client{conn: &Client{Expiry: 60}, changes: 1, written: 1}
	s.dirty = make([]*client, maxUnwritten)
	s.awaitNew(t.Context(), written, 1)
	if written.conn.Expiry == 0 {
		t.Error("a session on disk has Expiry 0, want 60")
	}
	s.dirty, s.failed = nil, s.dirty
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	waiting := &client{conn: &Client{Expiry: 60}, changes: 1}
	s.awaitNew(ctx, waiting, 1)
	if waiting.conn.Expiry != 0 {
		t.Errorf("an unwritten session has Expiry %d, want 0", waiting.conn.Expiry)
	}
}

// A session that is too large for the table is kept as long as its gateway runs, and Problem names the
// client.
func TestSessionTooLarge(t *testing.T) {
	inGateway(t, 0, func(t *testing.T, s *site) {
		st := s.stores[0]
		d := s.device("valve", Forever)
		d.connect(st)
		d.subscribe("valve/set")
		d.setReceived(manyIDs(table.MaxValueBytes / 4)...)
		d.leave(End{})
		time.Sleep(time.Minute)
		if got := d.connect(st); got == nil || len(got.Received) != table.MaxValueBytes/4 {
			t.Error("the session has ended")
		}
		if !strings.Contains(st.Problem(), "valve") {
			t.Errorf("got problem %q, want one with the client ID", st.Problem())
		}
	})
}

// Sessions that are waiting for a full table, or are too large for it, use a bounded amount of memory.
func TestUnwrittenSessionsAreLimited(t *testing.T) {
	testsize.SkipIfShort(t)
	const filterBytes = table.MaxValueBytes * 15 / 16 // use a few large sessions, since each write attempt scans the table
	for _, filters := range []int{1, 4} {
		inGateway(t, 32<<10, func(t *testing.T, s *site) {
			st := s.stores[0]
			var devices []*device
			for i := range maxUnwrittenBytes/(filters*filterBytes) + 5 {
				d := s.device(fmt.Sprint("device-", i), 3600)
				d.connect(st)
				devices = append(devices, d)
			}
			st.fill(t)
			large := slices.Repeat([]packet.Subscription{subscription(strings.Repeat("x", filterBytes))}, filters)
			for _, d := range devices {
				d.mu.Lock()
				d.state.Subscriptions = large
				d.mu.Unlock()
				d.leave(End{})
			}
			time.Sleep(5 * time.Second)
			if n := st.unwritten(); n > maxUnwrittenBytes || n < maxUnwrittenBytes*9/10 {
				t.Errorf("sessions take %d bytes of memory, want %d or a little less", n, maxUnwrittenBytes)
			}
		})
	}
}

// unwritten returns the total size of the in-memory sessions of offline clients.
func (st *store) unwritten() (size int) {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, cl := range st.clients {
		if cl.conn == nil {
			size += len(cl.entry.State)
		}
	}
	return size
}

// One user's clients fill the table from one gateway. Other devices' sessions on another gateway are still
// saved.
func TestGreedyUserAtAnotherGateway(t *testing.T) {
	testsize.SkipIfShort(t)
	for name, leaves := range map[string]bool{"connected": false, "away": true} {
		t.Run(name, func(t *testing.T) {
			inGateways(t, 3, 64<<10, func(t *testing.T, s *site) {
				var valves, greedy []*device
				add := func(all *[]*device, st *store, user string, count int) {
					for range count {
						d := s.device(fmt.Sprint(len(*all), user), Forever)
						d.User = user
						d.connect(st)
						if d.conn.expiry > 0 && user == "valves" {
							d.subscribe("valve/set")
						}
						if leaves || user == "valves" {
							d.leave(End{})
						}
						*all = append(*all, d)
					}
					time.Sleep(time.Minute)
				}
				add(&valves, s.stores[1], "valves", 25)
				add(&greedy, s.stores[0], "greedy", 600)
				add(&valves, s.stores[1], "valves", 25)
				ended := slices.ContainsFunc(greedy, func(d *device) bool { return d.conn.hasEnded() })
				if s.stores[0].Problem() == "" || !ended {
					t.Errorf("the problem is %q, and a connection was closed: %v; want both", s.stores[0].Problem(), ended)
				}
				add(&greedy, s.stores[0], "greedy", 100)
				s.stores[1].crash()
				for _, d := range valves {
					wantSession(t, d.connect(s.stores[2]))
				}
			})
		})
	}
}
