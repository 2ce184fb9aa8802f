package rolling

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

const (
	upgradePollInterval = 500 * time.Millisecond
	// resultTimeout allows for two gateway restarts that each check its data, plus the health check between
	// them.
	resultTimeout = 20 * time.Minute
)

// Gateway upgrades one gateway, regardless of the state of its site.
type Gateway struct {
	Name     string // for messages
	Client   *api.Client
	File     *File
	Progress Progress
	DryRun   bool // stop before the package is sent
	Force    bool // keep the new version even if less data flows than before

	// beforeRestart, if not nil, is called once the gateway has the package.
	beforeRestart func(context.Context) error
}

// Apply installs the package and waits for the result. s is the gateway's current state. If an earlier call was
// interrupted, Apply resumes it. A failure is an [*Error].
func (u *Gateway) Apply(ctx context.Context, s *api.UpgradeState) error {
	switch inProgress := s.Last.Result == api.AttemptRunning; {
	case s.Architecture != u.File.Architecture:
		return &Error{Reason: WrongArchitecture, Err: fmt.Errorf("the package is for %s, and %s needs %s", u.File.Architecture, u.Name, human.Printable(s.Architecture))}
	case inProgress && s.Last.Version == u.File.Version:
		return u.awaitResult(ctx, "")
	case inProgress:
		return &Error{Reason: OtherUpgradeInProgress, Err: fmt.Errorf("%s is still rolling out version %s", u.Name, human.Printable(s.Last.Version))}
	case s.Version == u.File.Version:
		u.Progress.Logf("%s already runs this version", u.Name)
		return nil
	}
	u.Progress.Logf("%s runs version %s", u.Name, human.Printable(s.Version))
	if u.DryRun {
		return nil
	}
	meter := u.Progress.StartUpload(u.Name, u.File.Size)
	err := u.File.send(ctx, u.Client, s.Package, meter)
	meter.End()
	if err != nil {
		return &Error{Reason: UploadFailed, Version: s.Version, Err: fmt.Errorf("%s: %w", u.Name, err)}
	}
	u.Progress.Logf("%s: the package is verified", u.Name)
	before := new(api.Flow)
	if !u.Force { // measure before the evacuation moves the devices
		if before, err = api.GetFlow.Send(ctx, u.Client); err != nil {
			u.Progress.Logf("%s: not checked: whether the current traffic resumes", u.Name) // its version may be too old
		}
	}
	if u.beforeRestart != nil {
		if err := u.beforeRestart(ctx); err != nil {
			return err
		}
	}
	// The gateway stops after this request, so the response may be lost.
	if err := api.InstallUpgrade.Send(ctx, u.Client, api.InstallRequest{Version: u.File.Version, Before: before}); err != nil && !errors.Is(err, api.ErrHungUp) {
		return u.installError(ctx, err)
	}
	return u.awaitResult(ctx, s.Last.ID)
}

// awaitResult waits until the upgrade is committed or rolled back. previousID is the ID of the previous
// attempt, or "" if this attempt has already started.
func (u *Gateway) awaitResult(parent context.Context, previousID string) error {
	ctx, cancel := context.WithTimeout(parent, resultTimeout)
	defer cancel()
	u.Progress.Logf("%s: installing version %s", u.Name, u.File.Version)
	printed := ""
	for {
		s, err := api.GetUpgradeState.Send(ctx, u.Client)
		switch {
		case err != nil || s.Last.ID == previousID: // it is stopping or starting
		case s.Last.Result == api.AttemptCommitted && s.Version == u.File.Version:
			u.Progress.Logf("%s: committed: it runs version %s", u.Name, u.File.Version)
			return nil
		case s.Last.Result != api.AttemptRunning:
			return &Error{Reason: RolledBack, Err: fmt.Errorf("%s rolled back to version %s: %s", u.Name, human.Printable(s.Version), human.Printable(s.Last.Reason))}
		case s.Version == u.File.Version && DescribeHealth(s) != printed:
			printed = DescribeHealth(s)
			u.Progress.Logf("%s: checking health; %s", u.Name, printed)
		}
		if retry.Sleep(ctx, upgradePollInterval) != nil {
			return u.timeoutError(parent, err)
		}
	}
}

// timeoutError returns the error for an upgrade that timed out or was interrupted. last is the error from the
// last request, if any.
func (u *Gateway) timeoutError(parent context.Context, last error) error {
	if parent.Err() != nil {
		return u.installError(parent, parent.Err())
	}
	err := fmt.Errorf("%s has neither committed nor rolled back after %s", u.Name, human.Age(resultTimeout))
	if last != nil {
		err = fmt.Errorf("%w: %w", err, last)
	}
	return &Error{Reason: TimedOut, Err: err}
}

// installError returns the error for an install request that failed, or for an interruption after that
// request.
func (u *Gateway) installError(ctx context.Context, err error) error {
	if ctx.Err() == nil {
		return &Error{Reason: InstallFailed, Err: fmt.Errorf("%s: %w", u.Name, err)}
	}
	return &Error{Reason: Interrupted, Err: fmt.Errorf("interrupted while %s tries version %s", u.Name, u.File.Version)}
}

// DescribeHealth returns the conditions that a new version has yet to meet.
func DescribeHealth(s *api.UpgradeState) string {
	if len(s.Missing) > 0 {
		return "waiting for: " + human.Printable(strings.Join(s.Missing, "; "))
	}
	return "all conditions are met"
}
