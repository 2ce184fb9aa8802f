package quorum

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/metadata"
)

// newSiteID returns a random, unique site ID.
func newSiteID() string {
	var b [8]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// founders returns the gateways that should form a site now, sorted by name. All of them are present, and
// there are at least as many as the highest bootstrap_expect among them. It returns nil if there are too few
// gateways or if any gateway already belongs to a site.
func founders(members []gossip.Member) []Server {
	var list []gossip.Member
	for _, m := range members {
		if m.Meta.SiteID != "" {
			return nil
		}
		if present(m) && m.Meta.BootstrapExpect > 0 && m.Meta.Address != "" {
			list = append(list, m)
		}
	}
	slices.SortFunc(list, func(a, b gossip.Member) int {
		return cmp.Or(cmp.Compare(a.Meta.BootstrapExpect, b.Meta.BootstrapExpect), strings.Compare(a.Name, b.Name))
	})
	for i := range list {
		if n := list[i].Meta.BootstrapExpect; n <= i+1 {
			return foundingServers(list[:i+1])
		}
	}
	return nil
}

func foundingServers(members []gossip.Member) (list []Server) {
	slices.SortFunc(members, func(a, b gossip.Member) int { return strings.Compare(a.Name, b.Name) })
	for i, m := range members {
		list = append(list, Server{Name: m.Name, Address: m.Meta.Address, Voter: i < votersFor(len(members))})
	}
	return list
}

// form forms a site if enough gateways are present. The gateway whose name sorts first invites the others.
// Once they have all promised to join, it bootstraps raft, which then contacts them.
func (k *Keeper) form(ctx context.Context, members []gossip.Member) {
	q := k.Quorum
	servers := founders(members)
	if len(servers) == 0 || servers[0].Name != q.c.Name || len(servers) > metadata.MaxMembers {
		k.setFormingReason(offlineSiteReason(members))
		return
	}
	p := promise{Inviter: q.c.Name}
	for _, s := range servers {
		p.Members = append(p.Members, s.Name)
	}
	for _, s := range servers {
		if err := k.invite(ctx, s.Name, p); err != nil {
			k.setFormingReason(fmt.Sprintf("%s cannot join: %v", s.Name, err))
			return
		}
		p.Agreed = append(p.Agreed, s.Name)
	}
	k.setFormingReason("")
	k.Logger.Info("forming a site", "gateways", p.Members)
	if err := q.await(ctx, func() raft.Future { return q.raft.BootstrapCluster(toRaftConfiguration(servers)) }); err != nil {
		k.Logger.Error("failed to form a site", "error", err)
	}
}

// offlineSiteReason explains why no site is being formed if the only gateways that belong to one are offline, and
// returns "" otherwise. Gossip remembers an offline gateway until this process exits, and only an operator
// knows whether it will come back.
func offlineSiteReason(members []gossip.Member) string {
	var names []string
	for _, m := range members {
		if m.Meta.SiteID == "" {
			continue
		}
		if present(m) {
			return ""
		}
		names = append(names, m.Name)
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return fmt.Sprintf("a site already exists, but its gateways are offline: start %s. If they are permanently gone or have been renamed, restart this gateway",
		strings.Join(names, ", "))
}

// setFormingReason records why a site cannot be formed, and logs the reason when it changes.
func (k *Keeper) setFormingReason(reason string) {
	if last := k.Quorum.forming.Swap(&reason); reason != "" && stringOrEmpty(last) != reason {
		k.Logger.Info("cannot form a site yet", "reason", reason)
	}
}

func (k *Keeper) invite(ctx context.Context, name string, p promise) error {
	if name == k.Quorum.c.Name {
		return k.Quorum.accept(&p)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := k.Quorum.client.call(ctx, name, request{Kind: kindInvite, Invite: &p})
	if err == nil && resp.Status != statusOK {
		err = errors.New(resp.Detail)
	}
	return err
}

// votersFor returns the number of voters for a site of n gateways. The number is odd, because one more voter
// would enlarge the majority without tolerating more failures. Of two gateways, only the primary votes.
func votersFor(n int) int {
	n = min(n, metadata.MaxVoters)
	if n > 0 && n%2 == 0 {
		n--
	}
	return n
}
