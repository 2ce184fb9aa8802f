package session

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
)

// While a gateway is disconnected from the site, its client connects to another gateway and then disconnects.
// Whether or not the old connection is still open on the first gateway, its session never replaces the newer
// one and its will is not published.
func TestPreviousGatewayKeepsNewerSession(t *testing.T) {
	for _, tc := range []struct{ hasWill, hasEnded, saves bool }{{true, true, false}, {true, false, false}, {false, false, false}, {false, false, true}} {
		inSite(t, func(t *testing.T, s *site) {
			previous, old, next := s.stores[0], s.device("valve", 3600), s.device("valve", 3600) // one client with two connections
			if tc.hasWill {
				old.withWill("gone", 0)
			}
			old.connect(previous)
			old.subscribe("valve/set")
			time.Sleep(time.Second)
			previous.cut()
			if tc.hasEnded {
				old.setReceived(1)
				old.leave(End{}) // cannot be written yet
			}
			if found := next.connect(s.stores[1]); !found.Interrupted {
				t.Errorf("%+v: got %+v, want Interrupted", tc, found)
			}
			next.setReceived(7)
			if !tc.saves {
				next.leave(End{})
			}
			time.Sleep(time.Second)
			previous.heal()
			if tc.saves {
				errOld, errNext := previous.Save(t.Context(), old.Key, old.session), s.stores[1].Save(t.Context(), next.Key, next.session)
				if !errors.Is(errOld, errNotConnected) || errNext != nil {
					t.Errorf("Save returned %v and %v, want errElsewhere on the previous gateway only", errOld, errNext)
				}
			}
			time.Sleep(time.Minute)
			s.stores[1].crash()
			wantSession(t, next.connect(s.stores[2]), 7)
			s.wantWills()
			if !old.conn.hasEnded() {
				t.Errorf("%+v: the old connection was not closed", tc)
			}
			time.Sleep(time.Second)
			wantSession(t, next.connect(previous), 7)
		})
	}
}

// Two clients stay connected to a gateway that the others have declared dead. When the gateway rejoins, the
// client whose will was published must reconnect. The client without a will stays connected.
func TestClientsOfReturningGateway(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d, quiet := s.device("valve", 3600).withWill("gone", 0), s.device("quiet", 3600)
		d.connect(s.stores[0])
		quiet.connect(s.stores[0])
		quiet.subscribe("valve/set")
		time.Sleep(time.Second)
		s.stores[0].cut()
		time.Sleep(2 * ReconnectGrace)
		s.wantWills("gone")
		s.stores[0].heal()
		time.Sleep(time.Minute)
		if !d.conn.hasEnded() || quiet.conn.hasEnded() {
			t.Errorf("closed connections: with a will %v, without %v, want true and false", d.conn.hasEnded(), quiet.conn.hasEnded())
		}
		quiet.setReceived(7)
		wantSession(t, quiet.connect(s.stores[1]), 7)
		s.wantWills("gone")
	})
}

// Sessions expire by the site clock, which survives a restart of all gateways.
func TestSessionExpiresBySiteClock(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("d", 1800)
		d.connect(s.stores[0])
		d.leave(End{})
		for range 2 {
			time.Sleep(12 * time.Minute)
			for _, st := range s.stores {
				st.stopGateway()
			}
			for _, st := range s.stores {
				st.start()
			}
			s.Decide()
		}
		time.Sleep(5 * time.Minute)
		if d.connect(s.stores[1]) == nil {
			t.Fatal("the session has expired too early")
		}
		time.Sleep(time.Second)
		d.leave(End{})
		time.Sleep(32 * time.Minute)
		if _, ok := s.stores[2].c.Table.Get("d"); ok {
			t.Error("the session has not expired")
		}
	})
}

// When the table is full, new clients can still connect, but their sessions end with the connection. Sessions
// already in the table are kept.
func TestFullTable(t *testing.T) {
	inGateway(t, 8<<10, func(t *testing.T, s *site) {
		st := s.stores[0]
		first := s.device("first", 60)
		first.connect(st)
		first.subscribe("valve/set")
		for i := 0; ; i++ {
			d := s.device(fmt.Sprint("device-", i), 60)
			d.connect(st)
			if d.conn.expiry == 0 {
				d.leave(End{})
				break
			}
			if i == 1000 {
				t.Fatal("the table has space for 1,000 sessions, want fewer")
			}
		}
		if st.Problem() == "" {
			t.Error("no problem is reported")
		}
		first.setReceived(1)
		first.leave(End{})
		time.Sleep(time.Second)
		wantSession(t, first.connect(st), 1)
		time.Sleep(time.Hour)
		if p := st.Problem(); p != "" {
			t.Errorf("after an hour, the problem is still %q", p)
		}
		st.stopGateway() // the other clients stay in the table for ReconnectGrace
		st.start()
		wantSession(t, first.connect(st), 1)
		first.setReceived(2)
		if err := st.Save(t.Context(), first.Key, first.session); err != nil {
			t.Error(err)
		}
	})
}

