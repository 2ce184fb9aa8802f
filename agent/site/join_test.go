package site

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"cistern/gossip"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
)

func TestJoinStateReason(t *testing.T) {
	full := make([]string, metadata.MaxMembers)
	late := fmt.Errorf("%w: %w", quorum.ErrUnknownOutcome, context.DeadlineExceeded)
	taken := metadata.Rejection(metadata.ErrNotAllowed, `"g9" is registered with store 17; rename one of them`)
	for name, test := range map[string]struct {
		state *joinState
		want  string
	}{
		"registered":            {nil, ""},
		"no site yet":           {&joinState{reachable: 1, expect: 3}, ""},
		"no majority":           {&joinState{site: "x"}, ""},
		"registration sent":     {&joinState{site: "x", leader: "g1", seesLeader: true}, "g1, which leads the quorum, has not responded yet"},
		"port closed":           {&joinState{members: []string{"g1", "g2"}, siteAddress: "10.0.0.9:7471"}, "it sees g1, g2, but has not joined their site yet. If this lasts: they need TCP to this gateway at 10.0.0.9:7471"},
		"no majority elsewhere": {&joinState{members: []string{"g1"}, noMajority: true}, "the site of g1 has no majority, so no gateway can join it"},
		"began another site":    {&joinState{members: []string{"g1"}, forming: "it has promised"}, "it has promised"},
		"site is full":          {&joinState{members: full}, "cistern site remove NAME"},
		"gossip blocked":        {&joinState{site: "x", leader: "g1", gossip: "0.0.0.0:7470"}, "allow UDP and TCP to 0.0.0.0:7470"},
		"leader lacks majority": {&joinState{site: "x", leader: "g1", seesLeader: true, registerErr: late}, "check that most gateways are reachable"},
		"mDNS finds nobody":     {&joinState{reachable: 1, expect: 3, search: gossip.DiscoveryStatus{Enabled: true}, advertised: "10.0.0.9:7610"}, "multicast is blocked. Instead of mDNS, set `join = [\"10.0.0.9:7610\"]`"},
		"mDNS fails":            {&joinState{reachable: 2, expect: 3, search: gossip.DiscoveryStatus{Enabled: true, Err: late}}, "2 of 3 gateways reachable, and mDNS can't search. Instead of mDNS, set `join = ["},
		"found, port closed":    {&joinState{reachable: 1, expect: 3, search: gossip.DiscoveryStatus{Enabled: true, Absent: []string{"10.0.0.8:7610"}}}, "mDNS has found 10.0.0.8:7610"},
		"invited, port closed":  {&joinState{reachable: 1, remembered: []string{"10.0.0.8:7610"}}, "it was invited to a site, and can't reach 10.0.0.8:7610"},
		"no site to join":       {&joinState{reachable: 1, search: gossip.DiscoveryStatus{Enabled: true}}, "it only joins a site, and has found none"},
		"two wait for a site":   {&joinState{reachable: 2, remembered: []string{"10.0.0.8:7610"}}, "it only joins a site, and has found none"},
		"name taken":            {&joinState{site: "x", leader: "g1", seesLeader: true, registerErr: taken.Err()}, "rename one of them"},
	} {
		if got := test.state.reason(); !strings.Contains(got, test.want) || (got != "" && test.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
