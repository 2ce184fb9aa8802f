package rolling

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

// Site upgrades all gateways of a site, one at a time. Set File and Progress, call Plan, and then call Run if
// Blocker is empty.
type Site struct {
	File     *File
	Progress Progress
	Force    bool // see Gateway.Force

	Targets []*Target // in upgrade order; set by Plan
	Blocker string    // why the upgrade cannot start, or ""; set by Plan
}

// Target is one gateway of a rollout.
type Target struct {
	Name         string
	Zone         string
	Version      string
	WasEvacuated bool // by an operator, before the rollout
	client       *api.Client
	SkipReason   string // "" if the gateway is to be upgraded
}

// DialFunc connects to a gateway's site port.
type DialFunc = func(ctx context.Context, address, protocol string) (net.Conn, error)

// Plan fetches every gateway's version and decides the order of the rollout. It waits up to maxWait for
// temporary blockers to clear, such as a replica that is one batch behind.
func (r *Site) Plan(ctx context.Context, client *api.Client, dial DialFunc, maxWait time.Duration) error {
	deadline := time.Now().Add(maxWait)
	for reported := false; ; reported = true {
		permanent, err := r.planNow(ctx, client, dial)
		if err != nil {
			return err
		}
		worthWaiting := r.Blocker != "" && !permanent && time.Now().Before(deadline)
		if !worthWaiting {
			return nil
		}
		if !reported {
			r.Progress.Logf("waiting up to %s: %s", human.Age(maxWait), r.Blocker)
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("interrupted while waiting for the site: %s", r.Blocker)
		}
	}
}

// planNow is like Plan but does not wait. It reports whether waiting would be pointless because a gateway is
// dead or was stopped.
func (r *Site) planNow(ctx context.Context, client *api.Client, dial DialFunc) (permanent bool, err error) {
	d, err := client.Status(ctx)
	if err != nil {
		return false, err
	}
	if d.Site == nil {
		return false, api.ErrNoSite
	}
	r.Targets, r.Blocker = nil, findBlocker(d, nil)
	permanent = !d.Site.Formed || slices.ContainsFunc(d.Site.Members, func(m api.Member) bool {
		return m.State == api.MemberDead || m.State == api.MemberLeft
	})
	for _, m := range upgradeOrder(d.Site.Members) {
		t := &Target{Name: m.Name, Zone: m.Zone, WasEvacuated: m.Evacuated, client: client}
		if !m.Self {
			t.client = api.NewRemoteClient(m.Address, dial)
		}
		if err := r.inspect(ctx, t, m.State); err != nil {
			return false, err
		}
		r.Targets = append(r.Targets, t)
	}
	return permanent, nil
}