// Many devices connect simultaneously, as after a power failure. Their new sessions are written together.
func TestNewSessionsShareCommits(t *testing.T) {
	inGateway(t, 0, func(t *testing.T, s *site) {
		st := s.stores[0]
		s.SlowDown(5 * time.Millisecond) // a flush that takes no time might leave nobody to share it with
		before := st.gateway.Store.Stats().Commits
		count := 3000
		if testing.Short() {
			count = 300
		}
		var devices sync.WaitGroup
		for i := range count {
			devices.Go(func() { s.device(fmt.Sprint("device-", i), 3600).connect(st) })
		}
		devices.Wait()
		if commits := st.gateway.Store.Stats().Commits - before; commits > 100 {
			t.Errorf("%d commits for %d sessions, want at most 100", commits, count)
		}
	})
}

// The table is large enough for the devices of a large site.
func TestTableBytes(t *testing.T) {
	positions := map[metadata.PartitionID]int64{}
	for p := range int32(12) {
		positions[metadata.PartitionID{Stream: "mqtt", Partition: p}] = 1e9
	}
	subscriber := &State{Positions: positions}
	for i := range 4 {
		subscriber.Subscriptions = append(subscriber.Subscriptions, subscription(fmt.Sprintf("plant/hall-%d/machine-1234/set", i)))
	}
	for _, kind := range []struct {
		name    string
		clients int
		state   *State
	}{{"only publish", 10_000, &State{}}, {"subscribe", 3000, subscriber}} {
		w := &Will{}
		w.Message.Topic, w.Message.Payload = []byte("plant/hall-1/machine-1234/status"), []byte("offline")
		e := entry{version: version{1 << 40, 9}, Process: 1 << 31, Connected: true, Expiry: Forever, Owner: Owner{User: "machines"},
			EndedAt: 1 << 40, Will: encodeWill(w), State: encodeState(kind.state)}
		const key, overhead = len("plant-machine-12345678"), 64
		if n := kind.clients * (key + overhead + len(e.encode())); n > TableBytes {
			t.Errorf("%d clients that %s need %d bytes, %d each, want at most %d", kind.clients, kind.name, n, n/kind.clients, TableBytes)
		} else {
			t.Logf("%d clients that %s need %d bytes, %d each", kind.clients, kind.name, n, n/kind.clients)
		}
	}
}

// Clients start sessions on a gateway that is disconnected from the site. When it rejoins, the other gateways
// receive their sessions.
func TestSessionsAreWrittenAfterReconnect(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		st := s.stores[0]
		st.cut()
		first, second := s.device("first", 3600), s.device("second", 3600)
		first.CleanStart, second.CleanStart = true, true
		first.connect(st)
		time.Sleep(time.Minute)
		began := time.Now()
		second.connect(st)
		if took := time.Since(began); took > 0 {
			t.Errorf("the second client waited for %s, want 0", took)
		}
		time.Sleep(time.Minute)
		if st.Problem() == "" {
			t.Error("no problem is reported")
		}
		st.heal()
		time.Sleep(time.Minute)
		if p := st.Problem(); p != "" {
			t.Errorf("the problem is still %q", p)
		}
		first.CleanStart, second.CleanStart = false, false
		if first.connect(s.stores[1]) == nil || second.connect(s.stores[2]) == nil {
			t.Error("a session was lost")
		}
	})
}

// watchTakeover opens a new session, and returns a channel that gets the argument of its TakenOver.
func (st *store) watchTakeover(t *testing.T, key string) <-chan bool {
	ends := make(chan bool, 1)
	c := &Client{Key: key, CleanStart: true, Expiry: 3600, State: func() *State { return &State{} }, Idle: func() bool { return true }}
	c.TakenOver = func(isDisplaced bool) { ends <- isDisplaced }
	if _, err := st.Open(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	return ends
}

// A device has left a gateway that saves its session only much later, with a version that seems newer. That is no sign of a second device.
func TestLateSessionDisplacesNobody(t *testing.T) {
	for _, hasNoticed := range []bool{false, true} {
		inSite(t, func(t *testing.T, s *site) {
			previous := s.stores[0]
			previous.cut()
			previous.mu.Lock()
			previous.clock.observe(previous.clock.now() + ms(time.Hour))
			previous.mu.Unlock()
			previous.watchTakeover(t, "valve")
			if hasNoticed {
				previous.Close("valve", End{State: &State{}, Expiry: 3600})
			}
			ends := s.stores[1].watchTakeover(t, "valve")
			previous.heal()
			if <-ends {
				t.Errorf("the previous gateway has noticed the end: %t: the device counts as displaced by another one", hasNoticed)
			}
		})
	}
}

func TestSecondDeviceDisplacesTheFirst(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		ends := s.stores[0].watchTakeover(t, "valve")
		synctest.Sleep(time.Second)
		s.stores[1].watchTakeover(t, "valve")
		if !<-ends {
			t.Error("the first device does not count as displaced")
		}
	})
}
