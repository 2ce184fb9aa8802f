package downlink

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// A site that never learns the time refuses orders with an expiry. Only the first one waits for it.
func TestWaitForTheTimeEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := New(Config{Now: func() (time.Time, bool) { return time.Now(), false }, Logger: slog.New(slog.DiscardHandler)})
		in, began := &Inbox{d: d, open: batch.NewBuilder(metadata.CodecNone)}, time.Now()
		for range 2 {
			if _, err := in.awaitTime(t.Context()); !errors.Is(err, errNoTime) || time.Since(began) != timeWaitMax {
				t.Errorf("got %v after %s, want %v after %s", err, time.Since(began), errNoTime, timeWaitMax)
			}
		}
	})
}
