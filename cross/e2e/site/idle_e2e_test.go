//go:build e2e && verify

package site

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"cistern/agent/admin/audit"
	"cistern/bridge/drain"
)

// maxIdlePackets limits the packets per second of three idle gateways together. They send 27 to 32.
const maxIdlePackets = 37.0

// lateWrites is how long gateways may write after the last record. Drains save their positions after
// a few seconds without records.
const lateWrites = 30 * time.Second

// maxSpans limits how often the measurement is repeated after a raft election, which can happen on a busy
// host. Each vote is written to disk.
const maxSpans = 4

// voteTimeout is how long a busy disk may take to write a vote; up to 3 s has been measured. A gateway
// reports the new term only after that.
const voteTimeout = 5 * time.Second

// Without messages, gateways write nothing to disk and send few packets. (75 s)
//
// It does not run in parallel: beside other sites on two cores, up to 44 packets per second were measured.
func TestIdle(t *testing.T) {
	s := startIdleSite(t)
	packets := 0.0
	for i, u := range measureIdle(t, s) {
		if u.written != 0 {
			t.Errorf("%s wrote %d bytes in %s, want 0", s.Gateways[i].Gateway.Name, u.written, idleSpan)
		}
		packets += float64(u.packets) / idleSpan.Seconds()
	}
	t.Logf("%.1f packets per second", packets)
	if packets > maxIdlePackets {
		t.Errorf("got %.1f packets per second, want %.0f or fewer", packets, maxIdlePackets)
	}
	finishAndCheck(t, s)
}

// BenchmarkIdle measures the CPU time and the packets of three idle gateways together.
func BenchmarkIdle(b *testing.B) {
	var cpu, packets float64
	for b.Loop() {
		s := startIdleSite(b)
		for _, u := range measureIdle(b, s) {
			cpu, packets = cpu+u.cpu.Seconds(), packets+float64(u.packets)
		}
		killAll(s.Gateways...)
	}
	seconds := float64(b.N) * idleSpan.Seconds()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(100*cpu/seconds, "%core")
	b.ReportMetric(packets/seconds, "packets/s")
}

// startIdleSite starts a site without reports, which each gateway would store once in five minutes.
func startIdleSite(t testing.TB) *Site {
	return startSiteWith(t, 3, &Site{toml: Stream(3, 2), report: "0s"})
}

// idleSpan is the duration of a measurement.
var idleSpan = time.Duration(normalOrLong(35, 300)) * time.Second

// usage is what a gateway has used.
type usage struct {
	written, packets int64 // bytes written to disk, and packets sent
	cpu              time.Duration
}

// measureIdle publishes some messages to a new site, and returns what each gateway uses in an idleSpan afterward.
func measureIdle(t testing.TB, s *Site) (used []usage) {
	ctx := t.Context()
	f := s.StartFleet(ctx, 3, interval, devicesStay, s.Gateways...)
	awaitAcked(t, s, 100)
	must(t, f.Stop())
	stopped := time.Now()
	awaitIdle(t, s)
	drained := time.Now()
	time.Sleep(lateWrites)
	updateAccessTimes(t, s)
	measure := func() (all []usage) {
		for _, g := range s.Gateways {
			u, err := g.Process().Usage()
			must(t, err)
			packets, err := g.Sent()
			must(t, err)
			written, err := writeBytes(g.Process().PID())
			must(t, err)
			all = append(all, usage{written, packets, u.CPU})
		}
		return all
	}
	var before, after []usage
	for spans := 1; ; spans++ {
		awaitLastWrite(stopped, drained, idleSpan)
		was := quorumTerm(ctx, t, s)
		before = measure()
		time.Sleep(idleSpan)
		after = measure()
		time.Sleep(voteTimeout)
		now := quorumTerm(ctx, t, s)
		if now == was {
			break
		}
		t.Logf("the quorum's term went from %d to %d in span %d", was, now, spans)
		if spans == maxSpans {
			t.Fatalf("the quorum had an election in each of %d idle spans of %s", spans, idleSpan)
		}
	}
	for i, was := range before {
		now := after[i]
		used = append(used, usage{now.written - was.written, now.packets - was.packets, now.cpu - was.cpu})
	}
	return used
}

// updateAccessTimes lists each audit directory, as its gateway does at every full minute. With relatime, the first listing
// after a change updates the access time, and ext4 without a journal counts that as 4096 bytes written by the reader.
func updateAccessTimes(t testing.TB, s *Site) {
	for _, g := range s.Gateways {
		_, err := os.ReadDir(filepath.Join(g.Data, audit.Dir))
		must(t, err)
	}
}

// awaitLastWrite waits if the next span would include the last write of a drain. A drain
// writes once more after drain.SettleAfter without records.
func awaitLastWrite(stopped, drained time.Time, span time.Duration) {
	from, to := stopped.Add(drain.SettleAfter), drained.Add(drain.SettleAfter+lateWrites)
	if now := time.Now(); now.Add(span).After(from) && now.Before(to) {
		time.Sleep(to.Sub(now))
	}
}

// quorumTerm returns the highest raft term that a gateway reports.
func quorumTerm(ctx context.Context, t testing.TB, s *Site) (newest uint64) {
	t.Helper()
	for _, g := range s.Gateways {
		d, err := g.quickStatus(ctx)
		must(t, err)
		newest = max(newest, d.Site.Quorum.Term)
	}
	return newest
}

// writeBytes returns the number of bytes that a process has written to block devices.
func writeBytes(pid int) (int64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if number, ok := strings.CutPrefix(line, "write_bytes: "); ok {
			return strconv.ParseInt(strings.TrimSpace(number), 10, 64)
		}
	}
	return 0, fmt.Errorf("/proc/%d/io: no write_bytes in %q", pid, text)
}
