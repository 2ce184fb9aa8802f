package segstore

import "context"

// AwaitCommitters returns when the committer of every lane has ended its current commit. It writes
// nothing, so that a watchdog can call it often. If a flush hangs, AwaitCommitters waits until ctx
// ends. If the store is closed it returns ErrClosed.
func (s *Store) AwaitCommitters(ctx context.Context) error {
	for _, l := range s.lanes {
		ended := make(chan struct{})
		if !l.submit(&Group{Done: func(*Group) { close(ended) }}) {
			return ErrClosed
		}
		select {
		case <-ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
