package retry

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestBackoff(t *testing.T) {
	b := Backoff{Min: time.Second, Max: 5 * time.Second}
	exact := b
	for range 2 {
		for _, most := range []time.Duration{1, 2, 4, 5, 5} {
			most *= time.Second
			if d := b.Next(); d < most/2 || d > most {
				t.Errorf("delay of %v, want %v to %v", d, most/2, most)
			}
			if d := exact.NextExact(); d != most {
				t.Errorf("exact delay of %v, want %v", d, most)
			}
		}
		b.Reset()
		exact.Reset()
	}
}

func TestAccept(t *testing.T) {
	for _, r := range []struct {
		name     string
		errs     []error // returned by the listener; the last one repeats
		want     error
		min, max int // expected number of reported failures
	}{
		{"descriptors become free", []error{syscall.EMFILE, syscall.EMFILE, nil}, nil, 2, 2},
		{"listener is closed", []error{syscall.EMFILE, net.ErrClosed}, net.ErrClosed, 1, 1},
		{"context is canceled after a minute", []error{syscall.EMFILE}, syscall.EMFILE, 60, 130},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			failures := 0
			accept := func() (net.Conn, error) { return nil, r.errs[min(failures, len(r.errs)-1)] }
			_, err := Accept(ctx, accept, func(error) { failures++ })
			if !errors.Is(err, r.want) || failures < r.min || failures > r.max {
				t.Errorf("%s: got %v after %d failures, want %v after %d to %d", r.name, err, failures, r.want, r.min, r.max)
			}
		})
	}
}

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		if err := Sleep(t.Context(), time.Minute); err != nil || time.Since(start) != time.Minute {
			t.Errorf("got %v after %v, want no error after 1m", err, time.Since(start))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		b := Backoff{Min: time.Hour, Max: time.Hour}
		if err := b.Sleep(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		if err := Sleep(ctx, 0); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
	})
}

// Tickers with the same interval tick at the same time, whenever they were started.
func TestTickersTickTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, d := range []time.Duration{250 * time.Millisecond, time.Second} {
			time.Sleep(170 * time.Millisecond)
			ticker := NewTicker(d)
			defer ticker.Stop()
			for range 3 {
				if at := <-ticker.C; at.UnixNano()%int64(d) != 0 {
					t.Errorf("got a tick of %s at %s, want a multiple", d, at.Format(time.RFC3339Nano))
				}
			}
			if next := UntilNext(d); next != d {
				t.Errorf("the next tick of %s is in %s, want %s", d, next, d)
			}
		}
	})
}
