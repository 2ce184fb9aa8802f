package rerun

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"cistern/cross/internal/rig/rigtest"
)

// TestEvents acts out the events in FIRST, or those in SECOND if it has run before.
func TestEvents(t *testing.T) {
	events := os.Getenv("FIRST")
	if err := os.Mkdir(os.Getenv("MARKER"), 0o700); err != nil {
		events = os.Getenv("SECOND")
	}
	t.Run("subtest", func(t *testing.T) {
		for event := range strings.FieldsSeq(events) {
			switch event {
			case "setup-timeout":
				rigtest.MustSetUp(t, fmt.Errorf("the replicas are not in sync: %w", context.DeadlineExceeded))
			case "setup-error":
				rigtest.MustSetUp(t, errors.New("the gateway exited"))
			case "upstream-timeout":
				rigtest.Must(t, fmt.Errorf("timed out waiting for the records upstream: %w", context.DeadlineExceeded))
			case "loss":
				t.Error("1 lost")
			case "loss-in-cleanup":
				t.Cleanup(func() { t.Error("1 lost") })
			case "panic-in-cleanup":
				t.Cleanup(func() { panic("a bug") })
			case "skip":
				t.Skip("a tool is missing")
			}
		}
	})
}
