package operations

import (
	"context"
	"fmt"
	"time"

	"cistern/cross/internal/rig"
)

// device publishes to one gateway until stop.
type device struct {
	end  context.CancelFunc
	done chan error
}

// publishInterval is long enough for a busy machine, but short enough for records to be in
// transit during each operation.
const publishInterval = 4 * time.Millisecond

// startDevice starts a device. It tries to connect until its gateway answers.
func startDevice(g *gateway) *device {
	ctx, cancel := context.WithCancel(context.Background())
	d := &device{cancel, make(chan error, 1)}
	topic := g.topic()
	publisher := &rig.Device{
		ClientID: topic, Brokers: []string{g.address}, Ledger: g.w.ledger, Interval: publishInterval,
		Message: func(number func(string) int64) (string, int64, []byte) {
			seq := number(topic)
			return topic, seq, payload(topic, seq)
		},
	}
	go func() { d.done <- publisher.Run(ctx) }()
	return d
}

// stop ends the device after the messages in flight are confirmed.
func (d *device) stop() error {
	d.end()
	err := <-d.done
	d.done <- nil // for another call of stop
	return err
}

// topic returns the topic of the gateway's device. Each card has another one, because order
// is guaranteed only for records on the same card.
func (g *gateway) topic() string { return fmt.Sprint(g.id, g.card) }

// replaceDevice starts another device with the topic of the current card.
func (g *gateway) replaceDevice() error {
	err := g.device.stop()
	g.device = startDevice(g)
	return err
}

// awaitRecords waits until n new records are confirmed. Meanwhile it follows the warnings of
// all gateways of the site.
func (g *gateway) awaitRecords(ctx context.Context, n int) error {
	topic := g.topic()
	first := g.w.ledger.Next(topic)
	warnings := time.NewTicker(warningInterval)
	defer warnings.Stop()
	for g.w.confirmedSince(topic, first) < n {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s confirms nothing: %w\n%s", g.Name, context.Cause(ctx), g.w.allStatus())
		case <-g.Process().Exited():
			return fmt.Errorf("%s ended:\n%s", g.Name, g.Process().Output())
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

func (w *walk) confirmedSince(topic string, first int64) (n int) {
	for seq := first; seq < w.ledger.Next(topic); seq++ {
		if w.ledger.IsConfirmed(topic, seq) {
			n++
		}
	}
	return n
}
