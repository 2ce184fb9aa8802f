package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
)

const (
	outageReadings = 10_000_000
	outageLength   = 30 * 24 * time.Hour
	outageSeeks    = 20
	outageLimit    = time.Hour // for a catch-up or the drain; only a run far from its goals reaches it
)

// outage builds the backlog of a long outage and follows it through a crash, a replay and the replacement of
// a gateway, all the way to Kafka.
//
// The simulation cannot replicate, so the site starts with one gateway. Two empty gateways join it, and then
// the first is replaced. Kafka therefore receives records that were replicated to other gateways and repacked
// there.
func outage(ctx context.Context, p *plan) (err error) {
	o := &outageRun{plan: p, schedule: schedule{DataFile: p.dataFile, Readings: cmp.Or(p.readings, fullOrQuick(p, outageReadings, 30_000))}}
	o.Start = time.Now().Add(-outageLength)
	o.Interval = outageLength / time.Duration(o.Readings)
	o.maxBytes = fullOrQuick(p, "1GiB", "64MiB")
	o.table = newTable(p.out, "A 30-day outage", fmt.Sprintf("%d readings, one per commit, on gateways with `max_bytes = %q`.", o.Readings, o.maxBytes), "step", "result")
	defer o.close()
	for _, step := range []func(context.Context) error{o.formSite, o.store, o.restart, o.seek, o.addGateways, o.replaceGateway, o.drain} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

type outageRun struct {
	*plan
	schedule
	maxBytes string
	table    table
	site     *rig.Site
	programs rig.Binaries
	emptyRSS int64 // peak RSS of the first gateway without a backlog
}

func (o *outageRun) close() {
	if o.site != nil {
		o.site.Close()
	}
}

func (o *outageRun) addMember(expect int) (*rig.Gateway, error) {
	return o.site.AddMember(o.programs, expect, fmt.Sprintf("[storage]\nmax_bytes = %q\n[kafka]\nlisten = \"KAFKA_ADDRESS\"\n", o.maxBytes))
}

// formSite forms the site by starting the first gateway with the uplink down, and then stops it.
func (o *outageRun) formSite(ctx context.Context) (err error) {
	if o.programs.Cistern, err = o.gatewayBinary(ctx); err != nil {
		return err
	}
	upstream, err := o.sharedKafka(ctx)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(o.dir, "")
	if err != nil {
		return err
	}
	uplink, err := upstream.newUplink()
	if err != nil {
		return err
	}
	uplink.SetLink(rig.LTE)
	if o.site, err = rig.NewSiteOn(o.programs, 3, uplink, dir); err != nil {
		return err
	}
	g, err := o.addMember(1)
	if err != nil {
		return err
	}
	if err := g.Start(ctx); err != nil {
		return err
	}
	if err := o.site.AwaitInSync(ctx); err != nil {
		return err
	}
	o.emptyRSS = peakRSS(g)
	return g.Terminate()
}

func (o *outageRun) store(ctx context.Context) error {
	g := o.site.Gateway
	dir, err := os.MkdirTemp(o.ramDir, "")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	s := simulation{schedule: o.schedule, ConfigFile: g.ConfigFile(), Dir: filepath.Join(dir, "data"), PerCommit: 1}
	if err := moveDir(ctx, g.Data, s.Dir); err != nil {
		return err
	}
	r, err := s.run(ctx)
	if err != nil {
		return fmt.Errorf("storing the readings: %w", err)
	}
	if r.Commits < int64(o.Readings) {
		return fmt.Errorf("%d readings were stored in only %d commits", o.Readings, r.Commits)
	}
	if err := moveDir(ctx, s.Dir, g.Data); err != nil {
		return err
	}
	used, err := diskUsage(g.Data)
	if err != nil {
		return err
	}
	each := float64(used) / float64(o.Readings)
	o.report("store", "%d commits in %.0f s; the data directory has %.0f MiB, %.1f bytes per reading", r.Commits, r.Seconds, mib(used), each)
	o.figure("outage: disk bytes per reading, with the journal", each, atMost(40))

	// Skip the first sample, taken at 10%, when buffers and caches are still filling.
	early := r.Memory[1]
	late := r.Memory[len(r.Memory)-1]
	o.report("memory after 20 % and 100 %", "RSS %.1f and %.1f MiB, live heap %.1f and %.1f MiB, both with the data set",
		mib(early.RSS), mib(late.RSS), mib(early.LiveHeap), mib(late.LiveHeap))
	o.figure("outage: growth of the live heap from 20 % to 100 % of the backlog, MiB", mib(late.LiveHeap-early.LiveHeap), atMost(1))
	return nil
}

// restart starts the gateway on the data left by the killed simulation, and publishes the first reading after
// the end of the schedule.
func (o *outageRun) restart(ctx context.Context) error {
	g := o.site.Gateway
	readings := newSeries(o.data)
	for range o.Readings {
		readings.advance()
	}
	if err := evictDir(g.Data); err != nil {
		return err
	}
	start := time.Now()
	if err := g.Start(ctx); err != nil {
		return err
	}
	if err := awaitListening(ctx, g.Address, g.Process()); err != nil {
		return err
	}
	device, err := load.Dial(g.Address, "device")
	if err != nil {
		return err
	}
	defer device.Close()
	if err := device.Publish(readings.next()); err != nil {
		return fmt.Errorf("no PUBACK after the restart: %w\n%s", err, g.Process().Output())
	}
	acked := time.Since(start)
	o.report("restart after kill -9, cold page cache", "first PUBACK after %.2f s; peak RSS %.0f MiB, %.0f MiB without a backlog",
		acked.Seconds(), mib(peakRSS(g)), mib(o.emptyRSS))
	o.figure("outage: restart after kill -9 until the first PUBACK, s", acked.Seconds(), atMost(1))
	return nil
}

// seek measures how long a new Kafka consumer on the gateway waits for its first record after seeking to a
// timestamp.
func (o *outageRun) seek(ctx context.Context) error {
	var took []float64
	for n := range outageSeeks {
		i := (2*n + 1) * (o.Readings / outageSeeks / 2)
		for i > 0 && o.timeOf(i-1) == o.timeOf(i) {
			i--
		}
		if err := evictDir(o.site.Gateway.Data); err != nil {
			return err
		}
		start := time.Now()
		offset, err := firstOffsetAt(ctx, o.site.Gateway.Kafka, o.timeOf(i))
		if err != nil {
			return fmt.Errorf("seeking to reading %d by timestamp: %w", i, err)
		}
		if offset != int64(i) {
			return fmt.Errorf("seeking to reading %d by timestamp: got offset %d", i, offset)
		}
		took = append(took, time.Since(start).Seconds())
	}
	o.report(fmt.Sprintf("%d seeks by time, cold page cache", outageSeeks), "first record after %.3f s (median), %.3f s at most", median(took), slices.Max(took))
	o.figure("outage: slowest seek by time, s", slices.Max(took), atMost(1))
	return nil
}

func firstOffsetAt(ctx context.Context, address string, unixMilli int64) (int64, error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(address),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{readingsPartition.Stream: {0: kgo.NewOffset().AfterMilli(unixMilli)}}))
	if err != nil {
		return 0, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	fetches := client.PollRecords(ctx, 1)
	if err := fetches.Err(); err != nil {
		return 0, err
	}
	return fetches.Records()[0].Offset, nil
}

