package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
)

const (
	// budgetGB is what daily_write_budget = "auto" gives a 32 GB SD card.
	budgetGB = 8

	// The devices whose topics match watchedFilter have a subscriber in the last phase.
	watchedDevices = 6
	watchedFilter  = "shop/watched/#"

	// slowFlush is how long a slow SD card takes to flush.
	slowFlush = 120 * time.Millisecond
	// resendAfter is how long some firmware waits for a PUBACK.
	resendAfter = 500 * time.Millisecond
)

// wearLoad is a row of the table. Each device publishes one reading per second.
type wearLoad struct {
	name       string
	nodes      int
	partitions int // 0 means the default stream
	devices    int
	qos        byte // with 2, the devices have sessions
	retain     bool
	noisy      bool          // the readings are not from the data set, but random values in 50 to 250 bytes
	dashboard  bool          // a client subscribes to # from the start
	spent      bool          // the gateways start without an allowance
	flush      time.Duration // added to each flush
	goal       float64       // GB a day, or 0
}

var wearLoads = []wearLoad{
	{name: "a lone sensor", nodes: 1, devices: 1, qos: 1},
	{name: "10 devices", nodes: 1, devices: 10, qos: 1, goal: 1},
	{name: "100 devices, retained", nodes: 1, devices: 100, qos: 1, retain: true, goal: 1},
	{name: "10 devices, QoS 0", nodes: 1, devices: 10, goal: 0.5},
	{name: "100 devices, QoS 0", nodes: 1, devices: 100, goal: 0.5},
	{name: "100 devices, QoS 0, random values", nodes: 1, devices: 100, noisy: true, goal: 0.5},
	{name: "three nodes, 300 devices, dashboard, allowance spent", nodes: 3, devices: 300, qos: 1, dashboard: true, spent: true, goal: budgetGB},
	{name: "three nodes, 60 devices, QoS 2, allowance spent", nodes: 3, devices: 60, qos: 2, spent: true, goal: budgetGB},
	{name: "100 devices, slow flushes", nodes: 1, devices: 100, qos: 1, flush: slowFlush},
	{name: "three nodes, 100 devices, slow flushes", nodes: 3, devices: 100, qos: 1, flush: slowFlush},
}

// wearPhases holds the length of each phase of a measurement, in seconds.
type wearPhases struct {
	warmUp     int
	counted    int // for the bytes written, the CPU time, the PUBACK latency and a dashboard's latency
	subscribed int // for the subscriber latency of a load whose counted phase has no subscriber; may be 0
}

func (w wearPhases) total() int { return w.warmUp + w.counted + w.subscribed }

type wearResult struct {
	gbPerDay  float64       // on the disk with the most writes
	cpu       time.Duration // per reading, summed over the nodes
	all       []*message
	counted   []*message // published in that phase
	delivered []*message // those whose subscriber latency counts

	// deliveryErr is set unless the subscriber received each message exactly once, ordered per device.
	deliveryErr error
}

// The kernel writes back dirty metadata after 30 s. That is a visible share of what Cistern writes, but not of what
// NATS does, which therefore needs less time.
const (
	cisternWarmUp = 35
	peerWarmUp    = 3
	peerCounted   = 12
)

