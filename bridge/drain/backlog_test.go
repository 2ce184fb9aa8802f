package drain

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/status"
	"cistern/gossip/base/testsize"
)

// load describes a workload and a link. Times are in seconds from the start.
type load struct {
	backlog   int             // records at the start
	in        func(s int) int // records per second, a multiple of 10
	out       func(s int) int // records per second that the link carries; 0 means it is down
	roundTrip time.Duration   // defaults to 100 ms
	batch     int             // Traits.PreferredBytes; 0 disables merging, so each batch holds 100 ms of records
	fails     bool            // every second batch fails
	read      time.Duration   // duration of each log read
	config    Config          // of the drain
	limit     int64           // bytes per second
	at        map[int]func(*testDrain)
}

func steady(n int) func(int) int { return func(int) int { return n } }

// during returns a rate that is inside between the seconds from and to, and outside at all other times.
func during(from, to, inside, outside int) func(int) int {
	return func(s int) int {
		if from <= s && s < to {
			return inside
		}
		return outside
	}
}

// slowLog is a log on a slow disk.
type slowLog struct {
	*fakeLog
	delay time.Duration
}

func (l slowLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	if l.delay > 0 {
		time.Sleep(l.delay)
		maxSize = 1
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, b := range l.batches {
		wanted := i+1 == len(l.batches) || baseOffset(l.batches[i+1]) > offset
		if wanted && len(buf) > 0 && len(buf)+len(b) > maxSize {
			break
		}
		if wanted {
			buf = append(buf, b...)
		}
	}
	return buf, nil
}

func baseOffset(b []byte) int64 { return int64(binary.BigEndian.Uint64(b)) }

// run runs the load in virtual time and returns PartitionDrain.Behind for each second.
func (l load) run(t *testing.T, seconds int) (all []*status.BacklogGrowth) {
	const step, valueBytes = 100 * time.Millisecond, 20
	log, sink := newFakeLog(t, 0, 0), &fakeSink{traits: Traits{PreferredBytes: l.batch}}
	log.fresh = true
	add := func(records int) {
		if records > 0 {
			log.append(t, slices.Repeat([]int{valueBytes}, records)...)
		}
	}
	for range l.backlog / 100 {
		add(100)
	}
	l.config.Sink = sink
	if l.limit > 0 {
		l.config.Limiter = pace.New(pace.Config{BytesPerSecond: l.limit})
		t.Cleanup(l.config.Limiter.Close)
	}
	d := startDrainOf(t, slowLog{log, l.read}, newFakeState(nil), ProducerSession{}, l.config)

	var queue []*sentBatch // batches waiting for the link
	carried, responded, downSince := 0.0, 0, time.Time{}
	for s := range seconds {
		if event := l.at[s]; event != nil {
			event(d)
		}
		for range time.Second / step {
			add(l.in(s) / 10)
			queue = append(queue, sink.take()...)
			carried += float64(l.out(s)) * step.Seconds()
			for len(queue) > 0 && carried >= float64(queue[0].next-queue[0].base) {
				b := queue[0]
				queue, carried = queue[1:], carried-float64(b.next-b.base)
				var err error
				if responded++; l.fails && responded%2 == 0 {
					err = errors.New("not enough replicas")
				}
				time.AfterFunc(cmp.Or(l.roundTrip, step)+time.Duration(responded), func() { b.done(-1, err) })
			}
			if len(queue) == 0 {
				carried = 0
			}
			time.Sleep(step)
		}
		if l.out(s) > 0 {
			downSince = time.Now()
		}
		if s%5 == 4 {
			uplink := status.Uplink{State: status.UplinkUp}
			if time.Since(downSince) >= 10*time.Second {
				uplink = status.Uplink{State: status.UplinkDown, Since: downSince}
			}
			d.SampleBacklogs(uplink)
		}
		all = append(all, d.Status().Partitions[0].Behind)
	}
	return all
}

func TestNoWarningWhileKeepingUp(t *testing.T) {
	testsize.SkipIfShort(t)
	const large = 64 << 10
	for name, l := range map[string]load{
		"satellite link":                {in: steady(100), out: steady(1000), roundTrip: 600 * time.Millisecond, batch: large},
		"rising rate":                   {in: func(s int) int { return 10 + 10*s }, out: steady(1e5), roundTrip: time.Second, batch: large},
		"burst":                         {in: during(30, 45, 1000, 100), out: steady(150), batch: large},
		"polling":                       {in: func(s int) int { return during(0, 1, 1000, 0)(s % 10) }, out: steady(110), batch: 2 << 10},
		"burst on a very slow link":     {in: during(10, 12, 5000, 10), out: steady(50), batch: large},
		"backlog that shrinks slowly":   {backlog: 20_000, in: steady(100), out: steady(110), batch: large},
		"batches that take 50 s":        {backlog: 20_000, in: steady(10), out: steady(50), batch: large},
		"backlog behind a rate limit":   {backlog: 20_000, in: steady(10), out: steady(1e5), batch: large, limit: 200},
		"stall of 9 s":                  {in: steady(100), out: during(31, 40, 0, 120), batch: large},
		"stall of 13 s":                 {in: steady(100), out: during(31, 44, 0, 120), batch: large},
		"outage":                        {in: steady(100), out: during(30, 90, 0, 120), batch: large},
		"linger":                        {in: steady(10), out: steady(1000), batch: large, config: Config{Linger: 40 * time.Second}},
		"linger, and batches that fill": {in: steady(100), out: steady(1000), batch: large, config: Config{Linger: time.Minute}},
		"pause": {in: steady(100), out: steady(120), batch: large, at: map[int]func(*testDrain){
			20: func(d *testDrain) { go d.Pause(context.Background(), testPartition, true) },
			80: func(d *testDrain) { go d.Pause(context.Background(), testPartition, false) },
		}},
	} {
		runInBubble(t, name, func(t *testing.T) {
			for s, b := range l.run(t, 200) {
				if b != nil {
					t.Fatalf("falling behind after %d s: %+v", s, *b)
				}
			}
		})
	}
}

func TestFallingBehind(t *testing.T) {
	const large = 64 << 10
	awaiting := func(b *status.BacklogGrowth) float64 { return b.AwaitingAck }
	for name, test := range map[string]struct {
		load
		within   int                                 // seconds by which the warning must appear and stay
		fraction func(*status.BacklogGrowth) float64 // the activity that must take the largest fraction of the time
	}{
		"window":                   {load{in: steady(100), out: steady(1e5), roundTrip: time.Second}, 30, awaiting},
		"bandwidth":                {load{in: steady(100), out: steady(50), batch: large}, 60, awaiting},
		"backlog and slow batches": {load{backlog: 20_000, in: steady(200), out: steady(50), batch: large}, 60, awaiting},
		"whole backlog in flight":  {load{in: steady(100), out: steady(30), batch: 1 << 20}, 60, awaiting},
		"outage in between":        {load{in: steady(100), out: during(50, 70, 0, 50)}, 30, awaiting},
		"small excess":             {load{in: steady(100), out: steady(97), batch: 4 << 10}, 330, awaiting},
		"recurring bursts":         {load{in: func(s int) int { return during(0, 5, 1000, 0)(s % 40) }, out: steady(80), batch: 4 << 10}, 330, awaiting},
		"polling every 10 s":       {load{in: func(s int) int { return during(0, 1, 1000, 0)(s % 10) }, out: steady(30), batch: 2 << 10}, 70, awaiting},
		"polling every 20 s":       {load{in: func(s int) int { return during(0, 1, 1000, 0)(s % 20) }, out: steady(30), batch: 2 << 10}, 130, awaiting},
		"rate limit":               {load{in: steady(100), out: steady(1e5), limit: 1000}, 30, func(b *status.BacklogGrowth) float64 { return b.Paced }},
		"slow disk":                {load{in: steady(100), out: steady(1e5), read: 250 * time.Millisecond}, 35, func(b *status.BacklogGrowth) float64 { return b.Preparing }},
		"wrong clock": {load{in: steady(100), out: steady(50), config: Config{Now: func() time.Time {
			return time.Now().AddDate(0, 0, -time.Now().Second()/7)
		}}}, 30, awaiting},
	} {
		runInBubble(t, name, func(t *testing.T) {
			all := test.run(t, test.within+60)
			for s := test.within; s < len(all); s++ {
				if all[s] == nil {
					t.Fatalf("not falling behind after %d s", s)
				}
			}
			if b := all[test.within]; test.fraction(b) < 0.5 || b.InPerSecond <= b.OutPerSecond {
				t.Errorf("got %+v; want more in than out, and a different main cause", *b)
			}
		})
	}
}

func TestFallingBehindMeasurements(t *testing.T) {
	runInBubble(t, "window", func(t *testing.T) {
		b := load{in: steady(100), out: steady(1e5), roundTrip: time.Second}.run(t, 40)[39]
		for name, values := range map[string][2]float64{"in": {b.InPerSecond, 100}, "out": {b.OutPerSecond, 48}, "in flight": {b.InFlight, 50}} {
			if got, want := values[0], values[1]; math.Abs(got-want) > want/10 {
				t.Errorf("%s: got %.1f, want about %.0f", name, got, want)
			}
		}
	})
	runInBubble(t, "failures", func(t *testing.T) {
		b := load{in: steady(100), out: steady(1e5), roundTrip: time.Millisecond, fails: true}.run(t, 40)[39]
		if b == nil || b.Retrying == 0 || !strings.Contains(b.Failure, "not enough replicas") {
			t.Errorf("got %+v, want time for retries and their reason", b)
		}
	})
}

// The warning clears as soon as the backlog shrinks, long before it is gone.
func TestFallingBehindClears(t *testing.T) {
	runInBubble(t, "less load", func(t *testing.T) {
		all := load{in: during(0, 60, 100, 40), out: steady(50)}.run(t, 120)
		if all[59] == nil {
			t.Fatal("not falling behind after 59 s")
		}
		for s := 90; s < len(all); s++ {
			if all[s] != nil {
				t.Fatalf("still falling behind after %d s: %+v", s, *all[s])
			}
		}
	})
}
