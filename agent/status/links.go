package status

import (
	"fmt"
	"slices"
	"time"
)

// roundTripMax is the longest round trip between gateways with which a site works well, and some margin: see
// docs/site-planning.md.
const roundTripMax = 600 * time.Millisecond

// warnOfLinks sets and clears the warnings about the network between gateways that are alive.
func warnOfLinks(h *Health, s *Site, self string) {
	var broken, small, noUDP, slow []string
	for _, m := range s.Members {
		if !m.isPresent() {
			continue
		}
		if m.UDPBlocked {
			noUDP = append(noUDP, fmt.Sprintf("%s and %s", self, m.Name))
		}
		if m.RoundTripSeconds > roundTripMax.Seconds() {
			slow = append(slow, fmt.Sprintf("the round trip from %s to %s takes %.1f s", self, m.Name, m.RoundTripSeconds))
		}
		for _, to := range s.Members {
			isBroken, losesLarge := slices.Contains(m.Unreached.List(), to.Name), slices.Contains(m.LosesLarge.List(), to.Name)
			link := fmt.Sprintf("from %s to %s (%s)", m.Name, to.Name, to.Address)
			switch {
			case !to.isPresent():
			case isBroken && losesLarge:
				broken = append(broken, link+": large packets vanish")
			case isBroken:
				broken = append(broken, link)
			case losesLarge:
				small = append(small, link)
			}
		}
	}
	h.Update(LinkBroken, len(broken) > 0, "%s", joinNames(broken))
	h.Update(LargePacketsLost, len(small) > 0, "%s", joinNames(small))
	h.Update(UDPBlocked, len(noUDP) > 0, "between %s", joinNames(noUDP))
	h.Update(LinkSlow, len(slow) > 0, "%s", joinNames(slow))
}

func (m *Member) isPresent() bool { return m.State == MemberAlive || m.State == MemberSuspect }
