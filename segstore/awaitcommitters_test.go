package segstore

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
)

// AwaitCommitters writes nothing, and returns an error while a committer hangs.
func TestAwaitCommitters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _, g := faultyStore(t)
		mustAppend(t, g, "x")
		written := s.Stats().BytesWritten
		for range 3 {
			await.NoError(t, s.AwaitCommitters(t.Context()))
		}
		if now := s.Stats().BytesWritten; now != written {
			t.Errorf("three checks wrote %d bytes, want none", now-written)
		}

		// Blocking in Done blocks the committer, just as a hung flush would.
		reached, release := make(chan struct{}), make(chan struct{})
		s.Submit(&Group{Entries: []Entry{{Log: g, Batch: makeBatch(t, "y")}}, Done: func(*Group) { close(reached); <-release }})
		<-reached
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := s.AwaitCommitters(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("while the committer hangs: got %v, want DeadlineExceeded", err)
		}
		close(release)
		if err := s.AwaitCommitters(t.Context()); err != nil {
			t.Errorf("after the committer continued: got %v, want no error", err)
		}
		await.NoError(t, s.Close())
		if err := s.AwaitCommitters(t.Context()); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}
