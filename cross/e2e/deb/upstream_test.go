//go:build verify

package deb

import (
	"net"
	"path/filepath"
	"testing"
	"time"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/vm"
	"cistern/gossip/metadata"
)

const (
	stream  = metadata.DefaultStream
	devices = 5
	// publishInterval is the interval between a device's messages. It is long enough for an emulated CPU.
	publishInterval = 4 * time.Millisecond
)

// upstream is the upstream cluster and an uplink that the test can cut. Both run on this host. The gateway in
// the emulator reaches the uplink at vm.Host.
type upstream struct {
	*rig.Upstream
	uplink *rig.Uplink
	port   string
}

func startUpstream(t *testing.T) *upstream {
	t.Helper()
	uplink, err := rig.NewUplink()
	must(t, err)
	t.Cleanup(uplink.Close)
	_, port, err := net.SplitHostPort(uplink.Address())
	must(t, err)
	c := &upstream{rig.NewUpstream(programs.Upstream, filepath.Join(t.TempDir(), "upstream"), net.JoinHostPort(vm.Host, port)), uplink, port}
	must(t, c.Start())
	t.Cleanup(c.Kill)
	return c
}

// connect lets the gateway reach the upstream.
func (u *upstream) connect() { u.uplink.Restore(u.Address()) }

// compare compares the upstream's records with the ledger.
func (u *upstream) compare(t *testing.T, l *rig.Ledger) rig.Result {
	t.Helper()
	v, err := u.Compare(within(t, maxStep), l, stream)
	must(t, err)
	t.Logf("acknowledged %d, abandoned %d (%d of them stored), upstream %d in %d topics; lost %d, duplicated %d, out of order %d, invented %d %s",
		v.Acked, v.Abandoned, v.ArrivedUnacked, v.Arrived, v.Topics, v.Lost, v.Duplicated, v.Reordered, v.Invented, v.Example)
	return v
}

// waitForBoot sets a device's PUBACK timeout to the boot timeout, because an emulated gateway can be slow.
func waitForBoot(d *rig.Device) { d.AckTimeout = maxBoot }

// publish starts devices that publish until stop is called. stop waits for their messages in flight.
func publish(t *testing.T, b *board, l *rig.Ledger) (stop func()) {
	t.Helper()
	fleet := rig.StartFleet(t.Context(), b.ports[mqttPort], l, devices, publishInterval, waitForBoot)
	stopped := false
	stop = func() {
		if !stopped {
			stopped = true
			if err := fleet.Stop(); err != nil {
				t.Error(err)
			}
		}
	}
	t.Cleanup(stop)
	return stop
}
