package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/status"
	"cistern/gossip/human"
	"cistern/gossip/retry"
)

// rollout is an update of all gateways of a site, one after the other.
type rollout struct {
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
func (r *rollout) run(ctx context.Context) error {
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
func (r *rollout) update(ctx context.Context, i int) (err error) {
	t := r.targets[i]
	if err := r.awaitSync(ctx, -1); err != nil {
		return err
	}
	s, err := status.GetUpdateState.Send(ctx, t.client)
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
func (r *rollout) evacuate(ctx context.Context, i int) error {
	t := r.targets[i]
	return r.callOther(ctx, i, func(client *status.Client) error {
		if err := status.Evacuate.Send(ctx, client, status.MemberOrder{Name: t.name, On: true}); err != nil {
			return fmt.Errorf("%s can't hand over its partitions: %w", t.name, err)
		}
		count := func(d *status.Document) int { return leadsForOthers(d, t.name) }
		if err := waitEvacuated(ctx, client, t.name, count); err != nil {
			// The hint of waitEvacuated does not apply: the rollout ends the evacuation.
			return withHint(errors.New(err.Error()), "the package was not installed; `cistern partitions` shows the replicas that are behind")
		}
		r.progress.printLine("%s: leads no partition that another gateway could lead", t.name)
		return nil
	})
}

// undoEvacuation lets target i lead again, also after Ctrl-C. A gateway may be unreachable, or the
// site may be electing a quorum leader. Therefore it tries all gateways in turn, target i last.
func (r *rollout) undoEvacuation(called context.Context, i int) error {
	t := r.targets[i]
	ctx, cancel := context.WithTimeout(context.WithoutCancel(called), undoTimeout)
	defer cancel()
	for k := i; ; {
		k = (k + len(r.targets) - 1) % len(r.targets)
		request, done := context.WithTimeout(ctx, undoRequestTimeout)
		err := status.Evacuate.Send(request, r.targets[k].client, status.MemberOrder{Name: t.name, On: false})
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

// callOther calls do with the client of a gateway that answers. Target i is used only if it is the only
// one. The last targets are tried first: they are updated late, so the gateway that the command is
// connected to is used until its own update.
func (r *rollout) callOther(ctx context.Context, i int, do func(*status.Client) error) error {
	var failed error
	for k := len(r.targets) - 1; k >= 0; k-- {
		if k == i && len(r.targets) > 1 {
			continue
		}
		_, err := r.targets[k].client.Status(ctx)
		if err == nil {
			return do(r.targets[k].client)
		}
		failed = errors.Join(failed, fmt.Errorf("%s: %w", r.targets[k].name, err))
	}
	return failed
}

// awaitSync waits until all gateways are alive, every replica is in sync, and no gateway but target i
// is being evacuated. The status comes from a gateway other than target i; -1 stands for no target.
func (r *rollout) awaitSync(called context.Context, i int) error {
	ctx, cancel := context.WithTimeout(called, syncTimeout)
	defer cancel()
	var names []string
	for _, t := range r.targets {
		names = append(names, t.name)
	}
	printed := ""
	for {
		blocker := ""
		err := r.callOther(ctx, i, func(client *status.Client) error {
			d, err := client.Status(ctx)
			if err != nil {
				return err
			}
			blocker = findBlocker(d, names)
			if blocker == "" {
				blocker = r.findOtherEvacuation(d, i)
			}
			return nil
		})
		if err != nil {
			blocker = err.Error()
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
func (r *rollout) findOtherEvacuation(d *status.Document, i int) string {
	for k, t := range r.targets {
		if m := d.Site.Member(t.name); k != i && !t.wasEvacuated && m.Evacuated {
			return t.name + " is being evacuated by another command"
		}
	}
	return ""
}

// failure returns the error of a rollout that stopped at target at. It lists the gateways that were
// updated, and the remaining ones.
func (r *rollout) failure(at int, err error) error {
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
	var f *exitError
	if errors.As(err, &f) && f.hint != "" {
		hint = f.hint + "\nhint: " + hint
	}
	return withHint(fmt.Errorf("%w\n%s", err, summary), hint)
}
