package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const (
	gateways   = 3
	partitions = 6
	maxDevices = 6 // fewer if the readings have fewer topics
)

// Durations of the steps
const (
	normalTime   = 4 * time.Second
	cutTime      = 5 * time.Second // before the kill
	killedTime   = 6 * time.Second
	rejoinTime   = 4 * time.Second
	restoredTime = 4 * time.Second

	// hangTimeout is long enough for a busy machine.
	hangTimeout = 2 * time.Minute

	messagesPerSecond = 400
	refreshInterval   = 200 * time.Millisecond // of the screen
	pollInterval      = 5 * time.Millisecond   // of the site's status, where times are measured
)

var link = rig.LTE

// configuration is TOML for each gateway.
var configuration = fmt.Sprintf("[[stream]]\nname = %q\npartitions = %d\n", metadata.DefaultStream, partitions)

type demo struct {
	site     *rig.Site
	data     *dataset.Set
	screen   *screen
	ledger   *rig.Ledger
	devices  []*device
	began    time.Time
	killed   *rig.Gateway // nil if all gateways are running
	upstream int64        // last number of records at the centre

	showProgress bool
	maxBacklog   int64 // largest backlog since showProgress was set
}

type device struct {
	rig.Device
	home *rig.Gateway // to which it connects first
}

func newDemo(site *rig.Site, data *dataset.Set, s *screen) *demo {
	return &demo{site: site, data: data, screen: s, ledger: rig.NewLedger(), began: time.Now()}
}

// run runs all steps and compares the records at the centre with the confirmed messages.
func (d *demo) run(ctx context.Context) (rig.Result, error) {
	for _, g := range d.site.Gateways {
		d.screen.note("%s  process %d, MQTT on %s", g.Name, g.Process().PID(), g.Address)
	}
	d.screen.note("centre     process %d, Kafka on %s", d.site.Upstream.Process().PID(), d.site.Upstream.Address())
	d.screen.note("uplink     %s, with a round trip of %d ms and %d Mbit/s", d.site.Uplink.Address(), link.RoundTrip.Milliseconds(), link.BitsPerSecond/1e6)
	d.screen.note("stream     %d partitions, with a replica on each gateway; a message is confirmed when two gateways have it on flash", partitions)

	publishing, stop := context.WithCancel(ctx)
	defer stop()
	waitForDevices := d.publish(publishing)

	for _, step := range []func(context.Context) error{d.normal, d.cutUplink, d.kill, d.rejoin, d.restoreUplink} {
		if err := step(ctx); err != nil {
			return rig.Result{}, err
		}
	}
	stop()
	if err := waitForDevices(); err != nil {
		return rig.Result{}, err
	}
	if err := d.drain(ctx); err != nil {
		return rig.Result{}, err
	}
	d.screen.heading("Reading all records at the centre")
	return d.site.Upstream.Compare(ctx, d.ledger, metadata.DefaultStream)
}

// publish starts the devices, which replay the readings until ctx ends. wait returns when they have ended.
func (d *demo) publish(ctx context.Context) (wait func() error) {
	shares := d.data.Split(maxDevices)
	var (
		running sync.WaitGroup
		failed  = make([]error, len(shares))
	)
	for i, share := range shares {
		dev := &device{home: d.site.Gateways[i%gateways]}
		dev.Device = rig.Device{
			ClientID: fmt.Sprint("device-", i),
			Brokers:  d.brokers(i),
			Ledger:   d.ledger,
			Message:  replay(share),
			Interval: time.Duration(len(shares)) * time.Second / messagesPerSecond,
		}
		d.devices = append(d.devices, dev)
		running.Go(func() { failed[i] = dev.Run(ctx) })
	}
	d.screen.note("devices    %s, replaying %d readings a second (%s) with QoS 1", human.Plural(len(shares), "MQTT client"), messagesPerSecond, d.data.Name)
	return func() error {
		running.Wait()
		for _, err := range failed {
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// replay returns a rig.Device.Message that makes a message of each reading in turn, and starts over at the end.
func replay(data *dataset.Set) func(number func(string) int64) (string, int64, []byte) {
	next := 0
	return func(number func(string) int64) (string, int64, []byte) {
		reading := data.At(next)
		next++
		seq := number(reading.Topic())
		return reading.Topic(), seq, reading.Payload(seq)
	}
}

// brokers returns the addresses of all gateways for a device, that of its home first.
func (d *demo) brokers(device int) []string {
	var all []string
	for i := range d.site.Gateways {
		all = append(all, d.site.Gateways[(device+i)%gateways].Address)
	}
	return all
}

func (d *demo) normal(ctx context.Context) error {
	d.screen.heading("Normal operation: the gateways confirm messages and send them to the centre")
	return d.watch(ctx, normalTime)
}

func (d *demo) cutUplink(ctx context.Context) error {
	d.screen.heading("The uplink is cut: the gateways still confirm messages, which are waiting")
	d.site.Uplink.Cut()
	return d.watch(ctx, cutTime)
}

func (d *demo) restoreUplink(ctx context.Context) error {
	d.screen.heading("The uplink works again: the waiting messages go to the centre, and the devices still publish")
	d.site.Uplink.Restore(d.site.Upstream.Address())
	d.showProgress = true
	return d.watch(ctx, restoredTime)
}

// drain waits until the backlog is at the centre.
func (d *demo) drain(ctx context.Context) error {
	d.screen.heading("The devices are stopped: the last waiting messages are sent")
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	_, err := d.site.AwaitView(ctx, refreshInterval/4, (*rig.View).Drained, func(now *rig.View) { d.show(ctx, now) })
	d.screen.endLine()
	if err != nil {
		return fmt.Errorf("the backlog is not drained: %w", err)
	}
	return nil
}

// watch shows the current numbers for a time.
func (d *demo) watch(ctx context.Context, duration time.Duration) error {
	end := time.After(duration)
	ticks := time.NewTicker(refreshInterval)
	defer ticks.Stop()
	for {
		if now, err := d.site.View(ctx); err == nil {
			d.show(ctx, now)
		}
		for _, g := range d.site.Gateways {
			if g != d.killed && !g.Running() {
				return fmt.Errorf("%s ended by itself:\n%s", g.Name, g.Process().Output())
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-end:
			d.screen.endLine()
			return nil
		case <-ticks.C:
		}
	}
}

// show prints the current numbers.
func (d *demo) show(ctx context.Context, now *rig.View) {
	if n, err := d.site.Upstream.Count(ctx, metadata.DefaultStream); err == nil {
		d.upstream = n
	}
	line := fmt.Sprintf("%5.1f s   confirmed %7s   waiting %6s   at the centre %7s",
		time.Since(d.began).Seconds(), count(d.ledger.Tally().Confirmed), count(now.Backlog()), count(d.upstream))
	if !d.showProgress {
		d.screen.live(line)
		return
	}
	d.maxBacklog = max(d.maxBacklog, now.Backlog())
	d.screen.progress(line, d.maxBacklog-now.Backlog(), d.maxBacklog)
}

// saveLogs saves the gateways' logs, to find the cause of lost or duplicated messages.
func (d *demo) saveLogs() {
	dir, err := os.MkdirTemp("", "cistern-demo-logs-")
	for _, g := range d.site.Gateways {
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, g.Name+".log"), []byte(g.Process().Output()), 0o644)
		}
	}
	if err != nil {
		d.screen.note("the gateways' logs could not be saved: %v", err)
		return
	}
	d.screen.note("the gateways' logs are in %s", dir)
}
