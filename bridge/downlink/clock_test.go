package downlink

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

// Two gateways have only a learned time. Their disks are slow, so they keep asking each other for a more precise one.
func TestSharedTimeDoesNotRunAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := tabletest.New(t, 1, table.Config{Name: TableName})
		defer site.Close()
		shared := site.Gateways[0].Table
		noTime := func() (time.Time, TimeSource) { return time.Time{}, NoTime }
		first := &Downlink{c: Config{Gateway: "first", Table: shared, Now: noTime}}
		second := &Downlink{c: Config{Gateway: "second", Table: shared, Now: noTime}}
		first.clock.learn(UpstreamTime, time.Now().Add(3*time.Second), 3*time.Second)
		for _, step := range []struct {
			name                        string
			asker, responder            *Downlink
			after, roundTrip, wantAhead time.Duration
		}{
			{"the first response", second, first, 0, 5 * time.Second, 8 * time.Second},
			{"a gateway's own time comes back", first, second, 0, 2 * time.Second, 3 * time.Second},
			{"a slower response", second, first, 0, 6 * time.Second, 8 * time.Second},
			{"a faster response", second, first, 0, 2 * time.Second, 5 * time.Second},
			{"a slower response after hours of drift", second, first, timeRefreshInterval, 4 * time.Second, 7 * time.Second},
		} {
			time.Sleep(step.after)
			q := timeQuery{attempts: 1}
			step.asker.queryTime(t.Context(), &q)
			time.Sleep(step.roundTrip)
			step.responder.respondToTimeQueries(t.Context())
			synctest.Wait()
			step.asker.readTimeResponse(&q)
			now, _ := step.asker.now()
			if ahead := time.Until(now).Round(time.Second); ahead != step.wantAhead {
				t.Errorf("%s: the time is %s ahead, want %s", step.name, ahead, step.wantAhead)
			}
		}
	})
}
