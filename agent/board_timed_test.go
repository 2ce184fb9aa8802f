//go:build e2e && verify

package agent

import (
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/health"
	"cistern/firmware/board"
)

// checkClean checks how long a clean shutdown takes after a power failure. A UPS might not last longer than
// goal.
func checkClean(t *testing.T, what string, p *api.PowerFail, goal time.Duration) {
	t.Helper()
	took := time.Duration(p.CleanSeconds * float64(time.Second))
	t.Logf("figure: clean after a power failure, %s: %s, goal %s", what, took, goal)
	if took > goal {
		t.Errorf("clean after %s, want %s at most", took, goal)
	}
}

func TestTimedPowerFails(t *testing.T) {
	useReleasedLimits(t, limits...)
	g := startBoardGateway(t, "", nil)
	g.failUnderLoad()
	checkClean(t, "under load", health.LastPowerFail(g.config.Gateway.Data), powerFailStop.part+powerFailStop.commit+powerFailStop.store)
}

func TestTimedPowerFailsWithStalledDevice(t *testing.T) {
	useReleasedLimits(t, limits...)
	checkClean(t, "with a stalled device", startBoardGateway(t, "", nil).failWithStalledDevice(), powerFailStop.part+powerFailStop.commit)
}

func TestTimedPowerFailsOnASite(t *testing.T) {
	useReleasedLimits(t, limits...)
	g := startSite(t)
	defer g.g0.removeG1(t)
	checkClean(t, "on a site", g.stopFor(board.PowerFailed), 4*powerFailStop.part+powerFailStop.commit+2*powerFailStop.site+powerFailStop.store)
	g.start(2)
}
