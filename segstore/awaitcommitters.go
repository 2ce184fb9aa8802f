package segstore

import (
	"context"

	"cistern/gossip/base/chans"
)

// AwaitCommitters waits until every lane's committer has finished its current commit. It writes nothing, so a
// watchdog can call it frequently. If a flush hangs, it blocks until ctx is done and returns the context's
// cause. It returns [ErrClosed] if the store is closed.
func (s *Store) AwaitCommitters(ctx context.Context) error {
	for _, ln := range s.lanes {
		ended := make(chan struct{})
		if !ln.submit(&Group{Done: func(*Group) { close(ended) }}) {
			return ErrClosed
		}
		if chans.Await(ctx, ended) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}
