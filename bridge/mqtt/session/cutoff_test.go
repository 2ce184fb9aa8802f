package session

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
)

// A gateway is cut off, and its device's connection times out there. What becomes of the will depends on the device.
func TestWillAtCutOffGateway(t *testing.T) {
	for name, test := range map[string]struct {
		cut      time.Duration
		hasMoved bool
		want     []string
	}{
		"it moves in a short cut": {5 * time.Second, true, nil},
		"it moves in a long cut":  {time.Hour, true, nil},
		"it dies in a short cut":  {5 * time.Second, false, []string{"offline"}},
		"it dies in a long cut":   {time.Hour, false, []string{"offline"}},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(t *testing.T, s *site) {
				st := s.stores[0]
				d := s.device("press", 86400).withWill("offline", 0)
				d.connect(st)
				old := d.conn
				st.cut()
				if test.hasMoved {
					d.connect(s.stores[1])
				}
				old.end(End{Will: true})
				time.Sleep(test.cut)
				st.heal()
				time.Sleep(time.Minute)
				s.wantWills(test.want...)
				if test.hasMoved && d.conn.hasEnded() {
					t.Error("the device was disconnected from its new gateway")
				}
			})
		})
	}
}

// A gateway is cut off for so long that the site publishes its dead device's will. It does not publish the will again.
func TestWillIsPublishedOnceWithoutSession(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		st := s.stores[0]
		d := s.device("press", 0).withWill("offline", 0)
		d.connect(st)
		time.Sleep(time.Second)
		st.cut()
		d.leave(End{Will: true})
		time.Sleep(2 * ReconnectGrace)
		s.wantWills("offline")
		st.heal()
		time.Sleep(time.Minute)
		s.wantWills("offline")
	})
}

// A device tries its gateway once more during a cut, and moves on while that one still waits to store its will. The
// session that it has at the other gateway stays its session.
func TestAttemptAtCutOffGatewayDoesNotWin(t *testing.T) {
	for name, cut := range map[string]time.Duration{"the cut ends during the attempt": 0, "the cut ends later": time.Minute} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(t *testing.T, s *site) {
				st := s.stores[0]
				d := s.device("press", 3600).withWill("offline", 0)
				d.connect(st)
				time.Sleep(time.Second)
				st.cut()
				s.delay = time.Hour
				d.leave(End{Will: true, HeardAt: time.Now()})
				attempt := d.Client
				attempt.TakenOver = func(bool) {}
				go func() {
					if found, err := st.Open(t.Context(), &attempt); err == nil {
						st.Close(attempt.Key, End{State: found, Expiry: attempt.Expiry, Will: true})
					}
				}()
				synctest.Sleep(time.Second)
				d.connect(s.stores[1])
				d.subscribe("press/set")
				time.Sleep(cut)
				st.heal()
				time.Sleep(time.Minute)
				if d.conn.hasEnded() {
					t.Fatal("the device was disconnected from its new gateway")
				}
				if found := d.connect(s.stores[2]); found == nil || len(found.Subscriptions) != 1 {
					t.Errorf("got %+v, want the session with its subscription", found)
				}
			})
		})
	}
}

// A gateway reads a CONNECT only after a freeze, when the device has given up and connected elsewhere.
func TestAbandonedConnectChangesNothing(t *testing.T) {
	for name, expiry := range map[string]uint32{"with a session": 3600, "with only a will": 0} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(t *testing.T, s *site) {
				d := s.device("press", expiry).withWill("offline", 0)
				d.connect(s.stores[1])
				attempt := d.Client
				attempt.HasGivenUp = func() bool { return true }
				if _, err := s.stores[0].Open(t.Context(), &attempt); !errors.Is(err, ErrAbandoned) {
					t.Fatalf("got %v, want ErrAbandoned", err)
				}
				time.Sleep(time.Minute)
				s.wantWills()
				if d.conn.hasEnded() {
					t.Error("the device was disconnected from its new gateway")
				}
			})
		})
	}
}

