package mqtt

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// loadEnv names the environment variable with the load generator's parameters: "address clients inflight
// messages". The generator runs in a separate process, so that the benchmark measures only the server's CPU
// time.
const loadEnv = "CISTERN_MQTT_LOAD"

const loadPayload = 256

func generateLoad() int {
	var addr string
	var clients, inflight, messages int
	if _, err := fmt.Sscan(os.Getenv(loadEnv), &addr, &clients, &inflight, &messages); err != nil {
		fmt.Println(err)
		return 1
	}
	var wg sync.WaitGroup
	failed := make(chan error, clients)
	for i := range clients {
		wg.Go(func() {
			if err := loadClient(addr, i, inflight, messages/clients); err != nil {
				failed <- err
			}
		})
	}
	wg.Wait()
	if len(failed) > 0 {
		fmt.Println(<-failed)
		return 1
	}
	return 0
}

// loadClient publishes messages and reads their acks. inflight is the maximum number of unacknowledged
// messages. If messages is 0, it stays connected until standard input is closed.
func loadClient(addr string, i, inflight, messages int) error {
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer nc.Close()
	connect := packet.Connect{Version: packet.V311, CleanStart: true, ClientID: fmt.Appendf(nil, "load-%d", i)}
	if _, err := nc.Write(connect.AppendTo(nil)); err != nil {
		return err
	}
	in := packet.NewReader(nc, 1<<20, nil)
	if _, _, err := in.Next(); err != nil {
		return err
	}
	if messages == 0 {
		fmt.Println("ready")
		os.Stdin.Read(make([]byte, 1))
		return nil
	}
	p := packet.Publish{QoS: 1, Topic: fmt.Appendf(nil, "plant/line%d/temp", i), Payload: make([]byte, loadPayload)}
	var out []byte
	for sent, acked := 0, 0; acked < messages; {
		out = out[:0]
		for sent < messages && sent-acked < inflight {
			p.PacketID = uint16(sent%60000 + 1)
			out = p.AppendTo(out, packet.V311)
			sent++
		}
		if len(out) > 0 {
			if _, err := nc.Write(out); err != nil {
				return err
			}
		}
		for first := true; first || in.Ready(); first = false {
			if _, _, err := in.Next(); err != nil {
				return err
			}
			acked++
		}
	}
	return nil
}

func startLoad(b testing.TB, g *gateway, clients, inflight, messages int) *exec.Cmd {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%s %d %d %d", loadEnv, g.addr, clients, inflight, messages))
	cmd.Stderr = os.Stderr
	return cmd
}

// intervalAppender is an Appender that commits periodically, or immediately if interval is 0. It stores
// nothing.
type intervalAppender struct {
	interval time.Duration
	mu       sync.Mutex
	pending  []uncommitted
	spare    []uncommitted
}

func (a *intervalAppender) AppendFrom(_ context.Context, _ ingest.Sender, _ metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	if a.interval == 0 {
		if c.Complete(seq, 0, nil) {
			c.Flush()
		}
		return nil
	}
	a.mu.Lock()
	a.pending = append(a.pending, uncommitted{done: c, seq: seq})
	a.mu.Unlock()
	return nil
}

func (a *intervalAppender) run(done <-chan struct{}) {
	if a.interval == 0 {
		return
	}
	tick := time.NewTicker(a.interval)
	defer tick.Stop()
	var flush []ingest.Completion
	for {
		select {
		case <-tick.C:
		case <-done:
			return
		}
		a.mu.Lock()
		records := a.pending
		a.pending, a.spare = a.spare[:0], records
		a.mu.Unlock()
		for _, w := range records {
			if w.done.Complete(w.seq, 0, nil) {
				flush = append(flush, w.done)
			}
		}
		for _, c := range flush {
			c.Flush()
		}
		flush = flush[:0]
	}
}

func cpuTime() time.Duration {
	var r syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// BenchmarkIngest measures QoS 1 messages of 256 bytes, with an Appender that stores nothing.
func BenchmarkIngest(b *testing.B) {
	for _, interval := range []time.Duration{0, 20 * time.Millisecond} {
		for _, load := range [][2]int{{1, 32}, {16, 32}, {128, 32}} {
			if interval > 0 && load[0] == 1 {
				continue // it would measure only the interval
			}
			b.Run(fmt.Sprintf("commit=%s/clients=%d/inflight=%d", interval, load[0], load[1]), func(b *testing.B) {
				app := &intervalAppender{interval: interval}
				g := start(b, func(c *setup) { c.Appender = app; c.SiteName = "bench" })
				done := make(chan struct{})
				defer close(done)
				go app.run(done)
				messages := max(b.N/load[0], 1) * load[0]
				cmd := startLoad(b, g, load[0], load[1], messages)
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				cpu := cpuTime()
				b.ResetTimer()
				if out, err := cmd.Output(); err != nil {
					b.Fatalf("%v: %s", err, out)
				}
				b.StopTimer()
				runtime.ReadMemStats(&after)
				b.ReportMetric(float64((cpuTime()-cpu).Microseconds())/float64(messages), "cpu-µs/msg")
				b.ReportMetric(float64(messages)/b.Elapsed().Seconds(), "msg/s")
				b.ReportMetric(float64(after.Mallocs-before.Mallocs)/float64(messages), "allocs/msg")
			})
		}
	}
}

// BenchmarkIdleConnections measures the memory used per idle connection.
func BenchmarkIdleConnections(b *testing.B) {
	const clients = 2000
	for range b.N {
		g := start(b)
		freeMemory()
		before := rss(b)
		cmd := startLoad(b, g, clients, 0, 0)
		stdin, err := cmd.StdinPipe()
		if err != nil {
			b.Fatal(err)
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			b.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			b.Fatal(err)
		}
		ready := bufio.NewScanner(out)
		for range clients {
			ready.Scan()
		}
		freeMemory()
		b.ReportMetric(float64(rss(b)-before)/clients/1024, "KiB/conn")
		b.ReportMetric(float64(g.Connections()), "conns")
		stdin.Close()
		cmd.Wait()
		g.stop()
	}
}

// freeMemory returns unused memory to the operating system.
func freeMemory() {
	time.Sleep(1500 * time.Millisecond) // buffers shrink after a second
	debug.FreeOSMemory()
	debug.FreeOSMemory()
}

func rss(b testing.TB) int {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		b.Skip("no /proc/self/status on this system")
	}
	_, after, _ := strings.Cut(string(status), "VmRSS:")
	n, err := strconv.Atoi(strings.Fields(after)[0])
	if err != nil {
		b.Fatal(err)
	}
	return n * 1024
}
