package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

const (
	updatePoll = 500 * time.Millisecond
	// trialTimeout covers two restarts of the gateway that check its data, and the trial between them.
	trialTimeout = 20 * time.Minute
)

// updater installs a package on one gateway.
type updater struct {
	name     string
	client   *api.Client
	file     *updateFile
	progress *progress
	dry      bool // stop before the package is sent
	// beforeRestart is called when the gateway has the package; nil for none.
	beforeRestart func(context.Context) error
}

// apply installs the package and waits for the result. If an earlier apply was interrupted, it continues there.
func (u *updater) apply(ctx context.Context, s *api.UpdateState) error {
	switch isTrying := s.Last.Result == upgrade.Trying; {
	case s.Architecture != u.file.Architecture:
		return withHint(fmt.Errorf("the package is for %s, and %s needs %s", u.file.Architecture, u.name, human.Printable(s.Architecture)), "use the package for its architecture")
	case isTrying && s.Last.Version == u.file.Version:
		return u.awaitResult(ctx, "")
	case isTrying:
		return withHint(fmt.Errorf("%s has version %s on trial", u.name, human.Printable(s.Last.Version)), "wait until it is good or was rolled back: `cistern update`")
	case s.Version == u.file.Version:
		u.progress.printLine("%s runs this version already", u.name)
		return nil
	}
	u.progress.printLine("%s runs version %s", u.name, human.Printable(s.Version))
	if u.dry {
		return nil
	}
	meter := &upload{progress: u.progress, name: u.name, size: u.file.size}
	err := u.file.send(ctx, u.client, s.Package, meter)
	meter.end()
	if err != nil {
		return withHint(fmt.Errorf("%s: %w", u.name, err), "the gateway continues with version "+human.Printable(s.Version))
	}
	u.progress.printLine("%s: the package is verified", u.name)
	before := new(api.Flow)
	if !u.file.isForced { // before the evacuation, which moves the devices
		if before, err = api.GetFlow.Send(ctx, u.client); err != nil {
			u.progress.printLine("%s: not checked: whether all that flows now still flows", u.name) // its version may be too old
		}
	}
	if u.beforeRestart != nil {
		if err := u.beforeRestart(ctx); err != nil {
			return err
		}
	}
	// The gateway stops after this request, so its answer may be lost.
	if err := api.InstallUpdate.Send(ctx, u.client, api.InstallOrder{Version: u.file.Version, Before: before}); err != nil && !errors.Is(err, api.ErrHungUp) {
		return u.installError(ctx, err)
	}
	return u.awaitResult(ctx, s.Last.ID)
}

// awaitResult waits until the trial has ended. formerID is that of the attempt before, or "" if the trial has begun already.
func (u *updater) awaitResult(called context.Context, formerID string) error {
	ctx, cancel := context.WithTimeout(called, trialTimeout)
	defer cancel()
	u.progress.printLine("%s: installing version %s on trial", u.name, u.file.Version)
	printed := ""
	for {
		s, err := api.GetUpdateState.Send(ctx, u.client)
		switch {
		case err != nil || s.Last.ID == formerID: // it is stopping or starting
		case s.Last.Result == upgrade.Good && s.Version == u.file.Version:
			u.progress.printLine("%s: good: it runs version %s", u.name, u.file.Version)
			return nil
		case s.Last.Result != upgrade.Trying:
			return withHint(fmt.Errorf("%s went back to version %s: %s", u.name, human.Printable(s.Version), human.Printable(s.Last.Why)),
				"the gateway works as before the update; `journalctl -u cistern-update -u cistern` on it has the details")
		case s.Version == u.file.Version && trialLine(s) != printed:
			printed = trialLine(s)
			u.progress.printLine("%s: on trial; %s", u.name, printed)
		}
		if retry.Sleep(ctx, updatePoll) != nil {
			return u.timeoutError(called, err)
		}
	}
}

// timeoutError returns the error of a trial that did not end in time, or was interrupted. The error
// last is that of the last request, if any.
func (u *updater) timeoutError(called context.Context, last error) error {
	if called.Err() != nil {
		return u.installError(called, called.Err())
	}
	err := fmt.Errorf("%s is neither good nor rolled back after %s", u.name, human.Age(trialTimeout))
	if last != nil {
		err = fmt.Errorf("%w: %w", err, last)
	}
	return withHint(err, "check whether it has another address now; `journalctl -u cistern-update` on it shows its state")
}

// installError returns the error if the order to install failed, or if the command was interrupted
// after it.
func (u *updater) installError(ctx context.Context, err error) error {
	if ctx.Err() == nil {
		return withHint(fmt.Errorf("%s: %w", u.name, err), "the package was not installed; run the same command again")
	}
	return withHint(fmt.Errorf("interrupted while %s tries version %s", u.name, u.file.Version),
		"the gateway ends the trial by itself, and keeps the version or goes back; `cistern update` shows the result")
}
