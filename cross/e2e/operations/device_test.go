//go:build e2e

package operations

import (
	"context"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
)

// device publishes to one gateway until stop.
type device struct {
	end  context.CancelFunc
	done chan error
}

// publishInterval is long enough for a busy host, but short enough that records are in flight during each
// operation.
const publishInterval = 4 * time.Millisecond

// trickleInterval is added to publishInterval while the walk only waits for a site's timers. The full rate would cost most of the
// test's CPU time, and there is no operation for the records to overlap with.
const trickleInterval = 50 * time.Millisecond

// trickle slows the devices down until resume is called.
func (w *walk) trickle() (resume func()) {
	w.isTrickling.Store(true)
	return func() { w.isTrickling.Store(false) }
}

// startDevice starts a device, which keeps trying to connect until its gateway responds.
func startDevice(g *gateway) *device {
	ctx, cancel := context.WithCancel(context.Background())
	d := &device{cancel, make(chan error, 1)}
	topic := g.topic()
	publisher := &rig.Device{
		ClientID: topic, Brokers: []string{g.address}, Ledger: g.w.ledger, Interval: publishInterval,
		Message: func(number func(string) int64) (string, int64, []byte) {
			if g.w.isTrickling.Load() {
				time.Sleep(trickleInterval)
			}
			seq := number(topic)
			return topic, seq, payload(topic, seq)
		},
	}
	go func() { d.done <- publisher.Run(ctx) }()
	return d
}

// stop stops the device once its messages in flight are acknowledged.
func (d *device) stop() error {
	d.end()
	err := <-d.done
	d.done <- nil // for another call of stop
	return err
}

// topic returns the topic of the gateway's device. Each disk has its own, because ordering is guaranteed only
// for records on the same disk.
func (g *gateway) topic() string { return fmt.Sprint(g.id, g.diskGeneration) }

// replaceDevice starts a new device with the current disk's topic.
func (g *gateway) replaceDevice() error {
	err := g.device.stop()
	g.device = startDevice(g)
	return err
}

// drainAndShutDown holds the device back, since a gateway with a busy device has an empty backlog only by chance.
func drainAndShutDown(ctx context.Context, g *gateway) error {
	if err := g.device.stop(); err != nil {
		return err
	}
	isDrained := func(d *api.Document) bool {
		g.w.createMissingTopic(ctx, d)
		return hasNoBacklog(d)
	}
	if err := g.AwaitStatus(ctx, isDrained); err != nil {
		return err
	}
	if err := g.shutDown(); err != nil {
		return err
	}
	return g.replaceDevice()
}

// hasNoBacklog ignores the newest records of the partitions that other gateways drain. Their devices keep publishing, so a
// follower always has some that may be acknowledged.
func hasNoBacklog(d *api.Document) bool {
	records := d.BacklogTotal().Records
	for _, p := range d.Partitions() {
		if !d.Drains(p) {
			records -= min(p.MaybeAcked, p.Backlog.Records)
		}
	}
	return records == 0
}

// awaitRecords waits until n new records are acknowledged. Meanwhile it acts on the warnings of all gateways
// in the site.
func (g *gateway) awaitRecords(ctx context.Context, n int) error {
	topic := g.topic()
	first := g.w.ledger.Next(topic)
	warnings := time.NewTicker(warningInterval)
	defer warnings.Stop()
	for g.w.ackedSince(topic, first) < n {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s acknowledges nothing: %w\n%s", g.Name, context.Cause(ctx), g.w.allStatus())
		case <-g.Process().Exited():
			return fmt.Errorf("%s exited:\n%s", g.Name, g.Process().Output())
		case <-warnings.C:
			for _, other := range g.w.members(g.site) {
				if err := other.followWarnings(ctx); err != nil {
					return err
				}
			}
		case <-time.After(2 * time.Millisecond):
		}
	}
	return nil
}

// warningInterval is the time between two calls of followWarnings.
const warningInterval = time.Second

func (w *walk) ackedSince(topic string, first int64) (n int) {
	for seq := first; seq < w.ledger.Next(topic); seq++ {
		if w.ledger.IsAcked(topic, seq) {
			n++
		}
	}
	return n
}