// A gateway that has only lost the link to the others is not declared dead, but can't store its client's will either.
func TestSitePublishesOverdueWill(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("press", 3600).withWill("offline", 5)
		d.connect(s.stores[0])
		st := s.stores[0]
		if st.gateway.Table.Leads() {
			st = s.stores[1]
			d.connect(st)
		}
		d.leave(End{Will: true})
		time.Sleep(time.Second)
		s.CutSilently(st.gateway)
		time.Sleep(time.Minute)
		s.wantWills("offline")
		s.Reconnect(st.gateway)
		time.Sleep(time.Minute)
		s.wantWills("offline")
	})
}

// A device that connects to another gateway is admitted only when its will is stored, so what it says then comes last.
func TestConnectWaitsForWill(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("press", 3600).withWill("offline", 0)
		d.connect(s.stores[0])
		s.delay = 500 * time.Millisecond
		d.leave(End{Will: true})
		began := time.Now()
		synctest.Sleep(100 * time.Millisecond)
		d.connect(s.stores[1])
		if took := time.Since(began); took < s.delay {
			t.Errorf("the device was admitted after %v, but its will takes %v", took, s.delay)
		}
		time.Sleep(time.Minute)
		s.wantWills("offline")
	})
}

// A device drops its connection and is at another gateway a moment later. Whichever of the two is faster, the device stays
// connected, and its will is published at most once.
func TestQuickMoveIsNotDisturbed(t *testing.T) {
	for pause := time.Duration(0); pause < 40*time.Millisecond; pause += time.Millisecond {
		inSite(t, func(t *testing.T, s *site) {
			d := s.device("press", 3600).withWill("offline", 0)
			d.connect(s.stores[0])
			time.Sleep(time.Second)
			s.delay = 20 * time.Millisecond
			d.leave(End{Will: true})
			time.Sleep(pause)
			d.connect(s.stores[1])
			time.Sleep(time.Minute)
			if wills := s.attempts.Load(); wills > 1 || d.conn.hasEnded() {
				t.Errorf("after %v: %d wills, disconnected: %t", pause, wills, d.conn.hasEnded())
			}
		})
	}
}

// A device connects to a gateway that can't tell the site yet, and the will of its previous connection is published. The device
// has to connect again, or its last word would be the will.
func TestDeviceReconnectsAfterLateWill(t *testing.T) {
	t.Run("the site clocks agree", func(t *testing.T) { testDeviceReconnectsAfterLateWill(t, 0) })
	t.Run("the will's gateway lags", func(t *testing.T) { testDeviceReconnectsAfterLateWill(t, time.Hour) })
}

func testDeviceReconnectsAfterLateWill(t *testing.T, lag time.Duration) {
	inSite(t, func(t *testing.T, s *site) {
		s.device("first", 3600).connect(s.stores[0]) // creates the table
		i := slices.IndexFunc(s.stores, func(st *store) bool { return st.gateway.Table.Leads() })
		leader, late := s.stores[i], s.stores[(i+1)%3]
		d := s.device("press", 0).withWill("offline", 0)
		d.CleanStart = true
		late.cut()
		s.device("second", 3600).connect(leader) // ends a Fetch that was already waiting at the leader
		synctest.Wait()
		late.observe(late.observe(0) + ms(lag))
		d.connect(leader)
		old := d.conn
		time.Sleep(time.Second)
		d.connect(late)
		time.Sleep(time.Second)
		old.end(End{Will: true})
		time.Sleep(time.Second)
		s.wantWills("offline")

		late.heal()
		await.True(t, d.conn.hasEnded, "the device to be disconnected")
		if lag > 0 { // it may have to reconnect once more before the clocks agree
			return
		}
		d.connect(late)
		time.Sleep(2 * time.Minute)
		s.wantWills("offline")
		if d.conn.hasEnded() {
			t.Error("the device was disconnected again")
		}
	})
}

