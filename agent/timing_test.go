package agent

import (
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// Tests of whole agents run in real time, so their timeouts must be long enough for a busy host.
var (
	limits = []*time.Duration{&normalStop.part, &normalStop.commit, &normalStop.site, &normalStop.store,
		&powerFailStop.part, &powerFailStop.commit, &powerFailStop.site, &powerFailStop.store}
	releasedLimits = map[*time.Duration]time.Duration{}
)

func init() {
	for _, d := range limits {
		releasedLimits[d], *d = *d, await.Limit
	}
}

// useReleasedLimits sets the given limits to their production values for the duration of the test.
func useReleasedLimits(t testing.TB, limits ...*time.Duration) {
	for _, d := range limits {
		*d = releasedLimits[d]
		t.Cleanup(func() { *d = await.Limit })
	}
}
