//go:build e2e && verify

package site

import (
	"context"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"cistern/bridge/drain"
)

// Limits for an idle site of three gateways.
const (
	maxIdlePercent = 1.0  // of a core, averaged over the gateways: the raft leader needs a third more than the others
	maxIdlePackets = 40.0 // per second, for all gateways together
)

// lateWrites is how long gateways may write after the last record. Drains save their positions after
// 10 s without records.
const lateWrites = 30 * time.Second

// maxSpans limits how often the measurement is repeated after a raft election, which can happen on a busy
// host. Each vote is written to disk.
const maxSpans = 4

// voteTimeout is how long a busy disk may take to write a vote; up to 3 s has been measured. A gateway
// reports the new term only after that.
const voteTimeout = 5 * time.Second

// Without messages, gateways write nothing to disk and use almost no CPU time or network traffic. (75 s)
func TestIdle(t *testing.T) {
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	for _, g := range s.Gateways { // each stores the reports of all gateways once in five minutes
		must(t, g.Terminate())
		must(t, g.Set("status", "report", "0s"))
		must(t, g.Start(ctx))
	}
	must(t, s.AwaitInSync(ctx))
	f := s.StartFleet(ctx, 3, interval, devicesStay, s.Gateways...)
	awaitAcked(t, s, 100)
	must(t, f.Stop())
	stopped := time.Now()
	awaitIdle(t, s)
	drained := time.Now()
	time.Sleep(lateWrites)
	type usage struct {
		written, packets int64
		cpu              time.Duration
	}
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
	span := time.Duration(normalOrLong(35, 300)) * time.Second
	var before, after []usage
	for spans := 1; ; spans++ {
		awaitLastWrite(stopped, drained, span)
		was := quorumTerm(ctx, t, s)
		before = measure()
		time.Sleep(span)
		after = measure()
		time.Sleep(voteTimeout)
		now := quorumTerm(ctx, t, s)
		if now == was {
			break
		}
		t.Logf("the quorum's term went from %d to %d in span %d", was, now, spans)
		if spans == maxSpans {
			t.Fatalf("the quorum had an election in each of %d idle spans of %s", spans, span)
		}
	}
	allCPU, allPackets := 0.0, 0.0
	for i, now := range after {
		was, g := before[i], s.Gateways[i]
		cpu := (now.cpu - was.cpu).Seconds() / span.Seconds()
		packets := float64(now.packets-was.packets) / span.Seconds()
		idle := g.Gateway.Name + ", idle for " + span.String()
		figure(t, idle+": bytes written", now.written-was.written, 0)
		t.Logf("figure: %s: %.2f percent of a core, %.1f packets sent a second", idle, 100*cpu, packets)
		allCPU, allPackets = allCPU+cpu, allPackets+packets
	}
	figure(t, "idle three-node site: percent of a core for each gateway", math.Round(10000*allCPU/3)/100, maxIdlePercent)
	figure(t, "idle three-node site: packets sent a second", math.Round(10*allPackets)/10, maxIdlePackets)
	finishAndCheck(t, s)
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
func quorumTerm(ctx context.Context, t *testing.T, s *Site) (newest uint64) {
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
