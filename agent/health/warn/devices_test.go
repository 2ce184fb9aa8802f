package warn

import (
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/problem"
)

// A rejection is a warning while it keeps recurring at its own pace, and then a note.
func TestRejectionEnds(t *testing.T) {
	for _, c := range []struct {
		kind       string
		pause, ago time.Duration
		want       api.Code
	}{
		{problem.DevicesRejected, 0, 5 * time.Second, api.DevicesRejected},
		{problem.DevicesRejected, 0, 15 * time.Second, api.RecentFault},
		{problem.MessagesRejected, time.Second, 15 * time.Second, api.RecentFault},
		{problem.MessagesRejected, time.Minute, 90 * time.Second, api.RequestsRejected},
		{problem.SubscriptionsRejected, 0, 5 * time.Minute, api.RequestsRejected},
	} {
		now := time.Now()
		h := Health{Now: func() time.Time { return now }}
		h.with(&api.Document{MQTT: api.MQTT{Problems: []problem.Problem{{Kind: c.kind, Count: 2, LongestPause: c.pause, Last: now.Add(-c.ago)}}}})
		if got := codes(&h); !slices.Equal(got, []api.Code{c.want}) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