// The late gateway's first entry for the device looks harmless, but the connection that the will has overtaken is a later one.
func TestLateWillOutlastsHarmlessEntry(t *testing.T) {
	for name, test := range map[string]struct {
		firstHasWill bool
		flush        time.Duration // of the site's disks when the late gateway returns
	}{
		"the first connection has no will":              {},
		"a slow disk makes its claim seem to wait long": {firstHasWill: true, flush: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(t *testing.T, s *site) {
				s.device("first", 3600).connect(s.stores[0]) // creates the table
				i := slices.IndexFunc(s.stores, func(st *store) bool { return st.gateway.Table.Leads() })
				leader, late := s.stores[i], s.stores[(i+1)%3]
				d, first := s.device("press", 3600).withWill("offline", 0), s.device("press", 3600)
				d.CleanStart, first.CleanStart = true, true // a gateway that is cut off resumes no session
				if test.firstHasWill {
					first.withWill("offline", 0)
				}
				d.connect(leader)
				old := d.conn
				time.Sleep(time.Second)
				late.cut()
				first.connect(late)
				d.connect(late)
				time.Sleep(time.Second)
				old.end(End{Will: true})
				time.Sleep(time.Second)

				s.SlowDown(test.flush)
				late.heal()
				await.True(t, d.conn.hasEnded, "the device to be disconnected")
			})
		})
	}
}

// A will is stuck at a gateway. The device reconnects there, and then moves on before the will is stored.
func TestDeviceReconnectsAfterWillOfEarlierConnection(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("press", 3600).withWill("offline", 0)
		d.connect(s.stores[0])
		s.delay = 30 * time.Second
		d.leave(End{Will: true})
		time.Sleep(time.Second)
		d.connect(s.stores[0])
		d.connect(s.stores[1])
		time.Sleep(20 * time.Second)
		if d.conn.hasEnded() {
			t.Fatal("the device was disconnected before its will was stored")
		}
		await.True(t, d.conn.hasEnded, "the device to be disconnected")
	})
}

// A device gives up on a gateway that is still storing its old will, and announces itself at another one first.
func TestDeviceReconnectsAfterWillOfAbandonedAttempt(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("press", 0).withWill("offline", 0)
		d.CleanStart = true
		d.connect(s.stores[0])
		time.Sleep(time.Second)
		s.delay = 2 * time.Second
		attempt := d.Client
		giveUpAt := time.Now().Add(time.Second)
		attempt.HasGivenUp = func() bool { return time.Now().After(giveUpAt) }
		opened := make(chan error)
		go func() {
			_, err := s.stores[1].Open(t.Context(), &attempt)
			opened <- err
		}()
		synctest.Sleep(time.Second)
		s.mu.Lock()
		s.delay = 0
		s.mu.Unlock()
		d.connect(s.stores[2])
		if err := <-opened; !errors.Is(err, ErrAbandoned) {
			t.Errorf("got %v, want ErrAbandoned", err)
		}
		await.True(t, d.conn.hasEnded, "the device to be disconnected")
	})
}

// A gateway that may have missed changes to a session does not resume it, whether or not it knows that it is cut off.
func TestCutOffGatewayResumesNoSession(t *testing.T) {
	for name, isKnownThere := range map[string]bool{"an outdated session": true, "the site's first session": false} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(t *testing.T, s *site) {
				st := s.stores[0]
				d := s.device("valve", 3600)
				if isKnownThere {
					d.connect(st)
					d.leave(End{HeardAt: time.Now()})
					time.Sleep(time.Second)
				}
				st.cut()
				d.connect(s.stores[1])
				d.subscribe("valve/set")
				d.leave(End{})
				time.Sleep(reconnectTime)

				c := d.Client
				if found, err := st.Open(t.Context(), &c); !errors.Is(err, ErrUnavailable) {
					t.Fatalf("got %+v, %v; want ErrUnavailable", found, err)
				}
				st.heal()
				if found := d.connect(st); found == nil || len(found.Subscriptions) != 1 {
					t.Errorf("right after the cut: got %+v, want the session with its subscription", found)
				}
			})
		})
	}
}

// Nothing can be outdated for a client that asks for no session, so a gateway that is cut off admits it.
func TestCutOffGatewayAdmitsClientsWithoutSession(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.stores[0].cut()
		for _, cleanStart := range []bool{false, true} {
			c := Client{Key: "panel", CleanStart: cleanStart}
			if _, err := s.stores[0].Open(t.Context(), &c); err != nil {
				t.Errorf("Clean Start %t: %v", cleanStart, err)
			}
		}
	})
}
