package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const siteHelp = `Site lists the gateways of the site as the running gateway sees them: their
state, the partitions that each leads and replicates, and the quorum.

    $ cistern site
    $ cistern site --json | jq '.members[] | select(.state != "alive") | .name'

"site init" creates a site; "site invite" and "site join" add a gateway to it.

The STATE of a gateway is one of these:

    alive     it is responding
    suspect   it failed to respond, and may be dead
    dead      it has not responded for some time
    left      it was stopped
    unknown   it has not been seen since the queried gateway started

A fenced gateway leads no partition, and acknowledgments do not wait for its
replicas. An evacuated gateway leads no partition at an operator's request. FREE
is its free disk space. --wide adds the zone, version, address and the gateway's
role in the quorum.
`

func newSite() *cobra.Command {
	c := viewCommand(&cobra.Command{
		Use:   "site",
		Short: "list the gateways of a site, and manage them",
		Long:  siteHelp,
		Args:  subcommands,
	}, func(d *api.Document, _ *fleet.View) (any, error) { return chooseSite(d, nil) }, showSite)
	c.AddCommand(newSiteInit(), newSiteInvite(), newSiteJoin(), newSiteKey(), newSiteEvacuate(), newSiteRemove())
	return c
}

func chooseSite(d *api.Document, _ []string) (*api.Site, error) {
	if d.Site == nil {
		return nil, api.ErrNoSite
	}
	return d.Site, nil
}

// siteStatus returns the status of a running gateway that has a site.
func siteStatus(ctx context.Context, client *api.Client) (*api.Document, error) {
	d, err := client.Status(ctx)
	if err == nil && d.Site == nil {
		return nil, api.ErrNoSite
	}
	return d, err
}

func findMember(s *api.Site, name string) (*api.Member, error) {
	if m := s.Member(name); m != nil {
		return m, nil
	}
	members := s.Names(func(*api.Member) bool { return true })
	return nil, withHint(fault.NotFound.Errorf("the site has no gateway %q", name), "it has "+strings.Join(members, ", "))
}

func showSite(b *strings.Builder, p colors, d *api.Document, v *fleet.View, wide bool) {
	s := d.Site
	showSummary(b, p, v, defaultOrWide(wide))
	b.WriteByte('\n')
	writeLine(b, "%s: %s", p.bold(s.Name), quorumLine(s))
	if s.VirtualIP != nil {
		writeLine(b, "virtual IP %s", virtualIPLine(s.VirtualIP))
	}
	t := table{left: []int{1, 5, 7}}
	head := []string{"GATEWAY", "STATE", "FOR", "LEADS", "REPLICAS", "UPLINK", "FREE", ""}
	if wide {
		t = table{left: []int{1, 5, 7, 8, 9, 10}, wide: true}
		head = append(head[:7], "ZONE", "VERSION", "ADDRESS", "")
	}
	t.row(head...)
	for i := range s.Members {
		m := &s.Members[i]
		since := "-"
		if !m.Since.IsZero() {
			since = human.Age(time.Since(m.Since))
		}
		cells := []string{m.Name, m.State, since, human.Count(m.Leads), human.Count(m.Replicas), uplinkState(m), freeDisk(m)}
		if wide {
			cells = append(cells, orDash(human.Printable(m.Zone)), orDash(human.Printable(m.Version)), orDash(human.Printable(m.Address)))
		}
		t.row(append(cells, strings.Join(memberNotes(m, wide), ", "))...)
	}
	b.WriteByte('\n')
	t.write(b)
}

// uplinkState returns the state of a gateway's uplink, or "-" if the gateway is down and its last report is
// stale.
func uplinkState(m *api.Member) string {
	if m.State == api.MemberDead || m.State == api.MemberLeft {
		return "-"
	}
	return orDash(human.Printable(m.Uplink))
}

func freeDisk(m *api.Member) string {
	switch {
	case m.DiskFailed:
		return "failed"
	case m.Uplink == "": // no report yet
		return "-"
	}
	return human.Bytes(m.DiskFree)
}

// memberNotes returns the notes in a gateway's row. If all is true, they include its role in the
// quorum.
func memberNotes(m *api.Member, all bool) []string {
	var notes []string
	for _, n := range []struct {
		isTrue bool
		text   string
	}{
		{m.Self, "this gateway"}, {m.Fenced, "fenced"}, {m.Evacuated, "evacuated"}, {m.ID == 0, "not registered"},
		{all && m.QuorumLeader, "leads the quorum"},
		{all && m.Voter && !m.QuorumLeader, "votes"},
	} {
		if n.isTrue {
			notes = append(notes, n.text)
		}
	}
	return notes
}

// virtualIPLine returns the site's virtual IP and its owner.
func virtualIPLine(a *api.VirtualIP) string {
	return human.Printable(a.Address + ", held by " + cmp.Or(a.Owner, "no gateway"))
}

// quorumLine returns the number of gateways that are alive, and the state of the quorum.
func quorumLine(s *api.Site) string {
	alive := len(s.Alive())
	voters := s.ReachableVoters()
	line := fmt.Sprintf("%d of %s alive", alive, human.Plural(len(s.Members), "gateway"))
	switch {
	case !s.Formed:
		return line + ", the site is not formed yet"
	case s.Primary() != "":
		return line + fmt.Sprintf(", %s is the primary (automatic failover needs three)", s.Primary())
	case s.Quorum.HasQuorum && s.Quorum.Leader != "":
		return line + fmt.Sprintf(", quorum led by %s (term %d)", s.Quorum.Leader, s.Quorum.Term)
	case 2*voters <= len(s.Quorum.Voters):
		return line + fmt.Sprintf(", no majority: %d of %s reachable (%s)", voters, human.Plural(len(s.Quorum.Voters), "voter"), strings.Join(s.Quorum.Voters, ", "))
	}
	return line + ", electing a quorum leader"
}
