package loglimit

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestLogger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		c := New(slog.New(slog.NewTextHandler(&out, nil)))
		for i := range 100 {
			c.Warn("it happened", "i", i)
			c.Warn("something else")
		}
		time.Sleep(logInterval)
		c.Warn("it happened", "i", 100)
		if n := strings.Count(out.String(), "\n"); n != 3 {
			t.Errorf("%d lines, want 3:\n%s", n, &out)
		}
		if want := fmt.Sprintf("skipped_since_last=%d", 99); !strings.Contains(out.String(), want) {
			t.Errorf("%s is missing:\n%s", want, &out)
		}
	})
}

func TestLoggerLogsSkippedLinesAtDebug(t *testing.T) {
	var out bytes.Buffer
	l := New(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
	l.Log("kind", slog.LevelError, "first")
	l.Log("kind", slog.LevelError, "second")
	for _, want := range []string{"level=ERROR msg=first", "level=DEBUG msg=second"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%s is missing:\n%s", want, &out)
		}
	}
}

func TestLoggerIsBounded(t *testing.T) {
	l := New(slog.New(slog.DiscardHandler))
	for i := range 3 * maxLogKinds {
		l.Warn(fmt.Sprint("kind ", i))
	}
	if len(l.kinds) > maxLogKinds {
		t.Errorf("%d kinds are stored, want at most %d", len(l.kinds), maxLogKinds)
	}
}
