package agent

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/part"
)

func TestSupervisorStopsLastPartFirst(t *testing.T) {
	s := newSupervisor(slog.New(slog.DiscardHandler))
	var ended []string // no lock needed: the parts exit one at a time
	for _, id := range []part.ID{part.Journal, part.Drain, part.MQTT} {
		s.start(id, func(ctx context.Context) error {
			<-ctx.Done()
			ended = append(ended, id.String())
			return ctx.Err()
		})
	}
	if err := s.stopAll(time.Minute); err != nil {
		t.Fatal(err)
	}
	if want := []string{"mqtt", "drain", "journal"}; !slices.Equal(ended, want) {
		t.Errorf("exited %v, want %v", ended, want)
	}
}

func TestSupervisorReportsFirstFailure(t *testing.T) {
	broken := errors.New("broken")
	for want, run := range map[string]func(context.Context) error{
		"drain: broken":              func(context.Context) error { return broken },
		"drain: exited unexpectedly": func(context.Context) error { return nil },
	} {
		s := newSupervisor(slog.New(slog.DiscardHandler))
		s.start(part.Journal, func(ctx context.Context) error { <-ctx.Done(); return nil })
		s.start(part.Drain, run)
		if err := <-s.failed; err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
		if err := s.stopAll(time.Minute); err != nil {
			t.Errorf("stop: %v", err)
		}
	}
}

func TestSupervisorSkipsHangingPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSupervisor(slog.New(slog.DiscardHandler))
		release := make(chan struct{})
		saved := false
		s.start(part.Journal, func(ctx context.Context) error { <-ctx.Done(); saved = true; return nil })
		s.start(part.MQTT, func(context.Context) error { <-release; return nil })
		began := time.Now()
		err := s.stopAll(10 * time.Second)
		if want := "stopping mqtt: it did not stop within 10s"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
		if time.Since(began) != 10*time.Second || !saved {
			t.Errorf("the stop took %s, and the journal was saved: %v; want 10s, true", time.Since(began), saved)
		}
		close(release)
	})
}

func TestSupervisorReturnsStopErrors(t *testing.T) {
	s := newSupervisor(slog.New(slog.DiscardHandler))
	s.start(part.Drain, func(ctx context.Context) error { <-ctx.Done(); return errors.New("cursor not saved") })
	const want = "stopping drain: cursor not saved"
	if err := s.stopAll(time.Minute); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestSupervisorStopsOneStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSupervisor(slog.New(slog.DiscardHandler))
		ended := make(chan part.ID, 4)
		for _, id := range []part.ID{part.Relay, part.Drain, part.Status, part.Sessions} {
			s.start(id, func(ctx context.Context) error { <-ctx.Done(); ended <- id; return nil })
		}
		s.cancelEarly()
		synctest.Wait()
		if err := s.stop(time.Minute, part.Servers); err != nil {
			t.Fatal(err)
		}
		if err := s.stopAll(time.Minute); err != nil {
			t.Fatal(err)
		}
		got := []part.ID{<-ended, <-ended, <-ended, <-ended}
		if want := []part.ID{part.Status, part.Sessions, part.Relay, part.Drain}; !slices.Equal(got, want) {
			t.Errorf("exited %v, want %v", got, want)
		}
	})
}