func (o *outageRun) addGateways(ctx context.Context) error {
	for range 2 {
		if _, err := o.addMember(3); err != nil {
			return err
		}
	}
	return o.catchUp(ctx, "two empty gateways join", o.site.Gateways[1:]...)
}

func (o *outageRun) replaceGateway(ctx context.Context) error {
	if err := o.site.Erase(o.site.Gateway); err != nil {
		return err
	}
	return o.catchUp(ctx, "an empty gateway replaces the first", o.site.Gateway)
}

// catchUp starts the empty gateways and waits until all three gateways have the whole backlog and are in
// sync.
func (o *outageRun) catchUp(ctx context.Context, step string, empty ...*rig.Gateway) error {
	ctx, cancel := context.WithTimeout(ctx, outageLimit)
	defer cancel()
	start := time.Now()
	for _, g := range empty {
		if err := g.Start(ctx); err != nil {
			return err
		}
	}
	for _, g := range o.site.Gateways {
		if err := o.awaitBacklog(ctx, g); err != nil {
			return fmt.Errorf("%s: %s has not caught up: %w\n%s", step, g.Name, err, g.Process().Output())
		}
	}
	took := time.Since(start)
	used, err := diskUsage(empty[0].Data)
	o.report(step, "in sync after %.0f s, with %.0f MiB on disk; peak RSS %.0f MiB", took.Seconds(), mib(used), mib(peakRSS(empty...)))
	return err
}

