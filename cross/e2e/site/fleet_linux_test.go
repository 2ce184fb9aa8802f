package site

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"cistern/cross/internal/rig"
)

// Fleet is a number of devices that publish numbered messages. Device i first connects to
// gateway i mod n.
type Fleet struct {
	Devices []*rig.Device
	stop    context.CancelFunc
	running sync.WaitGroup
	failed  []error
}

const (
	topicsPerDevice = 2
	deviceWindow    = 4
	deviceKeepAlive = time.Second

	// maxInFlight is a device's window, the message whose PUBACK it awaits, and the one that waits for the window.
	maxInFlight = deviceWindow + 2
)

// Values for canMove of StartFleet.
const (
	devicesMove = true  // a device connects to the next gateway if its own does not respond
	devicesStay = false // a device always connects to the same gateway
)

// StartFleet starts n devices that publish a message per interval until Stop. They are
// spread over the gateways in homes.
func (s *Site) StartFleet(ctx context.Context, n int, interval time.Duration, canMove bool, homes ...*Gateway) *Fleet {
	ctx, stop := context.WithCancel(ctx)
	f := &Fleet{stop: stop, failed: make([]error, n)}
	s.fleets++
	for i := range n {
		home := homes[i%len(homes)]
		d := s.device(fmt.Sprintf("device-%d-%d", s.fleets, i), interval)
		d.Brokers = []string{home.Address}
		for k := 1; canMove && k < len(homes); k++ {
			d.Brokers = append(d.Brokers, homes[(i+k)%len(homes)].Address)
		}
		f.Devices = append(f.Devices, d)
		f.running.Go(func() { f.failed[i] = d.Run(ctx) })
	}
	return f
}

// device returns a device whose payloads carry the address of the gateway they were sent to, because ordering
// is guaranteed only for messages to the same gateway.
func (s *Site) device(name string, interval time.Duration) *rig.Device {
	gateway, sent := "", 0
	return &rig.Device{
		ClientID: name, Ledger: s.Ledger, Interval: interval, Window: deviceWindow,
		KeepAlive: deviceKeepAlive,
		Dial: func(address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
			defer cancel()
			c, err := s.DeviceHost.dial(ctx, address)
			gateway = address // read by Message only after the connection is made
			return c, err
		},
		Message: func(number func(string) int64) (string, int64, []byte) {
			sent++
			topic := fmt.Sprintf("plant/%s/value%d", name, sent%topicsPerDevice)
			seq := number(topic)
			payload := fmt.Appendf(nil, `{"seq":%d,"by":%q,"c":%d.%d`, seq, gateway, 20+seq%60, seq%10)
			if s.noiseBytes > 0 {
				payload = fmt.Appendf(payload, `,"noise":"%s"`, noise(s.noiseBytes))
			}
			return topic, seq, append(payload, '}')
		},
	}
}

// noise returns n random characters, of 6 bits each.
func noise(n int) string {
	b := make([]byte, n)
	rand.Read(b)
	return base64.StdEncoding.EncodeToString(b)[:n]
}

// Stop stops the devices once their messages in flight are acknowledged.
func (f *Fleet) Stop() error {
	f.stop()
	f.running.Wait()
	return errors.Join(f.failed...)
}

// ResetWaits starts a new measurement of Waits.
func (f *Fleet) ResetWaits() {
	for _, d := range f.Devices {
		d.ResetWait()
	}
}

// Acks returns the number of acknowledgments of each device.
func (f *Fleet) Acks() (all []int64) {
	for _, d := range f.Devices {
		all = append(all, d.Acks())
	}
	return all
}

// CurrentWait returns the longest time since any device's last acknowledgment.
func (f *Fleet) CurrentWait() (longest time.Duration) {
	for _, d := range f.Devices {
		longest = max(longest, d.CurrentWait())
	}
	return longest
}

// Waits returns the longest wait of each device.
func (f *Fleet) Waits() (all []time.Duration) {
	for _, d := range f.Devices {
		all = append(all, d.LongestWait())
	}
	return all
}
