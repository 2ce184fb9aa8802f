package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/status"
	"cistern/agent/update"
	"cistern/gossip/human"
	"cistern/gossip/retry"
)

const siteUpdateHelp = `Update installs the Debian package in FILE on every gateway of the site, one
after the other. "cistern update" explains the signature and the trial.

    $ cistern site update cistern_1.3_arm64.deb --gateway 10.0.0.11 --key-file site.key --dry-run
    $ cistern site update cistern_1.3_arm64.deb --gateway 10.0.0.11 --key-file site.key

The rollout goes zone by zone, and ends with the gateway in --gateway. A gateway
is only updated while all others are alive and every replica is in sync. It gets
the package, hands over the partitions that it leads, and starts the new version
on trial. When the update is good, and all replicas are in sync again, the next
gateway follows.

The rollout stops at the first failure. Run the same command again to continue.
It skips gateways that already run the version, that have another architecture,
or that do not run from the package.

--dry-run shows the order, and exits with 1 if the rollout can't start now. If a
problem may end by itself, such as a replica that is behind, the command waits:
up to 30 seconds before the rollout, and up to 30 minutes during it.

The command connects to the site port of every gateway, so this machine must be
able to reach them all.
`

func newSiteUpdate() *cobra.Command {
	var gateway updateFlags
	var dry bool
	c := &cobra.Command{
		Use:   "update FILE",
		Short: "install another version on every gateway, one by one",
		Long:  siteUpdateHelp,
		Args:  arguments(1, 1, "one FILE"),
		RunE: func(c *cobra.Command, args []string) error {
			file, err := gateway.read(args[0])
			if err != nil {
				return err
			}
			fmt.Fprintln(c.OutOrStdout(), file)
			r := &rollout{file: file, progress: newProgress(c)}
			dialer, err := gateway.dialer()
			if err != nil {
				return err
			}
			client, err := gateway.client()
			if err != nil {
				return err
			}
			if err := r.plan(c.Context(), client, dialer.Dial, planWaitMax); err != nil {
				return err
			}
			if err := r.show(c.OutOrStdout()); err != nil {
				return err
			}
			if r.blocker != "" {
				return withHint(fmt.Errorf("the rollout can't start now: %s", r.blocker),
					"nothing was changed; every gateway has to be alive and every replica in sync: see `cistern site` and `cistern partitions`")
			}
			if dry {
				return nil
			}
			return r.run(c.Context())
		},
	}
	gateway.add(c)
	c.Flags().BoolVar(&dry, "dry-run", false, "show the order, and change nothing")
	return c
}

// target is one gateway of a rollout.
type target struct {
	name         string
	zone         string
	version      string
	wasEvacuated bool // by an operator, before the rollout
	client       *status.Client
	skipReason   string // "" if the gateway is to be updated
}

// dial connects to a gateway's site port.
type dial = func(ctx context.Context, address, protocol string) (net.Conn, error)

// plan gets the version of every gateway, and sets the order of the rollout. It waits up to waitMax
// for blockers that may end by themselves, such as a replica that is a batch behind.
func (r *rollout) plan(ctx context.Context, client *status.Client, to dial, waitMax time.Duration) error {
	deadline := time.Now().Add(waitMax)
	for isReported := false; ; isReported = true {
		isLasting, err := r.planNow(ctx, client, to)
		if err != nil || r.blocker == "" || isLasting || !time.Now().Before(deadline) {
			return err
		}
		if !isReported {
			r.progress.printLine("waiting up to %s: %s", human.Age(waitMax), r.blocker)
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("interrupted while waiting for the site: %s", r.blocker)
		}
	}
}

// planNow is plan without waiting. isLasting reports whether waiting would not help, because a
// gateway is dead or was stopped.
func (r *rollout) planNow(ctx context.Context, client *status.Client, to dial) (isLasting bool, err error) {
	d, err := client.Status(ctx)
	if err != nil {
		return false, err
	}
	if d.Site == nil {
		return false, withHint(status.ErrNoSite, "`cistern update apply` updates a single gateway")
	}
	r.targets, r.blocker = nil, findBlocker(d, nil)
	isLasting = !d.Site.Formed || slices.ContainsFunc(d.Site.Members, func(m status.Member) bool {
		return m.State == status.MemberDead || m.State == status.MemberLeft
	})
	for _, m := range inOrder(d.Site.Members) {
		t := &target{name: m.Name, zone: m.Zone, wasEvacuated: m.Evacuated, client: client}
		if !m.Self {
			t.client = status.NewRemoteClient(m.Address, to)
		}
		if err := r.inspect(ctx, t, m.State); err != nil {
			return false, err
		}
		r.targets = append(r.targets, t)
	}
	return isLasting, nil
}

