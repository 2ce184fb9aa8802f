package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

// updateSite installs a package on every gateway of the client's site.
func (f *updateFlags) updateSite(c *cobra.Command, client *api.Client, file *updateFile) error {
	dialer, err := f.dialer()
	if err != nil {
		return err
	}
	r := &siteUpgrade{file: file, progress: newProgress(c)}
	if err := r.plan(c.Context(), client, dialer.Dial, planWaitMax); err != nil {
		return err
	}
	var order strings.Builder
	r.show(&order)
	if err := printf(c, "%s", &order); err != nil {
		return err
	}
	if r.blocker != "" {
		return withHint(fmt.Errorf("the rollout can't start now: %s", r.blocker),
			"nothing was changed; every gateway has to be alive and every replica in sync: see `cistern site` and `cistern partitions`. "+
				"--only updates one gateway nevertheless")
	}
	if f.dry {
		return nil
	}
	return r.run(c.Context())
}

// target is one gateway of a rollout.
type target struct {
	name         string
	zone         string
	version      string
	wasEvacuated bool // by an operator, before the rollout
	client       *api.Client
	skipReason   string // "" if the gateway is to be updated
}

// dial connects to a gateway's site port.
type dial = func(ctx context.Context, address, protocol string) (net.Conn, error)

// plan gets the version of every gateway, and sets the order of the rollout. It waits up to waitMax
// for blockers that may end by themselves, such as a replica that is a batch behind.
func (r *siteUpgrade) plan(ctx context.Context, client *api.Client, to dial, waitMax time.Duration) error {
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
func (r *siteUpgrade) planNow(ctx context.Context, client *api.Client, to dial) (isLasting bool, err error) {
	d, err := siteStatus(ctx, client)
	if err != nil {
		return false, err
	}
	r.targets, r.blocker = nil, findBlocker(d, nil)
	isLasting = !d.Site.Formed || slices.ContainsFunc(d.Site.Members, func(m api.Member) bool {
		return m.State == api.MemberDead || m.State == api.MemberLeft
	})
	for _, m := range inOrder(d.Site.Members) {
		t := &target{name: m.Name, zone: m.Zone, wasEvacuated: m.Evacuated, client: client}
		if !m.Self {
			t.client = api.NewRemoteClient(m.Address, to)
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
func inOrder(members []api.Member) []api.Member {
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

// inspect gets the version of a gateway, and sets the reason if it is to be skipped. A gateway that
// does not answer is an error only if the site considers it alive. Otherwise it is a blocker, which
// findBlocker reports.
func (r *siteUpgrade) inspect(ctx context.Context, t *target, state string) error {
	s, err := api.GetUpdateState.Send(ctx, t.client)
	switch {
	case errors.Is(err, upgrade.ErrNoPackage):
		t.skipReason = "does not run from the package"
	case err != nil && ctx.Err() != nil:
		return ctx.Err()
	case err != nil && state == api.MemberAlive:
		return withHint(fmt.Errorf("can't get the version of %s: %w", t.name, err), "this machine has to reach every gateway's site port; nothing was changed")
	case err != nil: // the rollout does not start before it is back
	case s.Last.Result == upgrade.Trying:
		if s.Last.Version != r.file.Version { // it may restart at any moment
			r.blocker = cmp.Or(r.blocker, t.name+" has version "+human.Printable(s.Last.Version)+" on trial")
		}
	case s.Architecture != r.file.Architecture:
		t.skipReason = "needs the package for " + human.Printable(s.Architecture)
	case s.Version == r.file.Version:
		t.skipReason = "runs this version already"
	}
	if s != nil {
		t.version = s.Version
	}
	return nil
}

// show prints the order of the rollout.
func (r *siteUpgrade) show(b *strings.Builder) {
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
		lines.row(number, t.name, orDash(human.Printable(t.zone)), orDash(human.Printable(t.version)), note)
	}
	lines.write(b)
}

// findBlocker returns the reason why no gateway of a site may be stopped now, or "". Every one of
// names has to be a member of the site.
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

// siteUpgrade is an update of all gateways of a site, one after the other.
type siteUpgrade struct {
	file     *updateFile
	progress *progress
	targets  []*target // in their order
	blocker  string    // the reason why the rollout can't start, from plan; "" if it can
}

const (
	// planWaitMax is how long plan waits for blockers that may end by themselves.
	planWaitMax = 30 * time.Second
	// syncTimeout is for a gateway that was away, and has to fetch the records that it missed.
	syncTimeout = 30 * time.Minute
	// undoTimeout is for ending the evacuation of a gateway, with undoRequestTimeout for each request.
	undoTimeout        = time.Minute
	undoRequestTimeout = 5 * time.Second
	pollInterval       = time.Second
)

// run updates all targets. It stops at the first failure.
func (r *siteUpgrade) run(ctx context.Context) error {
	updated := 0
	for i, t := range r.targets {
		if t.skipReason != "" {
			continue
		}
		if err := r.update(ctx, i); err != nil {
			return r.failure(i, err)
		}
		updated++
	}
	if updated == 0 && !slices.ContainsFunc(r.targets, func(t *target) bool { return t.version == r.file.Version }) {
		return errors.New("no gateway of the site can install this package")
	}
	if updated == 0 {
		r.progress.printLine("nothing to do")
		return nil
	}
	if err := r.awaitSync(ctx, -1); err != nil {
		return err
	}
	r.progress.printLine("%s updated to version %s; every replica is in sync", human.Plural(updated, "gateway"), r.file.Version)
	return nil
}

// update updates target i, while all other gateways are alive.
func (r *siteUpgrade) update(ctx context.Context, i int) (err error) {
	t := r.targets[i]
	if err := r.awaitSync(ctx, -1); err != nil {
		return err
	}
	s, err := api.GetUpdateState.Send(ctx, t.client)
	if err != nil {
		return fmt.Errorf("can't get the version of %s: %w", t.name, err)
	}
	up := &updater{name: t.name, client: t.client, file: r.file, progress: r.progress}
	isEvacuated := false
	defer func() {
		if isEvacuated {
			err = errors.Join(err, r.undoEvacuation(ctx, i))
		}
	}()
	up.beforeRestart = func(ctx context.Context) error {
		// Another gateway may have failed while the package was sent.
		if err := r.awaitSync(ctx, -1); err != nil {
			return err
		}
		if !t.wasEvacuated {
			isEvacuated = true
			if err := r.evacuate(ctx, i); err != nil {
				return err
			}
		}
		// Another rollout may run at the same time. Each sees the evacuation of the other, so at
		// most one of them continues.
		return r.awaitSync(ctx, i)
	}
	if err := up.apply(ctx, s); err != nil {
		return err
	}
	return r.awaitSync(ctx, i)
}

// evacuate moves the leadership of partitions from target i to other gateways.
func (r *siteUpgrade) evacuate(ctx context.Context, i int) error {
	t := r.targets[i]
	client, _, err := r.findOther(ctx, i)
	if err != nil {
		return err
	}
	if err := api.Evacuate.Send(ctx, client, api.MemberOrder{Name: t.name, On: true}); err != nil {
		return fmt.Errorf("%s can't hand over its partitions: %w", t.name, err)
	}
	count := func(d *api.Document) int { return leadsForOthers(d, t.name) }
	if err := waitEvacuated(ctx, client, t.name, count); err != nil {
		// The hint of waitEvacuated does not apply: the rollout ends the evacuation.
		return withHint(errors.New(err.Error()), "the package was not installed; `cistern partitions` shows the replicas that are behind")
	}
	r.progress.printLine("%s: leads no partition that another gateway could lead", t.name)
	return nil
}

// undoEvacuation lets target i lead again, also after Ctrl-C. A gateway may be unreachable, or the
// site may be electing a quorum leader. Therefore it tries all gateways in turn, target i last.
func (r *siteUpgrade) undoEvacuation(called context.Context, i int) error {
	t := r.targets[i]
	ctx, cancel := context.WithTimeout(context.WithoutCancel(called), undoTimeout)
	defer cancel()
	for k := i; ; {
		k = (k + len(r.targets) - 1) % len(r.targets)
		request, done := context.WithTimeout(ctx, undoRequestTimeout)
		err := api.Evacuate.Send(request, r.targets[k].client, api.MemberOrder{Name: t.name, On: false})
		done()
		if err == nil {
			r.progress.printLine("%s: may lead again", t.name)
			return nil
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("%s is still evacuated (`cistern site evacuate %s --undo` lets it lead again): %s: %w", t.name, t.name, r.targets[k].name, err)
		}
	}
}

// findOther returns a gateway that answers, and its status. Target i is used only if it is the only
// one. The last targets are tried first: they are updated late, so the gateway that the command is
// connected to is used until its own update.
func (r *siteUpgrade) findOther(ctx context.Context, i int) (*api.Client, *api.Document, error) {
	var failed error
	for k := len(r.targets) - 1; k >= 0; k-- {
		if k == i && len(r.targets) > 1 {
			continue
		}
		d, err := r.targets[k].client.Status(ctx)
		if err == nil {
			return r.targets[k].client, d, nil
		}
		failed = errors.Join(failed, fmt.Errorf("%s: %w", r.targets[k].name, err))
	}
	return nil, nil, failed
}

// awaitSync waits until all gateways are alive, every replica is in sync, and no gateway but target i
// is being evacuated. The status comes from a gateway other than target i; -1 stands for no target.
func (r *siteUpgrade) awaitSync(called context.Context, i int) error {
	ctx, cancel := context.WithTimeout(called, syncTimeout)
	defer cancel()
	var names []string
	for _, t := range r.targets {
		names = append(names, t.name)
	}
	printed := ""
	for {
		blocker := ""
		if _, d, err := r.findOther(ctx, i); err != nil {
			blocker = err.Error()
		} else if blocker = findBlocker(d, names); blocker == "" {
			blocker = r.findOtherEvacuation(d, i)
		}
		if blocker == "" {
			return nil
		}
		if blocker != printed {
			printed = blocker
			r.progress.printLine("waiting: %s", blocker)
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			if called.Err() != nil {
				return fmt.Errorf("interrupted while waiting for the site: %s", blocker)
			}
			return fmt.Errorf("the replicas of the site were not in sync within %s: %s", human.Age(syncTimeout), blocker)
		}
	}
}

// findOtherEvacuation returns a blocker if a gateway other than target i was evacuated since the
// rollout began: an operator or another rollout is about to stop it.
func (r *siteUpgrade) findOtherEvacuation(d *api.Document, i int) string {
	for k, t := range r.targets {
		if m := d.Site.Member(t.name); k != i && !t.wasEvacuated && m.Evacuated {
			return t.name + " is being evacuated by another command"
		}
	}
	return ""
}

// failure returns the error of a rollout that stopped at target at. It lists the gateways that were
// updated, and the remaining ones.
func (r *siteUpgrade) failure(at int, err error) error {
	var updated, remaining []string
	for i, t := range r.targets {
		switch {
		case t.skipReason != "":
		case i < at:
			updated = append(updated, t.name)
		case i > at:
			remaining = append(remaining, t.name)
		}
	}
	summary := "the rollout stopped at " + r.targets[at].name
	if len(updated) > 0 {
		summary += "; updated: " + strings.Join(updated, ", ")
	}
	if len(remaining) > 0 {
		summary += "; not updated: " + strings.Join(remaining, ", ")
	}
	hint := "gateways of both versions work together; run the same command again to continue, or run it with the old file and --downgrade VERSION to go back"
	if f, ok := errors.AsType[*exitError](err); ok && f.hint != "" {
		hint = f.hint + "\nhint: " + hint
	}
	return withHint(fmt.Errorf("%w\n%s", err, summary), hint)
}