// flashWear measures how much gateways with a write budget write per day, and how long devices and subscribers wait.
func flashWear(ctx context.Context, p *plan) error {
	loads := p.selectLoads(wearLoads)
	if err := p.prepareWear(ctx, loads); err != nil {
		return err
	}
	quick := wearPhases{1, 3, 3}
	ourPhases := fullOrQuick(p, wearPhases{cisternWarmUp, 90, 15}, quick)
	theirPhases := fullOrQuick(p, wearPhases{peerWarmUp, peerCounted, 15}, quick)
	t := newTable(p.out, "Flash wear", fmt.Sprintf("Each device publishes one reading per second. The write budget is %d GB a day. "+
		"Bytes are counted for %d s at each node's block device, and the highest figure is shown. NATS syncs each write, but does not store QoS 0. "+
		"Slow flushes take %v.", budgetGB, ourPhases.counted, slowFlush),
		"load", "server", "GB a day", "goal", "PUBACK p50 ms", "p99 ms", "subscriber p50 ms", "p99 ms")
	ours, err := p.measureEach(ctx, loads, ourPhases, p.cisternServer("Cistern", p.binary))
	if err != nil {
		return err
	}
	nats := p.natsServer()
	theirs, err := p.measureEach(ctx, loads, theirPhases, nats)
	if err != nil {
		return err
	}
	for i, l := range loads {
		t.row(append([]any{l.name, "Cistern", ours[i].gbPerDay, p.wearGoal("wear", l, ours[i])}, ours[i].latencies(l)...)...)
		if l.flush > 0 {
			p.figure("wear, "+l.name+": PUBACK p99 ms", ours[i].puback(99), atMost(millis(resendAfter)))
		}
		if !nats.supports(l) {
			continue
		}
		t.row(append([]any{"", "NATS", theirs[i].gbPerDay, ""}, theirs[i].latencies(l)...)...)
		if l.qos > 0 {
			p.comparison.Cost("wear, "+l.name, "bytes written", ours[i].gbPerDay, "NATS", theirs[i].gbPerDay)
			p.comparison.Cost("wear, "+l.name, "median time to PUBACK", ours[i].puback(50), "NATS", theirs[i].puback(50))
		}
	}
	return nil
}

// selectLoads returns the loads that -row selects.
func (p *plan) selectLoads(all []wearLoad) []wearLoad {
	return slices.DeleteFunc(slices.Clone(all), func(l wearLoad) bool { return !p.selects(l.name) })
}

// wearGoal records the figure for the bytes written, if the load has a goal, and returns the goal's cell.
func (p *plan) wearGoal(section string, l wearLoad, r wearResult) string {
	if l.goal == 0 {
		return "–"
	}
	p.figure(section+", "+l.name+": GB a day", r.gbPerDay, atMost(l.goal))
	return fmt.Sprint(l.goal)
}

func (r wearResult) puback(percent int) float64 {
	return millis(percentile(r.counted, percent, (*message).pubackTime))
}

func (r wearResult) delivery(percent int) float64 {
	return millis(percentile(r.delivered, percent, func(m *message) time.Duration { return m.arrived.Sub(m.sent) }))
}

// latencies returns the last four cells of a row.
func (r wearResult) latencies(l wearLoad) []any {
	cells := []any{"–", "–", "–", "–"}
	if l.qos > 0 {
		cells[0], cells[1] = tenths(r.puback(50)), tenths(r.puback(99))
	}
	if len(r.delivered) > 0 {
		cells[2], cells[3] = tenths(r.delivery(50)), tenths(r.delivery(99))
	}
	return cells
}

// measureEach measures all loads at the same time, since each needs little CPU time. The result is zero for a load
// that the server does not support.
func (p *plan) measureEach(ctx context.Context, loads []wearLoad, phases wearPhases, server wearServer) ([]wearResult, error) {
	results := make([]wearResult, len(loads))
	failed := make([]error, len(loads))
	var running, publishing sync.WaitGroup
	publishing.Add(len(loads))
	for i, l := range loads {
		running.Go(func() {
			w := &wearRun{wearLoad: l, phases: phases, data: p.data}
			w.awaitOthers = sync.OnceFunc(func() {
				publishing.Done()
				publishing.Wait()
			})
			defer w.close()
			if !server.supports(l) {
				return
			}
			var err error
			if results[i], err = server.measure(ctx, w); err != nil {
				failed[i] = fmt.Errorf("%s, %s: %w", l.name, server.name, err)
			}
		})
	}
	running.Wait()
	for i, r := range results {
		if r.deliveryErr != nil { // for Cistern, measure has failed as well
			p.figures = append(p.figures, fmt.Sprintf("fault: %s, %s: %v", loads[i].name, server.name, r.deliveryErr))
		}
	}
	return results, errors.Join(failed...)
}