// upgradeOrder sorts the gateways by zone. Gateways in the same zone share few partitions, so a partition rarely
// loses two replicas in a row. The gateway that the command is connected to comes last, as does its zone.
func upgradeOrder(members []api.Member) []api.Member {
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
	slices.SortStableFunc(all, func(a, b api.Member) int {
		return cmp.Or(cmp.Compare(after(a.Zone == last), after(b.Zone == last)), cmp.Compare(a.Zone, b.Zone),
			cmp.Compare(after(a.Self), after(b.Self)), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// inspect fetches a gateway's version and sets SkipReason if it should be skipped. An unresponsive gateway is
// only an error if the site considers it alive. Otherwise it is a blocker, which findBlocker reports.
func (r *Site) inspect(ctx context.Context, t *Target, state string) error {
	s, err := api.GetUpgradeState.Send(ctx, t.client)
	switch {
	case errors.Is(err, api.ErrNoPackage):
		t.SkipReason = "does not run from the package"
	case err != nil && ctx.Err() != nil:
		return ctx.Err()
	case err != nil && state == api.MemberAlive:
		return &Error{Reason: VersionUnknown, Err: fmt.Errorf("can't get the version of %s: %w", t.Name, err)}
	case err != nil: // the rollout does not start until it is back
	case s.Last.Result == api.AttemptRunning:
		if s.Last.Version != r.File.Version { // it may restart at any moment
			r.Blocker = cmp.Or(r.Blocker, t.Name+" is still rolling out version "+human.Printable(s.Last.Version)+"")
		}
	case s.Architecture != r.File.Architecture:
		t.SkipReason = "needs the package for " + human.Printable(s.Architecture)
	case s.Version == r.File.Version:
		t.SkipReason = "already runs this version"
	}
	if s != nil {
		t.Version = s.Version
	}
	return nil
}

// findBlocker returns the reason no gateway of the site may be stopped right now, or "". Each of names must
// be a member of the site.
func findBlocker(d *api.Document, names []string) string {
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
		case m.State == api.MemberLeft:
			return m.Name + " was stopped"
		case m.State != api.MemberAlive:
			return m.Name + " is " + m.State
		case m.ID == 0:
			return m.Name + " is not registered"
		case m.Fenced:
			return m.Name + " is fenced"
		}
	}
	for s, p := range d.Partitions() {
		switch {
		case p.Leader == "":
			return fmt.Sprintf("%s has no leader", s.ID(p))
		case len(p.ISR) < len(p.Replicas):
			return fmt.Sprintf("%s has %d of %s in sync", s.ID(p), len(p.ISR), human.Plural(len(p.Replicas), "replica"))
		}
	}
	return ""
}

const (
	// PlanTimeout is how long Plan should wait for temporary blockers to clear.
	PlanTimeout = 30 * time.Second
	// syncTimeout is how long a gateway that was offline may take to catch up.
	syncTimeout = 30 * time.Minute
	// undoTimeout bounds the attempts to undo an evacuation, and undoRequestTimeout bounds each request.
	undoTimeout        = time.Minute
	undoRequestTimeout = 5 * time.Second
	pollInterval       = time.Second
)

// Run upgrades all targets. It stops at the first failure, and returns a [*StoppedError] for it.
func (r *Site) Run(ctx context.Context) error {
	upgraded := 0
	for i, t := range r.Targets {
		if t.SkipReason != "" {
			continue
		}
		if err := r.upgrade(ctx, i); err != nil {
			return r.failure(i, err)
		}
		upgraded++
	}
	if upgraded == 0 && !slices.ContainsFunc(r.Targets, func(t *Target) bool { return t.Version == r.File.Version }) {
		return errors.New("no gateway of the site can install this package")
	}
	if upgraded == 0 {
		r.Progress.Logf("nothing to do")
		return nil
	}
	if err := r.awaitSync(ctx, -1); err != nil {
		return err
	}
	r.Progress.Logf("%s upgraded to version %s; every replica is in sync", human.Plural(upgraded, "gateway"), r.File.Version)
	return nil
}

// upgrade upgrades target i, making sure that all other gateways are alive.
func (r *Site) upgrade(ctx context.Context, i int) (err error) {
	t := r.Targets[i]
	if err := r.awaitSync(ctx, -1); err != nil {
		return err
	}
	s, err := api.GetUpgradeState.Send(ctx, t.client)
	if err != nil {
		return fmt.Errorf("can't get the version of %s: %w", t.Name, err)
	}
	up := &Gateway{Name: t.Name, Client: t.client, File: r.File, Progress: r.Progress, Force: r.Force}
	evacuated := false
	defer func() {
		if evacuated {
			err = errors.Join(err, r.undoEvacuation(ctx, i))
		}
	}()
	up.beforeRestart = func(ctx context.Context) error {
		// Another gateway may have failed while the package was sent.
		if err := r.awaitSync(ctx, -1); err != nil {
			return err
		}
		if !t.WasEvacuated {
			evacuated = true
			if err := r.evacuate(ctx, i); err != nil {
				return err
			}
		}
		// Another rollout may be running at the same time. Each sees the other's evacuation, so at most one
		// of them continues.
		return r.awaitSync(ctx, i)
	}
	if err := up.Apply(ctx, s); err != nil {
		return err
	}
	return r.awaitSync(ctx, i)
}

// evacuate moves the leadership of partitions from target i to other gateways.
func (r *Site) evacuate(ctx context.Context, i int) error {
	t := r.Targets[i]
	client, _, err := r.findOtherGateway(ctx, i)
	if err != nil {
		return err
	}
	if err := api.Evacuate.Send(ctx, client, api.MemberRequest{Name: t.Name, On: true}); err != nil {
		return fmt.Errorf("%s can't hand over its partitions: %w", t.Name, err)
	}
	count := func(d *api.Document) int { return movableLeaderships(d, t.Name) }
	if err := awaitHandover(ctx, client, t.Name, count); err != nil {
		return &Error{Reason: EvacuationFailed, Err: err}
	}
	r.Progress.Logf("%s: leads no partition that another gateway could lead", t.Name)
	return nil
}

// undoEvacuation lets target i lead again, even after Ctrl-C. A gateway may be unreachable or the site may be
// electing a quorum leader, so it tries every gateway in turn, with target i last.
func (r *Site) undoEvacuation(parent context.Context, i int) error {
	t := r.Targets[i]
	ctx, cancel := context.WithTimeout(context.WithoutCancel(parent), undoTimeout)
	defer cancel()
	for k := i; ; {
		k = (k + len(r.Targets) - 1) % len(r.Targets)
		request, done := context.WithTimeout(ctx, undoRequestTimeout)
		err := api.Evacuate.Send(request, r.Targets[k].client, api.MemberRequest{Name: t.Name, On: false})
		done()
		if err == nil {
			r.Progress.Logf("%s: may lead again", t.Name)
			return nil
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("%s is still evacuated (`cistern site evacuate %s --undo` lets it lead again): %s: %w", t.Name, t.Name, r.Targets[k].Name, err)
		}
	}
}

// findOtherGateway returns a gateway that responds, along with its status. It only uses target i if there is no
// other. It tries the targets in reverse upgrade order, so the gateway that the command is connected to is
// used until its own upgrade.
func (r *Site) findOtherGateway(ctx context.Context, i int) (*api.Client, *api.Document, error) {
	var failed error
	for k := len(r.Targets) - 1; k >= 0; k-- {
		if k == i && len(r.Targets) > 1 {
			continue
		}
		d, err := r.Targets[k].client.Status(ctx)
		if err == nil {
			return r.Targets[k].client, d, nil
		}
		failed = errors.Join(failed, fmt.Errorf("%s: %w", r.Targets[k].Name, err))
	}
	return nil, nil, failed
}

// awaitSync waits until all gateways are alive, every replica is in sync, and no gateway other than target i
// is being evacuated. It gets the status from a gateway other than target i. Pass -1 for no target.
func (r *Site) awaitSync(parent context.Context, i int) error {
	ctx, cancel := context.WithTimeout(parent, syncTimeout)
	defer cancel()
	var names []string
	for _, t := range r.Targets {
		names = append(names, t.Name)
	}
	printed := ""
	for {
		blocker := ""
		if _, d, err := r.findOtherGateway(ctx, i); err != nil {
			blocker = err.Error()
		} else if blocker = findBlocker(d, names); blocker == "" {
			blocker = r.findOtherEvacuation(d, i)
		}
		if blocker == "" {
			return nil
		}
		if blocker != printed {
			printed = blocker
			r.Progress.Logf("waiting: %s", blocker)
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			if parent.Err() != nil {
				return fmt.Errorf("interrupted while waiting for the site: %s", blocker)
			}
			return fmt.Errorf("the replicas of the site were not in sync within %s: %s", human.Age(syncTimeout), blocker)
		}
	}
}

// findOtherEvacuation returns a blocker if a gateway other than target i was evacuated after the rollout
// began, which means that an operator or another rollout is about to stop it.
func (r *Site) findOtherEvacuation(d *api.Document, i int) string {
	for k, t := range r.Targets {
		if m := d.Site.Member(t.Name); k != i && !t.WasEvacuated && m.Evacuated {
			return t.Name + " is being evacuated by another command"
		}
	}
	return ""
}

// failure returns the error of an upgrade that stopped at the target with index at.
func (r *Site) failure(at int, err error) error {
	stopped := &StoppedError{At: r.Targets[at].Name, Err: err}
	for i, t := range r.Targets {
		switch {
		case t.SkipReason != "":
		case i < at:
			stopped.Upgraded = append(stopped.Upgraded, t.Name)
		case i > at:
			stopped.Remaining = append(stopped.Remaining, t.Name)
		}
	}
	return stopped
}
