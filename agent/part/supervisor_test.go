package part

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestSupervisorStopsLastPartFirst(t *testing.T) {
	s := NewSupervisor(slog.New(slog.DiscardHandler))
	var ended []string // no lock needed: the parts exit one at a time
	for _, id := range []ID{Journal, Drain, MQTT} {
		s.Start(id, func(ctx context.Context) error {
			<-ctx.Done()
			ended = append(ended, id.String())
			return ctx.Err()
		})
	}
	if err := s.StopAll(time.Minute); err != nil {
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
		s := NewSupervisor(slog.New(slog.DiscardHandler))
		s.Start(Journal, func(ctx context.Context) error { <-ctx.Done(); return nil })
		s.Start(Drain, run)
		if err := <-s.failed; err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
		if err := s.StopAll(time.Minute); err != nil {
			t.Errorf("stop: %v", err)
		}
	}
}

func TestSupervisorSkipsHangingPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSupervisor(slog.New(slog.DiscardHandler))
		release := make(chan struct{})
		saved := false
		s.Start(Journal, func(ctx context.Context) error { <-ctx.Done(); saved = true; return nil })
		s.Start(MQTT, func(context.Context) error { <-release; return nil })
		began := time.Now()
		err := s.StopAll(10 * time.Second)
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
	s := NewSupervisor(slog.New(slog.DiscardHandler))
	s.Start(Drain, func(ctx context.Context) error { <-ctx.Done(); return errors.New("cursor not saved") })
	const want = "stopping drain: cursor not saved"
	if err := s.StopAll(time.Minute); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestSupervisorStopsOneStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSupervisor(slog.New(slog.DiscardHandler))
		ended := make(chan ID, 4)
		for _, id := range []ID{Relay, Drain, Status, Sessions} {
			s.Start(id, func(ctx context.Context) error { <-ctx.Done(); ended <- id; return nil })
		}
		s.CancelEarly()
		synctest.Wait()
		if err := s.Stop(time.Minute, Servers); err != nil {
			t.Fatal(err)
		}
		if err := s.StopAll(time.Minute); err != nil {
			t.Fatal(err)
		}
		got := []ID{<-ended, <-ended, <-ended, <-ended}
		if want := []ID{Status, Sessions, Relay, Drain}; !slices.Equal(got, want) {
			t.Errorf("exited %v, want %v", got, want)
		}
	})
}
