package agent

import (
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// Tests of whole agents run in real time. So their time limits are long enough for a busy
// computer.
var (
	limits = []*time.Duration{&proposeTimeout, &normalStop.part, &normalStop.commit, &normalStop.site, &normalStop.store,
		&powerFailStop.part, &powerFailStop.commit, &powerFailStop.site, &powerFailStop.store}
	releasedLimits = map[*time.Duration]time.Duration{}
)

func init() {
	for _, d := range limits {
		releasedLimits[d], *d = *d, await.Limit
	}
}

// useReleasedLimits sets limits to the values of the released program until the test ends.
func useReleasedLimits(t *testing.T, limits ...*time.Duration) {
	for _, d := range limits {
		*d = releasedLimits[d]
		t.Cleanup(func() { *d = await.Limit })
	}
}
