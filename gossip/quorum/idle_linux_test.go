package quorum

import (
	"context"
	"sync"
	"syscall"
	"testing"
	"time"

	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// BenchmarkIdle measures the CPU time of the quorum at each of three idle gateways, which are connected by site ports
// with TLS.
func BenchmarkIdle(b *testing.B) {
	key, err := sitekey.Generate()
	if err != nil {
		b.Fatal(err)
	}
	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	s := newSite(b, 3)
	for _, name := range names(3) {
		p, err := transport.Listen("127.0.0.1:0", key, name)
		if err != nil {
			b.Fatal(err)
		}
		running.Go(func() { p.Run(ctx) })
		(&node{site: s, name: name, addr: p.Addr().String(), dir: b.TempDir()}).run(Config{Port: p})
	}
	s.formed(names(3)...)
	time.Sleep(5 * time.Second) // until the site is idle

	before := cpuTime(b)
	for b.Loop() {
		time.Sleep(30 * time.Second)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(100*(cpuTime(b)-before).Seconds()/b.Elapsed().Seconds()/3, "%core")
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
