package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/retry"
)

// Load holds the parameters of a run.
type Load struct {
	// Addresses holds one address per server. The clients are spread across them. A single client with one
	// message in flight sends to each server in turn, so that its rate does not depend on which one is the
	// leader.
	Addresses []string

	Clients       int
	InFlight      int     // maximum number of unacknowledged messages per client
	Size          int     // payload size in bytes
	Rate          float64 // messages per second per client; if 0, each PUBACK triggers the next message
	Warmup        time.Duration
	Duration      time.Duration // not including the warm-up
	AtStartAndEnd func()        // called at the start and at the end of Duration; may be nil

	// QoS0 makes each client write InFlight messages at a time, as fast as the server reads them. Rate is
	// ignored. Nothing is acknowledged, so the Result has no messages: count them at the server.
	QoS0 bool

	dial func(address string) (net.Conn, error) // defaults to TCP
}

// Result is the outcome of a run, not including the warm-up.
type Result struct {
	Messages  int64
	Elapsed   time.Duration
	latencies []time.Duration // sorted
	sixths    [6]int64        // messages in each sixth of the run
}

// SustainedRatio returns the ratio of the rate in the last sixth of the run to the rate in the first sixth.
func (r Result) SustainedRatio() float64 { return float64(r.sixths[5]) / float64(max(1, r.sixths[0])) }

// PerSecond returns the number of messages acknowledged per second.
func (r Result) PerSecond() float64 { return float64(r.Messages) / r.Elapsed.Seconds() }

// Percentile returns the p-th percentile of the PUBACK latency.
func (r Result) Percentile(p int) time.Duration {
	if len(r.latencies) == 0 {
		return 0
	}
	return r.latencies[(len(r.latencies)-1)*p/100]
}

// payloads returns the number of distinct payloads per client. It is lower when there are many clients,
// because generating payloads is slow.
func (l Load) payloads() int { return max(1, min(512, 1<<16/max(1, l.Clients))) }

// Run connects all clients, publishes, and returns the measured rate and latencies.
func Run(ctx context.Context, l Load) (Result, error) {
	connsPerClient := 1
	if l.Clients == 1 && l.InFlight == 1 && l.Rate == 0 {
		connsPerClient = len(l.Addresses)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var connections []*client
	for i := range l.Clients * connsPerClient {
		c, err := l.connect(i)
		if err != nil {
			return Result{}, err
		}
		context.AfterFunc(ctx, func() { c.conn.Close() })
		connections = append(connections, c)
	}

	from := time.Now().Add(l.Warmup)
	until := from.Add(l.Duration)
	var (
		running sync.WaitGroup
		tallies = slices.Repeat([]tally{{from: from, until: until}}, l.Clients)
		failed  = make([]error, l.Clients)
	)
	for i := range l.Clients {
		running.Go(func() {
			switch {
			case l.QoS0:
				failed[i] = connections[i].publishQoS0(l.InFlight, until)
			case l.Rate > 0:
				offset := time.Duration(float64(time.Second) / l.Rate * float64(i) / float64(l.Clients))
				failed[i] = connections[i].publishAtRate(l.Rate, offset, &tallies[i])
			default:
				failed[i] = publishAll(connections[i:i+connsPerClient], &tallies[i])
			}
		})
	}
	l.waitUntil(ctx, from)
	l.waitUntil(ctx, until)
	running.Wait()
	return sum(tallies, l.Duration), cmp.Or(ctx.Err(), cmp.Or(failed...))
}

// tally counts the messages of one client that are acknowledged between from and until.
type tally struct {
	from, until time.Time
	latencies   []time.Duration
	sixths      [6]int64
}

func (t *tally) add(ackedAt time.Time, latency time.Duration) {
	if ackedAt.Before(t.from) || !ackedAt.Before(t.until) {
		return
	}
	t.latencies = append(t.latencies, latency)
	t.sixths[6*ackedAt.Sub(t.from)/t.until.Sub(t.from)]++
}

func sum(tallies []tally, elapsed time.Duration) Result {
	r := Result{Elapsed: elapsed}
	for _, t := range tallies {
		r.latencies = append(r.latencies, t.latencies...)
		for i, n := range t.sixths {
			r.sixths[i] += n
		}
	}
	slices.Sort(r.latencies)
	r.Messages = int64(len(r.latencies))
	return r
}

func (l Load) connect(n int) (*client, error) {
	dial := l.dial
	if dial == nil {
		dial = func(address string) (net.Conn, error) { return net.DialTimeout("tcp", address, responseTimeout) }
	}
	conn, err := dial(l.address(n))
	if err != nil {
		return nil, err
	}
	id := fmt.Sprintf("load-%d", n)
	topic := fmt.Sprintf("plant/line%d/press%d", n%8, n)
	return connect(conn, responseTimeout, id, topic, l.InFlight, Records(n, l.payloads(), l.Size))
}

func (l Load) address(client int) string { return l.Addresses[client%len(l.Addresses)] }

// waitUntil sleeps until t and then calls AtStartAndEnd.
func (l Load) waitUntil(ctx context.Context, t time.Time) {
	_ = retry.Sleep(ctx, time.Until(t)) // Run returns the context's error
	if l.AtStartAndEnd != nil {
		l.AtStartAndEnd()
	}
}

// publishAll keeps the window full by sending a new PUBLISH for each PUBACK. It uses the connections
// round-robin. If there is more than one, the window size must be 1.
func publishAll(connections []*client, t *tally) error {
	var ids []uint16
	for id := 1; id < len(connections[0].sent); id++ {
		ids = append(ids, uint16(id))
	}
	for n, now := 0, time.Now(); now.Before(t.until); n++ {
		c := connections[n%len(connections)]
		for _, id := range ids {
			c.queue(id, now)
		}
		if err := c.flush(); err != nil {
			return err
		}
		var err error
		if ids, err = c.acks(ids[:0]); err != nil {
			return err
		}
		now = time.Now()
		for _, id := range ids {
			t.add(now, c.latency(id, now))
		}
	}
	return nil
}

// publishQoS0 writes batches of messages until the deadline, which may cut the last one short.
func (c *client) publishQoS0(batch int, deadline time.Time) error {
	_ = c.conn.SetWriteDeadline(deadline)
	for {
		for range batch {
			c.queue(0, time.Time{})
		}
		if err := c.flush(); errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// publishAtRate publishes at the given rate with one message in flight. A late PUBACK delays the next
// message, but that message's latency is still measured from the time it was due.
func (c *client) publishAtRate(rate float64, offset time.Duration, t *tally) error {
	interval := time.Duration(float64(time.Second) / rate)
	now := time.Now()
	for due := now.Add(offset); due.Before(t.until) && now.Before(t.until); due = due.Add(interval) {
		time.Sleep(time.Until(due))
		c.queue(1, due)
		if err := c.flush(); err != nil {
			return err
		}
		if _, err := c.acks(nil); err != nil {
			return err
		}
		now = time.Now()
		t.add(now, c.latency(1, now))
	}
	return nil
}
