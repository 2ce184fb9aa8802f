package rig

import "testing"

func TestComparisonListsOnlyWorseResults(t *testing.T) {
	var c Comparison
	check := func(want string) {
		t.Helper()
		if got, want := c.String(), "Slower than its peer: "+want+"."; got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	check("not known, no peer was measured")

	c.Speed("faster", 200, "peer", 100)
	c.Speed("equal when rounded", 999, "peer", 1000)
	c.Speed("peer was killed", 100, "peer", 0)
	c.Cost("cheaper", "CPU", 1, "peer", 2)
	c.Cost("both free", "CPU", 0, "peer", 0)
	check("nothing")

	c.Speed("1 × 1", 15, "Mosquitto", 100)
	c.Speed("far behind", 2, "loop", 1000)
	c.Cost("at rest", "CPU", 23, "NATS", 10)
	check("1 × 1 (0.15 × Mosquitto), far behind (0.002 × loop), at rest (CPU 2.30 × NATS)")
}
