package gossip

import (
	"syscall"
	"testing"
	"time"
)

// BenchmarkIdle measures the packet rate and CPU usage, in percent of a core, of each of three idle gateways.
// Half of the packets are probes and half are responses.
//
//	go test -run '^$' -bench Idle -benchtime 1x ./gossip
func BenchmarkIdle(b *testing.B) {
	for name, p := range map[string]Profile{"wired": Wired(), "wifi": Wifi()} {
		b.Run(name, func(b *testing.B) {
			k := newKey(b)
			all := []*gateway{start(b, Config{Name: "a", Key: k, Profile: p})}
			for _, name := range []string{"b", "c"} {
				all = append(all, start(b, Config{Name: name, Key: k, Profile: p, Join: []string{all[0].Addr()}}))
			}
			for _, g := range all {
				g.seesState("b", Alive)
				g.seesState("c", Alive)
			}
			time.Sleep(time.Second) // let the joins propagate
			const d = 10 * time.Second
			packets := func() (n int64) {
				for _, g := range all {
					sent, _ := g.Packets()
					n += sent
				}
				return n
			}
			cpu := func() time.Duration {
				var r syscall.Rusage
				if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
					b.Fatal(err)
				}
				return time.Duration(r.Utime.Nano() + r.Stime.Nano())
			}
			packetsBefore, cpuBefore := packets(), cpu()
			for b.Loop() {
				time.Sleep(d)
			}
			seconds := b.Elapsed().Seconds() * float64(len(all))
			b.ReportMetric(float64(packets()-packetsBefore)/seconds, "packets/s")
			b.ReportMetric(100*(cpu()-cpuBefore).Seconds()/seconds, "%core")
		})
	}
}