// awaitBacklog waits until g has the whole backlog and the ISR is complete. It polls slowly because each
// status request costs the gateway CPU time.
func (o *outageRun) awaitBacklog(ctx context.Context, g *rig.Gateway) error {
	for g.Running() {
		if d, err := g.Status(ctx); err == nil && o.hasBacklog(d) {
			return nil
		}
		if err := retry.Sleep(ctx, time.Second/2); err != nil {
			return err
		}
	}
	return errors.New("the gateway has exited")
}

func (o *outageRun) hasBacklog(d *api.Document) bool {
	p := readingsIn(d)
	complete := p.StartOffset == 0 && p.EndOffset > int64(o.Readings)
	return complete && len(p.ISR) == len(o.site.Gateways)
}

// readingsIn returns the status of readingsPartition, or the zero value if the gateway does not know the
// partition yet.
func readingsIn(d *api.Document) api.Partition {
	for _, s := range d.Streams {
		if s.Name == readingsPartition.Stream && len(s.Partitions) > 0 {
			return s.Partitions[0]
		}
	}
	return api.Partition{}
}

// drain ends the outage and verifies that the whole backlog reaches Kafka.
func (o *outageRun) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, outageLimit)
	defer cancel()
	check := &sequenceCheck{schedule: &o.schedule, want: newSeries(o.data)}
	readToEnd, stop, err := o.kafka.tail(ctx, kafkaTopic, check.add)
	if err != nil {
		return err
	}
	defer stop()
	total := o.Readings + 1
	uplink := o.site.Uplink
	start := time.Now()
	before := uplink.Traffic()
	uplink.Restore(o.kafka.address)
	err = poll(ctx, outageLimit, func() bool {
		arrived, err := check.result()
		return arrived >= total || err != nil
	})
	t := transfer{interval: time.Since(start), records: total, traffic: uplink.Traffic().Since(before)}
	if _, mismatch := check.result(); err == nil && mismatch == nil { // duplicates could still follow
		if err = (&cell{site: o.site}).awaitDrained(ctx); err == nil {
			err = readToEnd(ctx)
		}
	}
	if arrived, mismatch := check.result(); err != nil || mismatch != nil || arrived != total {
		return fmt.Errorf("%d of %d readings are in Kafka: %v", arrived, total, cmp.Or(mismatch, err))
	}
	o.report("drain over LTE", "all in Kafka after %.0f s, exactly once and in order; %.0f %% of the link's rate, %.1f bytes per reading; peak RSS %.0f MiB",
		t.interval.Seconds(), t.percentOf(rig.LTE), t.bytesPerReading(), mib(peakRSS(o.site.Gateways...)))
	o.figure("outage: minutes until the backlog is in Kafka", t.interval.Minutes(), atMost(15))
	return nil
}

func (o *outageRun) report(step, format string, values ...any) {
	o.table.row(step, fmt.Sprintf(format, values...))
}

// sequenceCheck compares the records of one partition with a schedule, without retaining them.
type sequenceCheck struct {
	*schedule

	mu   sync.Mutex
	want *series
	err  error // the first mismatch
}

func (c *sequenceCheck) add(records ...*kgo.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range records {
		if c.err != nil {
			return
		}
		i := c.want.index
		topic, payload := c.want.next()
		switch {
		case string(r.Key) != topic || !bytes.Equal(r.Value, payload):
			c.err = fmt.Errorf("record %d is %s %s, want %s %s", i, r.Key, r.Value, topic, payload)
		case i < c.Readings && originalTime(r) != c.timeOf(i):
			c.err = fmt.Errorf("record %d has timestamp %d, want %d", i, originalTime(r), c.timeOf(i))
		}
	}
}

func (c *sequenceCheck) result() (arrived int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.want.index, c.err
}

// originalTime returns the time at which the gateway received a record, in Unix milliseconds. If the record was
// restamped so that the topic's retention would not delete it, the original time is in a header.
func originalTime(r *kgo.Record) int64 {
	for _, h := range r.Headers {
		if h.Key == record.HeaderTime {
			ms, _ := strconv.ParseInt(string(h.Value), 10, 64) // a parse error yields 0, which matches no record
			return ms
		}
	}
	return r.Timestamp.UnixMilli()
}

// peakRSS returns the highest resident memory that any of the gateways has reached since it started. A
// gateway that has exited counts as zero.
func peakRSS(gateways ...*rig.Gateway) (peak int64) {
	for _, g := range gateways {
		usage, _ := g.Process().Usage()
		peak = max(peak, usage.PeakRSS)
	}
	return peak
}
