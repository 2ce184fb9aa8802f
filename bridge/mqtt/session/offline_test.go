package session

import (
	"testing"
	"time"
)

// Every gateway lists the offline clients that have a session, including those of a gateway that has died.
func TestOfflineClients(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		for id, at := range map[string]*store{"connected": s.stores[1], "away": s.stores[0], "cut": s.stores[2]} {
			d := s.device(id, 3600)
			d.connect(at)
			if id == "away" {
				time.Sleep(time.Second)
				d.leave(End{})
			}
		}
		clean := s.device("clean", 0)
		clean.connect(s.stores[0])
		clean.leave(End{})
		time.Sleep(time.Minute)
		s.stores[2].crash()
		for _, wait := range []time.Duration{2 * time.Second, time.Minute} {
			time.Sleep(wait)
			for i, st := range s.stores[:2] {
				got := map[string]time.Duration{}
				for a := range st.OfflineClients() {
					got[a.Client] = a.OfflineFor
				}
				if len(got) != 2 {
					t.Fatalf("gateway %d after %s: got = %+v, want length 2", i+1, wait, got)
				}
				if got["away"] < time.Minute {
					t.Errorf("gateway %d after %s: got[\"away\"] = %v, want at least %v", i+1, wait, got["away"], time.Minute)
				}
				if got["cut"] < wait/2 {
					t.Errorf("gateway %d after %s: got[\"cut\"] = %v, want at least %v", i+1, wait, got["cut"], wait/2)
				}
				if got["cut"] > got["away"] {
					t.Errorf("gateway %d after %s: got[\"cut\"] = %v, want at most %v", i+1, wait, got["cut"], got["away"])
				}
			}
		}
	})
}
