package replica

import (
	"testing"
	"testing/synctest"
	"time"
)

// A replica that is copied later knows how old its records are, so they expire there at the same time.
func TestFollowerLearnsTheAgeOfRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const age = 2 * time.Minute
		site, sent := newFilledSite(t, 3, 1, 2, 5)
		g := site.follower()
		g.fail()
		time.Sleep(age)
		g.startEmpty()
		site.awaitInSync(g)
		lags := g.store.Log(testPartition).Lags(g.readAll())
		if len(lags) != len(sent) || (lags[0].Duration()-age).Abs() > 20*time.Second {
			t.Errorf("got the lags %v, want %d of about %s", lags, len(sent), age)
		}
	})
}
