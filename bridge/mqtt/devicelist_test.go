package mqtt

import (
	"errors"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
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
			type summary struct {
				Client, User string
				Connected    bool
				Messages     int64
			}
			gotSummary := summary{d.Client, d.User, d.Connected, d.Messages}
			wantSummary := summary{Client: "press-7", User: "hall-1", Connected: true, Messages: messages}
			if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
				t.Errorf("device (-want +got):\n%s", diff)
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

// A client with a clean session stays listed after its connection has ended, with the reason.
func TestDisconnectReasons(t *testing.T) {
	for _, test := range []struct {
		reason, absence string
		end             func(g *gateway, c *client)
	}{
		{"clean disconnect", status.AbsenceExpected, func(_ *gateway, c *client) { c.leave(packet.Disconnect{}) }},
		{"connection lost: ", status.AbsenceUnexpected, func(_ *gateway, c *client) { c.nc.Close() }},
		{"keep-alive timeout: ", status.AbsenceUnexpected, func(*gateway, *client) { time.Sleep(time.Minute) }},
		{"protocol error: ", status.AbsenceUnexpected, func(_ *gateway, c *client) { c.write(packet.AppendPingresp(nil)) }},
		{"its gateway was shutting down", status.AbsenceUnexpected, func(g *gateway, _ *client) { g.DisconnectClients() }},
		{"taken over: ", "", func(g *gateway, _ *client) { g.connect(packet.V311, "press-7") }},
	} {
		t.Run(test.reason, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := autoCommit(start(t, inMemory))
				defer g.stop()
				c := g.connect(packet.V311, "press-7", func(p *packet.Connect) { p.KeepAlive = 30 })
				time.Sleep(10 * time.Second)
				c.publishAcked("a", 1)
				lastPacket := time.Now()
				test.end(g, c)
				synctest.Wait()
				all := slices.Collect(g.Devices())
				if len(all) != 1 {
					t.Fatalf("got %+v, want one device", all)
				}
				d := all[0]
				if !strings.HasPrefix(d.LastDisconnect.Reason, test.reason) || d.Absence != test.absence || d.Connected != (test.absence == "") {
					t.Errorf("got %+v, want the reason %q and the absence %q", d, test.reason, test.absence)
				}
				if !d.Connected && !d.Seen.Equal(lastPacket) {
					t.Errorf("offline since %s, want %s", d.Seen, lastPacket)
				}
			})
		})
	}
}

// The queue of a connected client has the messages that do not fit into its window. It is incomplete, not empty,
// if a log can't be read.
func TestQueueOfSlowSubscriber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory))
		defer g.stop()
		valve, sender := g.connect(packet.V5, "valve", withNumber(packet.ReceiveMaximum, 1)), g.connect(packet.V5, "sender")
		valve.subscribe("valve/#", 1)
		check := func(want status.Session) {
			t.Helper()
			synctest.Wait()
			want.Subscriptions = []status.Subscription{{Filter: "valve/#", QoS: 1}}
			if got := g.DeviceDetails(t.Context(), "valve")[0].Session; !reflect.DeepEqual(got, &want) {
				t.Errorf("got %+v, want %+v", got, want)
			}
		}
		check(status.Session{})
		sender.publishAcked("valve/set", 1)
		valve.expectDelivery()
		for range 30 {
			sender.publishAcked("valve/set", 1)
			sender.publishAcked("other", 1)
		}
		check(status.Session{InFlight: 1, Queued: 30})
		g.store.log(metadata.PartitionID{Stream: DefaultRoutes()[0].Stream}).setReadError(errors.New("unreachable"))
		check(status.Session{InFlight: 1, Incomplete: true})
		valve.nc.Close()
		sender.nc.Close()
	})
}
