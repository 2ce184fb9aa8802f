package drain

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/pace"
)

// TestLimiterOutageWithoutQuorum: committed records are sent after a limiter outage, even if later ones are never committed.
func TestLimiterOutageWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &fakeLog{fresh: true}
		log.grow(t, 1)
		window, err := pace.ParseWindow("02:00-05:00")
		if err != nil {
			t.Fatal(err)
		}
		c := liveFirst
		c.Limiter = pace.New(pace.Config{Schedule: []pace.Window{window}, Now: func() time.Time { return time.Now().UTC().AddDate(30, 0, 0) },
			Uplink: func() (time.Time, bool) { return time.Now(), true }})
		defer c.Limiter.Close()
		b := startDrainWith(t, log, nil, Tenure{}, c)
		wantBases(t, "while the limiter is closed", b.sink.take())
		log.grow(t, 1)
		log.mu.Lock()
		log.hw = 10 // the second batch is not committed
		log.mu.Unlock()
		time.Sleep(2*time.Hour + time.Minute)
		wantBases(t, "when the limiter is open", b.sink.take(), 0)
	})
}
