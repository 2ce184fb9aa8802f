package drain

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

func TestDeniedOptionalStreamIsQuiet(t *testing.T) {
	for stream, want := range map[string]struct {
		delay  time.Duration
		errors int
	}{"optional": {StoppedRetry, 0}, "mqtt": {DeniedRetry, 1}} {
		var log strings.Builder
		d := New(Config{IsOptional: func(stream string) bool { return stream == "optional" }})
		f := &flow{partition: &partition{d: d, id: metadata.PartitionID{Stream: stream}, logger: slog.New(slog.NewTextHandler(&log, nil))}}
		var delay time.Duration
		for range 10 {
			delay = f.planRetry(&Error{Kind: Denied, Err: errors.New("no permission")})
		}
		if logged := strings.Count(log.String(), "level=ERROR"); delay != want.delay || logged != want.errors {
			t.Errorf("%s: got a delay of %s and %d errors in the log, want %s and %d", stream, delay, logged, want.delay, want.errors)
		}
	}
}