// wearRun is the measurement of one kind of server under one load. Each node has its own disk.
type wearRun struct {
	wearLoad
	phases    wearPhases
	data      *dataset.Set
	disks     []*rig.Disk
	addresses []string
	processes []*rig.Process

	// awaitOthers waits until all runs have finished publishing. Cleaning up earlier would add to their latencies.
	awaitOthers func()
}

// addDisk returns an empty data directory on a new disk.
func (w *wearRun) addDisk() (string, error) {
	disk, err := rig.NewDisk(2 << 30)
	if err != nil {
		return "", err
	}
	w.disks = append(w.disks, disk)
	if err := disk.Remount("commit=60"); err != nil { // as firmware/card/setup mounts an SD card
		return "", err
	}
	dir := filepath.Join(disk.Dir, "data")
	return dir, os.Mkdir(dir, 0o700)
}

func (w *wearRun) close() {
	w.awaitOthers()
	for _, disk := range w.disks {
		disk.Close()
	}
}

// measure runs a load through all w.phases.
func (w *wearRun) measure(ctx context.Context) (r wearResult, err error) {
	// The subscriber is on the last node, so that on a site most of its messages come from the others.
	subscriber, err := connectMQTT(w.addresses[w.nodes-1], "subscriber", false)
	if err != nil {
		return r, err
	}
	defer subscriber.Disconnect(0)
	devices := make([]*sensor, w.devices)
	for i := range devices {
		if devices[i], err = w.connectSensor(i); err != nil {
			return r, err
		}
		defer devices[i].client.Disconnect(1000) // time to send the last reading, with QoS 0
	}
	var deliveries deliveryLog
	if w.dashboard {
		if err := wait(subscriber.Subscribe("#", 1, deliveries.add)); err != nil {
			return r, err
		}
	}
	for _, disk := range w.disks { // otherwise the writes of the startup would be counted when the kernel flushes them
		if err := exec.CommandContext(ctx, "sync", "--file-system", disk.Dir).Run(); err != nil {
			return r, fmt.Errorf("syncing %s: %w", disk.Dir, err)
		}
	}

	ctx, fail := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer fail(nil)
	start := time.Now()
	for i, d := range devices {
		offset := time.Second * time.Duration(i) / time.Duration(w.devices)
		running.Go(func() {
			if err := d.publish(ctx, w.wearLoad, start.Add(offset)); err != nil {
				fail(err)
			}
		})
	}
	_ = retry.Sleep(ctx, time.Duration(w.phases.warmUp)*time.Second) // countWrites returns the error
	cpuBefore, beforeErr := w.cpuTime()
	countedFrom := time.Now()
	r.gbPerDay, err = w.countWrites(ctx, w.phases.counted)
	cpuAfter, afterErr := w.cpuTime()
	if err := cmp.Or(err, beforeErr, afterErr); err != nil {
		return r, err
	}
	countedUntil := time.Now()
	var watched []*sensor
	var subscribed time.Time
	switch {
	case w.dashboard:
		watched = devices
	case w.phases.subscribed > 0:
		watched = devices[:min(w.devices, watchedDevices)]
		if err := wait(subscriber.Subscribe(watchedFilter, 1, deliveries.add)); err != nil {
			return r, err
		}
		subscribed = time.Now()
	}
	running.Wait()
	w.awaitOthers()
	if err := context.Cause(ctx); err != nil {
		return r, err
	}

	for _, d := range devices {
		r.all = append(r.all, d.messages...)
		r.counted = append(r.counted, d.messages[w.phases.warmUp:][:w.phases.counted]...)
	}
	r.cpu = (cpuAfter - cpuBefore) / time.Duration(max(1, len(sentBetween(r.all, countedFrom, countedUntil))))
	if len(watched) == 0 {
		return r, nil
	}
	var published []*message
	for _, d := range watched {
		published = append(published, d.messages...)
	}
	expected := sentBetween(published, subscribed, time.Now())
	if err := deliveries.await(ctx, expected); err != nil {
		return r, err
	}
	r.delivered = sentBetween(expected, countedFrom, time.Now())
	r.deliveryErr = deliveries.verify(published, expected)
	return r, nil
}

