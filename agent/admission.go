package agent

import (
	"context"
	"time"

	"cistern/agent/api"
)

// How long a gateway waits for its site's tables after a restart, before it uses what it has.
const (
	catchUpTimeout     = 5 * time.Second
	slowCatchUpTimeout = 25 * time.Second // in addition, for the users and the site config, if the quorum is reachable
)

// awaitAdmission waits for the site, and decides whether this process admits clients. The rule for all
// protocols is that a gateway admits them only under a committed site config and committed users.
//
// A gateway that can't run the committed site config does all its other work, but opens no listeners. The
// decision holds for the life of the process: rollout.SiteConfig restarts the gateway when it has to change.
func (a *Agent) awaitAdmission(ctx context.Context) error {
	if err := a.site.Await(ctx); err != nil {
		return err
	}
	switch {
	case !a.hasPeers():
	case a.site.HasCaughtUp():
		a.catchUpAfterRestart(ctx)
	default:
		a.catchUpFirstTime(ctx)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	a.refusesClients.Store(a.siteConfig != nil && !a.siteConfig.DecideAdmission())
	return nil
}

// admitsClients reports whether the gateway has opened its listeners.
func (a *Agent) admitsClients() bool { return a.mqtt.Load() != nil && !a.refusesClients.Load() }

// catchUpAfterRestart waits for the changes that the gateway has missed. If the site does not supply them, the
// gateway goes on with what it last knew to be committed.
func (a *Agent) catchUpAfterRestart(ctx context.Context) {
	if a.catchUp(ctx, catchUpTimeout) == nil {
		return
	}
	if a.site.RaftLeader() != "" {
		_ = a.catchUp(ctx, slowCatchUpTimeout)
	}
}

// catchUpFirstTime waits until the gateway has caught up or ctx is canceled. Its tables may be empty or
// incomplete, so it has nothing to fall back on.
func (a *Agent) catchUpFirstTime(ctx context.Context) {
	for a.catchUp(ctx, api.ElectionGrace) != nil {
		if ctx.Err() != nil {
			return
		}
		a.awaitsSite.Store(true)
	}
	a.awaitsSite.Store(false)
	if err := a.site.SetCaughtUp(); err != nil {
		a.log.Warn("this gateway will need its site again at the next start", "error", err)
	}
}

// catchUp waits until the gateway has the site's current users and site config. It returns a context error.
func (a *Agent) catchUp(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := a.userStore.AwaitCaughtUp(ctx); err != nil || a.siteConfig == nil {
		return err
	}
	return a.siteConfig.AwaitCaughtUp(ctx)
}