// inOrder sorts the gateways by zone. Gateways of one zone share few partitions, so a partition
// rarely loses two replicas in a row. The gateway that the command is connected to comes last, and
// its zone as well.
func inOrder(members []status.Member) []status.Member {
	all := slices.Clone(members)
	last := ""
	for _, m := range all {
		if m.Self {
			last = m.Zone
		}
	}
	after := func(b bool) int {
		if b {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(all, func(a, b status.Member) int {
		return cmp.Or(cmp.Compare(after(a.Zone == last), after(b.Zone == last)), cmp.Compare(a.Zone, b.Zone),
			cmp.Compare(after(a.Self), after(b.Self)), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// inspect gets the version of a gateway, and sets the reason if it is to be skipped. A gateway that
// does not answer is an error only if the site considers it alive. Otherwise it is a blocker, which
// findBlocker reports.
func (r *rollout) inspect(ctx context.Context, t *target, state string) error {
	s, err := status.GetUpdateState.Send(ctx, t.client)
	switch {
	case errors.Is(err, update.ErrNoPackage):
		t.skipReason = "does not run from the package"
	case err != nil && ctx.Err() != nil:
		return ctx.Err()
	case err != nil && state == status.MemberAlive:
		return withHint(fmt.Errorf("can't get the version of %s: %w", t.name, err), "this machine has to reach every gateway's site port; nothing was changed")
	case err != nil: // the rollout does not start before it is back
	case s.Last.Result == update.Trying:
		if s.Last.Version != r.file.Version { // it may restart at any moment
			r.blocker = cmp.Or(r.blocker, t.name+" has version "+printable(s.Last.Version)+" on trial")
		}
	case s.Architecture != r.file.Architecture:
		t.skipReason = "needs the package for " + printable(s.Architecture)
	case s.Version == r.file.Version:
		t.skipReason = "runs this version already"
	}
	if s != nil {
		t.version = s.Version
	}
	return nil
}

// show prints the order of the rollout.
func (r *rollout) show(out io.Writer) error {
	var b strings.Builder
	lines := table{left: []int{1, 2, 3, 4}}
	lines.row("", "GATEWAY", "ZONE", "VERSION", "")
	count := 0
	for _, t := range r.targets {
		number, note := "-", t.skipReason
		if t.skipReason == "" {
			count++
			number = fmt.Sprint(count)
		}
		if t.wasEvacuated {
			note = strings.TrimPrefix(note+"; stays evacuated", "; ")
		}
		lines.row(number, t.name, orDash(printable(t.zone)), orDash(printable(t.version)), note)
	}
	lines.write(&b)
	_, err := io.WriteString(out, b.String())
	return err
}

// findBlocker returns the reason why no gateway of a site may be stopped now, or "". Every one of
// names has to be a member of the site.
func findBlocker(d *status.Document, names []string) string {
	s := d.Site
	if s == nil || !s.Formed {
		return "the site is not formed"
	}
	if !s.Quorum.HasQuorum {
		return "the site has no majority"
	}
	for _, name := range names {
		if s.Member(name) == nil {
			return name + " was removed from the site"
		}
	}
	for i := range s.Members {
		switch m := &s.Members[i]; {
		case m.State == status.MemberLeft:
			return m.Name + " was stopped"
		case m.State != status.MemberAlive:
			return m.Name + " is " + m.State
		case m.ID == 0:
			return m.Name + " is not registered"
		case m.Fenced:
			return m.Name + " is fenced"
		}
	}
	for _, st := range d.Streams {
		for i := range st.Partitions {
			p := &st.Partitions[i]
			switch {
			case p.Leader == "":
				return fmt.Sprintf("%s/%d has no leader", st.Name, p.Partition)
			case len(p.ISR) < len(p.Replicas):
				return fmt.Sprintf("%s/%d has %d of %s in sync", st.Name, p.Partition, len(p.ISR), human.Plural(len(p.Replicas), "replica"))
			}
		}
	}
	return ""
}
