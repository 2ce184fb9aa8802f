package session

import (
	"context"
	"strings"
	"testing"
	"time"
)

// A gateway can't reach the table. Save fails, and Problem names the client within seconds.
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
		d.leave(End{HeardAt: time.Now()})
		if found := d.connect(st); found == nil || !found.Unsaved {
			t.Errorf("got %+v, want a session with IsUnsaved", found)
		}
	})
}