func sentBetween(messages []*message, from, until time.Time) []*message {
	return slices.DeleteFunc(slices.Clone(messages), func(m *message) bool { return m.sent.Before(from) || m.sent.After(until) })
}

// cpuTime returns the CPU time that all nodes have used.
func (w *wearRun) cpuTime() (total time.Duration, err error) {
	for _, process := range w.processes {
		u, err := process.Usage()
		if err != nil {
			return 0, err
		}
		total += u.CPU
	}
	return total, nil
}

// countWrites reads the counters of the disks once a second, and returns the highest rate in GB a day.
//
// It skips the seconds in which a gateway creates a segment file, which it fills with zeros. A store does that only until
// its oldest records expire or it reaches max_bytes. From then on it reuses its files.
func (w *wearRun) countWrites(ctx context.Context, seconds int) (gbPerDay float64, err error) {
	type sample struct {
		at      time.Time
		written int64
		files   []string // of segments, including one that is being created
	}
	last := make([]sample, len(w.disks))
	written := make([]int64, len(w.disks))
	elapsed := make([]time.Duration, len(w.disks))
	for second := range seconds + 1 {
		if second > 0 && retry.Sleep(ctx, time.Second) != nil {
			return 0, context.Cause(ctx)
		}
		for i, disk := range w.disks {
			counters, err := disk.Counters()
			if err != nil {
				return 0, err
			}
			files, _ := filepath.Glob(filepath.Join(disk.Dir, "data/segments/*.seg*")) // the pattern is valid
			now := sample{time.Now(), counters.BytesWritten, files}
			isCreating := slices.ContainsFunc(files, func(name string) bool { return filepath.Ext(name) == ".tmp" })
			if second > 0 && !isCreating && slices.Equal(files, last[i].files) {
				written[i] += now.written - last[i].written
				elapsed[i] += now.at.Sub(last[i].at)
			}
			last[i] = now
		}
	}
	for i := range w.disks {
		gbPerDay = max(gbPerDay, float64(written[i])/1e9/(elapsed[i].Hours()/24))
	}
	return gbPerDay, nil
}

// sensor is a device that publishes one reading per second, with one in flight.
type sensor struct {
	client   mqtt.Client
	messages []*message
}

func (w *wearRun) connectSensor(number int) (*sensor, error) {
	group := "other"
	if number < watchedDevices {
		group = "watched"
	}
	topic := fmt.Sprintf("shop/%s/press-%02d", group, number)
	d := &sensor{}
	for i, payload := range w.payloads(number) {
		d.messages = append(d.messages, &message{topic: topic, seq: int64(1 + i), payload: payload})
	}
	var err error
	d.client, err = connectMQTT(w.addresses[number%w.nodes], fmt.Sprint("device-", number), w.qos == 2)
	return d, err
}

// payloads returns a device's readings. Their sequence numbers start at 1, as rig.Ledger expects.
func (w *wearRun) payloads(device int) (all [][]byte) {
	if w.noisy {
		return load.Records(device, 1+w.phases.total(), 50+device*77%201)[1:]
	}
	for i := range w.phases.total() {
		all = append(all, w.data.At(i*w.devices+device).Payload(int64(1+i)))
	}
	return all
}

// publish keeps to a fixed schedule, so a late PUBACK does not lower the rate.
func (d *sensor) publish(ctx context.Context, l wearLoad, start time.Time) error {
	for i, m := range d.messages {
		if err := retry.Sleep(ctx, time.Until(start.Add(time.Duration(i)*time.Second))); err != nil {
			return err
		}
		m.sent = time.Now()
		token := d.client.Publish(m.topic, l.qos, l.retain, m.payload)
		if !token.WaitTimeout(hangTimeout) || token.Error() != nil {
			return errors.Join(fmt.Errorf("no PUBACK for %s", m.topic), token.Error())
		}
		m.acked = time.Now()
	}
	return nil
}

func connectMQTT(address, clientID string, hasSession bool) (mqtt.Client, error) {
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address).SetClientID(clientID).SetCleanSession(!hasSession).SetAutoReconnect(false))
	return client, wait(client.Connect())
}
