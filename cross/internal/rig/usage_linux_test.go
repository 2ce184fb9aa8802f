package rig

import (
	"testing"

	"cistern/gossip/base/await"
)

func TestUsageOfBusyProcess(t *testing.T) {
	p, err := Start(nil, "sh", "-c", "while :; do :; done")
	if err != nil {
		t.Fatal(err)
	}
	defer p.Kill()
	await.True(t, func() bool {
		u, err := p.Usage()
		if err != nil {
			t.Fatal(err)
		}
		return u.CPU > 0 && u.Anonymous > 0 && u.RSS > u.Anonymous && u.PeakRSS >= u.RSS
	}, "a busy process to have used CPU time")
}
