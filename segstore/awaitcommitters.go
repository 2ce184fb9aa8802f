package segstore

import (
	"context"

	"cistern/gossip/base/chans"
)

// AwaitCommitters waits until every lane's committer has finished its current commit. It writes nothing, so a
// watchdog can call it frequently. If a flush hangs, it blocks until ctx is done and returns the context's
// cause. It returns [ErrClosed] if the store is closed.
func (s *Store) AwaitCommitters(ctx context.Context) error {
	if s.closing.Load() {
		return ErrClosed
	}
	for _, ln := range s.lanes {
		if chans.Await(ctx, ln.submitAndNotify(&Group{})) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}
