package main

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
)

// maxDevices is the number of devices, unless the data set has fewer topics than that.
const maxDevices = 50

// message is a reading on its way from a device to the upstream.
type message struct {
	topic   string
	seq     int64
	payload []byte

	sent, acked time.Time // times of the PUBLISH and the PUBACK
	arrived     time.Time // when the observer read it; set by cell.compare
}

// replay publishes the readings of a data set in order. Each device has one QoS 1 message in flight.
type replay struct {
	data     *dataset.Set
	ledger   *rig.Ledger
	messages []*message // every message that next has returned
	deviceOf map[string]int
	devices  []publisher
}

// publisher is a device, or a Kafka producer in its place.
type publisher interface {
	Publish(topic string, payload []byte) error
	Close()
}

func newReplay(data *dataset.Set) *replay {
	return &replay{data: data, ledger: rig.NewLedger()}
}

// connect replaces the devices with new ones, spread evenly over the brokers.
func (r *replay) connect(brokers ...string) error {
	r.disconnect()
	r.deviceOf = map[string]int{}
	for i, subset := range r.data.Split(maxDevices) {
		d, err := load.Dial(brokers[i%len(brokers)], fmt.Sprint("device-", i))
		if err != nil {
			return err
		}
		r.devices = append(r.devices, d)
		for _, reading := range subset.Readings {
			r.deviceOf[reading.Topic()] = i
		}
	}
	return nil
}

func (r *replay) disconnect() {
	for _, d := range r.devices {
		d.Close()
	}
	r.devices = nil
}

// next returns the next n messages. The caller must publish all of them.
func (r *replay) next(n int) []*message {
	first := len(r.messages)
	for i := range n {
		reading := r.data.At(first + i)
		m := &message{topic: reading.Topic()}
		m.seq = r.ledger.Next(m.topic)
		m.payload = reading.Payload(m.seq)
		r.ledger.Published(m.topic, m.seq, m.payload)
		r.messages = append(r.messages, m)
	}
	return r.messages[first:]
}

func (r *replay) publish(m *message) error {
	device := r.deviceOf[m.topic]
	m.sent = time.Now()
	if err := r.devices[device].Publish(m.topic, m.payload); err != nil {
		return fmt.Errorf("device-%d got no PUBACK for %s number %d: %w", device, m.topic, m.seq, err)
	}
	m.acked = time.Now()
	r.ledger.Acked(m.topic, m.seq)
	return nil
}

// publishSerially keeps only one message in flight across all devices. No two records can then share a
// commit, so each is stored in its own batch, as it would be at a site with a few readings per second.
func (r *replay) publishSerially(ctx context.Context, messages []*message) error {
	for _, m := range messages {
		if err := cmp.Or(ctx.Err(), r.publish(m)); err != nil {
			return err
		}
	}
	return nil
}

// publishAt publishes rate messages per second at even intervals. A device that falls behind because of a
// late PUBACK catches up afterward.
func (r *replay) publishAt(ctx context.Context, rate int, messages []*message) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	start := time.Now()
	var running sync.WaitGroup
	for device := range r.devices {
		running.Go(func() {
			for i, m := range messages {
				if r.deviceOf[m.topic] != device {
					continue
				}
				due := start.Add(time.Duration(i) * time.Second / time.Duration(rate))
				if retry.Sleep(ctx, time.Until(due)) != nil {
					return
				}
				if err := r.publish(m); err != nil {
					fail(err)
					return
				}
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

func (m *message) pubackTime() time.Duration { return m.acked.Sub(m.sent) }

// uplinkTime returns the time from the PUBACK until the message arrived upstream.
func (m *message) uplinkTime() time.Duration { return m.arrived.Sub(m.acked) }
