package rig

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Fleet is a group of devices that publish numbered messages. Each device has its own topics.
type Fleet struct {
	stop    context.CancelFunc
	running sync.WaitGroup
	failed  []error
}

// topicsPerDevice is more than 1 because order is guaranteed per topic, not per device.
const topicsPerDevice = 3

// StartFleet starts n devices that publish to broker until Stop is called. Each publishes one message per
// interval or, if interval is 0, as fast as its messages are acknowledged. The change functions can set other
// fields of the devices.
func StartFleet(ctx context.Context, broker string, l *Ledger, n int, interval time.Duration, change ...func(*Device)) *Fleet {
	ctx, stop := context.WithCancel(ctx)
	f := &Fleet{stop: stop, failed: make([]error, n)}
	for i := range n {
		d := &Device{
			ClientID: fmt.Sprintf("device-%d", i),
			Brokers:  []string{broker},
			Ledger:   l,
			Interval: interval,
			Message:  numberedMessages(i),
		}
		for _, c := range change {
			c(d)
		}
		f.running.Go(func() { f.failed[i] = d.Run(ctx) })
	}
	return f
}

// Stop stops the devices and waits for the messages in flight to be acknowledged.
func (f *Fleet) Stop() error {
	f.stop()
	f.running.Wait()
	return errors.Join(f.failed...)
}

// numberedMessages returns the Message function of a device.
func numberedMessages(device int) func(number func(string) int64) (string, int64, []byte) {
	sent := 0
	return func(number func(string) int64) (string, int64, []byte) {
		sent++
		topic := fmt.Sprintf("plant/line%d/value%d", device, sent%topicsPerDevice)
		seq := number(topic)
		return topic, seq, fmt.Appendf(nil, `{"seq":%d,"device":%d,"c":%d.%d}`, seq, device, 20+seq%60, seq%10)
	}
}

// AwaitAcked waits until n more messages have been acknowledged.
func (l *Ledger) AwaitAcked(ctx context.Context, n int64) error {
	target := l.Tally().Acked + n
	for l.Tally().Acked < target {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%d of %d messages were acknowledged: %w", l.Tally().Acked, target, ctx.Err())
		case <-time.After(time.Millisecond):
		}
	}
	return nil
}
