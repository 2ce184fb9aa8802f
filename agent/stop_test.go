package agent

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/agent/health"
	"cistern/firmware/board"
	"cistern/gossip/base/await"
)

// Even if every step hangs, the stop after a power failure ends before a UPS is empty.
func TestPowerFailLimitsFitUPS(t *testing.T) {
	useReleasedLimits(t, limits...)
	const ups = 10 * time.Second // docs/guides/board.md
	l := powerFailStop
	closed := 4*l.part + l.commit + 2*l.site + l.store // see Agent.stop
	if saved := closed + l.store; saved > ups {
		t.Errorf("the stop may take %s, want %s or less", saved, ups)
	}
}

func TestRunWithTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failed := errors.New("failed")
		if err := runWithTimeout(time.Second, "a step", func() error { return failed }); !errors.Is(err, failed) {
			t.Errorf("got %v, want the step's error", err)
		}
		began := time.Now()
		err := runWithTimeout(time.Second, "a step", func() error { <-t.Context().Done(); return nil })
		if took := time.Since(began); err == nil || took != time.Second {
			t.Errorf("a step that hangs: got %v after %s, want an error after 1s", err, took)
		}
	})
}

// BenchmarkPowerFail measures the time from a power failure until the journal is closed, with the timeouts of a release.
func BenchmarkPowerFail(b *testing.B) {
	useReleasedLimits(b, limits...)
	measure := func(b *testing.B, fail func() *api.PowerFail) {
		var sum, longest float64
		for b.Loop() {
			p := fail()
			if p == nil || !p.Clean {
				b.Fatalf("got the power failure %+v, want a clean one", p)
			}
			sum, longest = sum+p.CleanSeconds, max(longest, p.CleanSeconds)
		}
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(1000*sum/float64(b.N), "mean-ms")
		b.ReportMetric(1000*longest, "longest-ms")
	}
	b.Run("under load", func(b *testing.B) {
		measure(b, func() *api.PowerFail {
			g := startBoardGateway(b, "", nil)
			g.failUnderLoad()
			await.NoError(b, g.stop()) // it saves the time after the LED shows that the journal is closed
			return health.LastPowerFail(g.config.Gateway.Data)
		})
	})
	b.Run("stalled device", func(b *testing.B) {
		measure(b, startBoardGateway(b, "", nil).failWithStalledDevice)
	})
	b.Run("two-node site", func(b *testing.B) {
		g := startSite(b)
		defer g.g0.removeG1(b)
		measure(b, func() *api.PowerFail {
			defer g.start(2)
			return g.stopFor(board.PowerFailed)
		})
	})
}
