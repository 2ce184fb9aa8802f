package session

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A will is published after its delay if the client drops the connection. It is not published if the client
// disconnects cleanly, or reconnects to any gateway before the delay elapses.
func TestWill(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		a := s.device("a", 3600).withWill("a", 0)
		a.connect(s.stores[0])
		a.leave(End{Will: true})
		synctest.Sleep(100 * time.Millisecond)
		s.wantWills("a")

		b := s.device("b", 3600).withWill("b", 60)
		b.connect(s.stores[0])
		b.leave(End{Will: true})
		time.Sleep(50 * time.Second)
		b.connect(s.stores[1])
		time.Sleep(time.Minute)
		b.leave(End{})
		time.Sleep(2 * time.Minute)
		s.wantWills("a")

		b.connect(s.stores[2])
		b.leave(End{Will: true})
		time.Sleep(55 * time.Second)
		s.wantWills("a")
		time.Sleep(10 * time.Second)
		s.wantWills("a", "b")

		c := s.device("c", 30).withWill("c", 60) // the session expires before the delay elapses
		c.connect(s.stores[0])
		c.leave(End{Will: true})
		time.Sleep(35 * time.Second)
		s.wantWills("a", "b", "c")
		if c.connect(s.stores[1]) != nil {
			t.Error("the session of c has not expired")
		}
	})
}

// A client connects with a clean start while it is still connected to another gateway. The will of its old
// session is published immediately.
func TestWillOfPreviousSession(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("d", 3600).withWill("d", 600)
		d.connect(s.stores[0])
		time.Sleep(time.Second)
		d.CleanStart = true
		if d.connect(s.stores[1]) != nil {
			t.Error("got a session after a clean start")
		}
		s.wantWills("d")
		d.leave(End{Will: true})
		time.Sleep(time.Minute)
		d.connect(s.stores[2]) // it reconnects before the delay elapses
		time.Sleep(time.Hour)
		s.wantWills("d")
	})
}

// A gateway dies or stops. Another gateway publishes the wills of its clients that do not reconnect.
func TestWillOfDeadGateway(t *testing.T) {
	for name, end := range map[string]func(*store, ...*device){
		"dies": func(st *store, _ ...*device) { st.crash() },
		"stops": func(st *store, all ...*device) {
			for _, d := range all {
				d.leave(End{Will: true, Stopped: true})
			}
			st.stopGateway()
		},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(t *testing.T, s *site) {
				gone, back, clean := s.device("gone", 0).withWill("gone", 0), s.device("back", 60).withWill("back", 0), s.device("clean", 0)
				for _, d := range []*device{gone, back, clean} {
					d.connect(s.stores[0])
				}
				time.Sleep(time.Second)
				end(s.stores[0], gone, back, clean)
				time.Sleep(ReconnectGrace / 2)
				if back.connect(s.stores[1]) == nil {
					t.Error("the session was lost")
				}
				s.wantWills()
				time.Sleep(2 * ReconnectGrace)
				s.wantWills("gone")
				s.stores[0].start()
				time.Sleep(10 * time.Minute)
				s.wantWills("gone")
			})
		})
	}
}

// A standalone gateway restarts after a crash. It still has its clients' sessions, and publishes the wills of
// those that do not reconnect.
func TestStandaloneGateway(t *testing.T) {
	inGateway(t, 0, func(t *testing.T, s *site) {
		st := s.stores[0]
		gone, back := s.device("gone", 60).withWill("gone", 0), s.device("back", 60).withWill("back", 0)
		gone.connect(st)
		back.connect(st)
		back.subscribe("valve/set")
		st.crash()
		st.start()
		wantSession(t, back.connect(st))
		time.Sleep(2 * ReconnectGrace)
		s.wantWills("gone")
		time.Sleep(time.Minute)
		if gone.connect(st) != nil {
			t.Error("the session has not expired")
		}
	})
}

var errStore = errors.New("the disk is full")

// A will that cannot be stored at first is published later, even if the table has no space for it. It is discarded if
// the client has reconnected, since it would follow the client's new messages.
func TestWillIsRetried(t *testing.T) {
	for name, tc := range map[string]struct {
		gateways      int
		full, returns bool
		delay         time.Duration
		want          []string
	}{
		"in a site":      {gateways: 3, want: []string{"first"}},
		"without space":  {gateways: 1, full: true, want: []string{"first"}},
		"client is back": {gateways: 1, returns: true},
		"late failure":   {gateways: 1, returns: true, delay: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inGateways(t, tc.gateways, 16<<10, func(t *testing.T, s *site) {
				if tc.full {
					s.stores[0].fill(t)
				}
				d := s.device("d", 0).withWill("first", 0)
				s.delay = tc.delay
				d.connect(s.stores[0])
				s.setError(errStore)
				d.leave(End{Will: true})
				if tc.returns {
					time.Sleep(time.Second)
					d.withWill("second", 0).connect(s.stores[0])
				} else {
					time.Sleep(time.Minute)
				}
				s.wantWills()
				s.setError(nil)
				time.Sleep(time.Minute)
				s.wantWills(tc.want...)
			})
		})
	}
}
