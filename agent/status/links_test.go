package status

import (
	"maps"
	"testing"
	"time"
)

func TestLinkWarnings(t *testing.T) {
	now := time.Unix(1000, 0)
	h := Health{Now: func() time.Time { return now }}
	s := siteDocument().Site
	a, b, dead := &s.Members[0], &s.Members[1], &s.Members[2]
	a.Address, b.Address = "a:7611", "b:7611"
	check := func(want map[Code]string) {
		t.Helper()
		warnOfLinks(&h, s, "a")
		now = now.Add(linkGrace)
		warnOfLinks(&h, s, "a")
		got := map[Code]string{}
		for _, w := range h.Active() {
			got[w.Code] = w.Detail
		}
		if !maps.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	a.Unreached, dead.Unreached, dead.UDPBlocked, b.RoundTripSeconds = "c", "a", true, 0.5
	check(nil)
	a.Unreached, a.LosesLarge, b.LosesLarge = "b,c", "b", "a"
	check(map[Code]string{LinkBroken: "from a to b (b:7611): large packets vanish", LargePacketsLost: "from b to a (a:7611)"})
	a.Unreached, a.LosesLarge, b.LosesLarge, b.UDPBlocked, b.RoundTripSeconds = "", "", "", true, 1.02
	check(map[Code]string{UDPBlocked: "between a and b", LinkSlow: "the round trip from a to b takes 1.0 s"})
}
