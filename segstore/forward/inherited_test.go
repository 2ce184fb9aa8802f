package forward

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/replica"
)

func (g *testGateway) setElsewhere(x Inherited) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.elsewhere = x
}

// Another gateway comes back with records that it parked before going down. Locally parked records wait for
// them, unless they also predate a restart and are older. They do not wait for a gateway that makes no
// progress.
func TestOlderParkedRecordsGoFirst(t *testing.T) {
	for name, test := range map[string]struct {
		restarts bool
		otherAt  int64
		waits    bool
	}{
		"parked by this process, whatever the clocks show": {otherAt: math.MaxInt64, waits: true},
		"both were down, the other one first":              {restarts: true, otherAt: math.MinInt64, waits: true},
		"both were down, this one first":                   {restarts: true, otherAt: math.MaxInt64},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				g, c := newGateway(t, 1, "s"), &responses{}
				g.setLeaderError(replica.ErrNoLeader)
				g.publish(p0, 1, 10, c)
				g.await("responses", c.reached(10))
				want := int64(0)
				if test.restarts {
					g.close()
					g.open()
					want = 10
				}
				if got := g.f.Inherited().Records; got != want {
					t.Errorf("%d inherited records, want %d", got, want)
				}
				synctest.Wait() // until the last attempt has failed
				g.setElsewhere(Inherited{Records: 100, LastAt: test.otherAt})
				g.setLeaderError(nil)
				for left := int64(99); left > 90; left-- {
					time.Sleep(inheritedTimeout / 2)
					g.setElsewhere(Inherited{Records: left, LastAt: test.otherAt})
				}
				if waits := len(g.f.Status().Partitions) > 0; waits != test.waits {
					t.Errorf("records wait while the other gateway makes progress: %v, want %v", waits, test.waits)
				}
				time.Sleep(inheritedTimeout)
				g.wantRecords(p0, 10)
				g.awaitHandedOver()
				if got := g.f.Inherited(); got != (Inherited{}) {
					t.Errorf("inherited after the handover: %+v, want none", got)
				}
			})
		})
	}
}
