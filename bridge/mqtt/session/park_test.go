package session

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"
)

// A gateway cannot reach the table but is allowed to park. New sessions and ended sessions both survive a
// power failure, and later reach the other gateways.
func TestParkedSessions(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.mayPark.Store(true)
		st := s.stores[0]
		ended := s.device("ended", Forever)
		ended.connect(st)
		ended.subscribe("a")
		ended.leave(End{})
		time.Sleep(time.Second)
		st.cut()

		d := s.device("valve", Forever)
		d.connect(st)
		d.subscribe("valve/set")
		ended.CleanStart, ended.Expiry = true, 0
		ended.connect(st)
		ended.leave(End{})
		time.Sleep(time.Minute)
		if p := st.Problem(); p != "" {
			t.Errorf("got problem %q, want none", p)
		}
		st.crash()
		s.Start(st.gateway)
		s.Cut(st.gateway)
		st.start()
		found := d.connect(st)
		if wantSession(t, found); found.Unsaved {
			t.Error("a parked session is reported as unsaved")
		}
		d.leave(End{})

		st.heal()
		time.Sleep(time.Minute)
		if used, _ := st.c.Parked.Usage(); used > 0 {
			t.Error("sessions are still parked")
		}
		wantSession(t, d.connect(s.stores[1]))
		ended.CleanStart, ended.Expiry = false, Forever
		if found := ended.connect(s.stores[1]); found != nil {
			t.Errorf("an ended session has reappeared: %+v", found)
		}
	})
}

// The table's leader is partitioned. It appends a session to its own replica, parks it, and restarts. The
// replica is truncated when the partition heals, so only the parked entry can preserve the session.
func TestParkedSessionSurvivesTruncation(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.mayPark.Store(true)
		s.device("first", Forever).connect(s.stores[0]) // creates the table
		time.Sleep(time.Second)
		i := slices.IndexFunc(s.stores, func(st *store) bool { return st.gateway.Table.Leads() })
		st, other := s.stores[i], s.stores[(i+1)%len(s.stores)]
		d := s.device("valve", Forever)
		d.connect(st)
		st.cut()
		d.subscribe("valve/set")
		st.crash()
		s.device("second", Forever).connect(other)
		s.Start(st.gateway)
		s.Cut(st.gateway)
		st.start()
		time.Sleep(10 * time.Second)
		st.heal()
		time.Sleep(time.Minute)
		wantSession(t, d.connect(other))
	})
}

// A gateway can neither reach the table nor park. Save fails, and Problem names the client within seconds.
func TestUnsavedSessionIsNamed(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		st := s.stores[0]
		d := s.device("valve", Forever)
		d.connect(st)
		s.Cut(st.gateway)
		d.state.Subscriptions = append(d.state.Subscriptions, subscription("valve/set"))
		ctx, cancel := context.WithTimeout(t.Context(), 2*minFailureDuration)
		defer cancel()
		if err := st.Save(ctx, d.Key, d.session); err == nil || !strings.Contains(st.Problem(), "valve") {
			t.Errorf("got error %v and problem %q, want an error and the client ID", err, st.Problem())
		}
		d.leave(End{})
		if found := d.connect(st); found == nil || !found.Unsaved {
			t.Errorf("got %+v, want a session with IsUnsaved", found)
		}
	})
}
