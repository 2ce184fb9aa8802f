package mqtt

import (
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
)

// The device list shows the time of a client's last packet, its message count, and its message rate.
func TestDevices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory)
		defer g.stop()
		c := g.connect(packet.V311, "press-7", func(p *packet.Connect) { p.HasUserName, p.UserName = true, []byte("hall-1") })
		check := func(messages int64, rate float64, seen time.Duration) {
			t.Helper()
			synctest.Wait()
			var all []status.Device
			for d := range g.Devices() {
				all = append(all, d)
			}
			if len(all) != 1 {
				t.Fatalf("got %+v, want one device", all)
			}
			d := all[0]
			if d.Client != "press-7" || d.User != "hall-1" || !d.Connected || d.Messages != messages {
				t.Errorf("got %+v, want press-7 of user hall-1, connected, with %d messages", d, messages)
			}
			if math.Abs(d.Rate-rate) > max(rate/20, 0.01) {
				t.Errorf("after %d messages: got a rate of %.3f, want about %.3f", messages, d.Rate, rate)
			}
			if ago := time.Since(d.Seen); ago != seen {
				t.Errorf("after %d messages: last seen %s ago, want %s", messages, ago, seen)
			}
		}
		check(0, 0, 0)
		publish := func(n int, every time.Duration) {
			for range n {
				c.publish("a", 0, 0)
				time.Sleep(every)
			}
		}
		publish(3000, 100*time.Millisecond)
		check(3000, 10, 100*time.Millisecond)
		publish(300, time.Second)
		check(3300, 1, time.Second)
		time.Sleep(time.Hour)
		check(3300, 0.01, time.Hour+time.Second)
		c.ping()
		check(3300, 0.01, 0)
		c.publish("a", 2, 1)
		synctest.Wait()
		if got := slices.Collect(g.Devices())[0].QoS; !slices.Equal(got, []int{0, 2}) {
			t.Errorf("got QoS levels %v, want 0 and 2", got)
		}
		c.nc.Close()
	})
}
