//go:build e2e && verify

package site

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// watchVIPOwners fails the test if two gateways ever own the address at the same time.
func watchVIPOwners(t testing.TB, s *Site, a netip.Addr) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	t.Cleanup(func() { cancel(); <-done })
	go func() {
		defer close(done)
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			all := slices.DeleteFunc(s.Others(), func(g *Gateway) bool { return !g.has(a) })
			if len(all) > 1 && all[0].has(a) { // it did not just move between the first two checks
				t.Errorf("%s and %s both have %s", all[0].Gateway.Name, all[1].Gateway.Name, a)
				return
			}
		}
	}()
}

// awaitVIPWarning waits until one of the given gateways has a warning that contains text.
func awaitVIPWarning(t *testing.T, code api.Code, text string, among ...*Gateway) {
	t.Helper()
	poll(t, func() bool {
		return slices.ContainsFunc(among, func(g *Gateway) bool {
			d, err := g.quickStatus(t.Context())
			return err == nil && slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == code && strings.Contains(w.Detail, text) })
		})
	}, "%s with %q", code, text)
}

// The virtual IP leaves a hung gateway, and then one that is cut off from its peers but not from the devices.
// No probe crosses the cut. Two gateways never own the address at once.
func TestVIPNeverHasTwoOwners(t *testing.T) {
	t.Parallel()
	for name, prefix := range bothVersions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, a := &Site{}, prefix.Addr()
			prepareVIP(t, s, prefix)
			watchVIPOwners(t, s, a)
			pauseVIPOwner(t, s, a)
			owner := awaitVIPOwner(t, a, s.Gateways...)
			await.True(t, func() bool { // it briefly does during an announcement
				routes := inHost(t, owner.Host, "ip route get "+a.Next().String()+"; ip route get 224.0.0.251 oif eth0")
				return !strings.Contains(routes, "src "+a.String()) && owner.has(a)
			}, "the owner not to send from the virtual IP")
			must(t, s.Net.CutOff(owner.Host, Hosts(s.Others(owner)...)...))
			awaitVIPOwner(t, a, s.Others(owner)...)
			awaitVIPWarning(t, api.VIPFaulty, "", owner)
		})
	}
}

// An operator changes the site's virtual IP. Kafka clients can bootstrap from it, and then get the gateways'
// own addresses.
func TestVIPIsSetForTheSite(t *testing.T) {
	t.Parallel()
	s, next := &Site{}, vip4.Addr().Next()
	prepareVIP(t, s, vip4)
	startAll(t, s, s.Gateways...)
	must(t, s.AwaitInSync(t.Context()))
	_, err := s.Gateways[0].Run("config", "set", "site.virtual_ip="+next.String()+"/24", "kafka.listen=:9092", "kafka.anonymous=true")
	must(t, err)
	owner := awaitVIPOwner(t, next, s.Gateways...)
	if slices.ContainsFunc(s.Gateways, func(g *Gateway) bool { return g.has(vip4.Addr()) }) {
		t.Error("a gateway still has the previous address")
	}
	if brokers := inHost(t, s.DeviceHost, "kcat -L -b "+next.String()); !strings.Contains(brokers, " at "+owner.IP+":9092") {
		t.Errorf("got %s, want the owner at %s", brokers, owner.IP)
	}
}

// Another host has the address, and two gateways could not own it anyway. The third claims it once it is
// free.
func TestVIPFaultsAreReported(t *testing.T) {
	t.Parallel()
	s, a := &Site{}, vip4.Addr()
	prepareVIP(t, s, vip4)
	withoutPermissions, able := s.Gateways[0], s.Gateways[2]
	runAsNobody(withoutPermissions, "-all")
	inHost(t, s.Gateways[1].Host, "ip address add "+vip4.String()+" dev eth0") // as keepalived would
	startAll(t, s, s.Gateways...)
	awaitVIPWarning(t, api.VIPFaulty, "CAP_NET_ADMIN", withoutPermissions)
	awaitVIPWarning(t, api.VIPFaulty, "already has 10.77.0.100/24", s.Gateways[1])
	awaitVIPWarning(t, api.VIPFaulty, "another host has it", able)
	if able.has(a) {
		t.Error("a gateway has taken the address of another host")
	}
	inHost(t, s.Gateways[1].Host, "ip address del "+vip4.String()+" dev eth0")
	s.Gateways[1].Kill()
	awaitVIPOwner(t, a, able)

	withoutPermissions.Kill()
	awaitVIPWarning(t, api.VIPFaulty, "no majority", able)
	if able.has(a) {
		t.Error("a gateway without a majority has the address")
	}
}

// vipFailures are the ways in which the owner of the virtual IP fails.
var vipFailures = []failure{terminated, killed, paused,
	{"power cut",
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Unplug()); g.Kill() },
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Plug()); must(t, g.Start(t.Context())) }},
	{"cut off from its site",
		func(t testing.TB, s *Site, g *Gateway) { must(t, s.Net.CutOff(g.Host, Hosts(s.Others(g)...)...)) },
		cutOff.end},
}

// The owner of the virtual IP fails in each way. Another gateway takes the address, and clients that know only
// that address get acknowledgments again. TestMovesInTime in gossip/vip limits the times.
func TestClientsFollowVIP(t *testing.T) {
	t.Parallel()
	s, clients := startWithVIPClients(t)
	for _, fault := range vipFailures {
		t.Log(fault.name)
		must(t, s.AwaitInSync(t.Context()))
		failVIPOwner(t, s, fault, clients)
	}
}

// BenchmarkVIPFailover measures the times in docs/reference/virtual-ip.md: until another gateway has the address,
// and the longest time without an acknowledgment for each client.
func BenchmarkVIPFailover(b *testing.B) {
	for _, fault := range vipFailures {
		b.Run(fault.name, func(b *testing.B) {
			s, clients := startWithVIPClients(b)
			times, r := map[string][]time.Duration{}, newRand(38)
			for b.Loop() {
				must(b, s.AwaitInSync(b.Context()))
				// A gateway does not vote until 1.65 s after it starts. The rest varies the time since the last renewal.
				time.Sleep(2*time.Second + time.Duration(r.Int64N(int64(time.Second))))
				for name, took := range failVIPOwner(b, s, fault, clients) {
					times[name] = append(times[name], took)
				}
			}
			for name, all := range times {
				reportTimes(b, name, all)
			}
		})
	}
}

// startWithVIPClients starts a site with a virtual IP that must never have two owners, and its clients.
func startWithVIPClients(t testing.TB) (*Site, map[string]*gapMeter) {
	s := &Site{}
	prepareVIP(t, s, vip4)
	watchVIPOwners(t, s, vip4.Addr())
	startAll(t, s, s.Gateways...)
	return s, startVIPClients(t, s)
}

// failVIPOwner makes the owner of the virtual IP fail, and repairs it once all clients get acknowledgments from
// another. It returns each client's longest wait, and under "address" the time until the address had moved.
func failVIPOwner(t testing.TB, s *Site, fault failure, clients map[string]*gapMeter) map[string]time.Duration {
	t.Helper()
	for name, c := range clients {
		c.awaitAcks(t, name)
		c.longest.Store(0)
	}
	owner, began := awaitVIPOwner(t, vip4.Addr(), s.Gateways...), time.Now()
	fault.begin(t, s, owner)
	awaitVIPOwner(t, vip4.Addr(), s.Others(owner)...)
	times := map[string]time.Duration{"address": time.Since(began)}
	for name, c := range clients {
		c.awaitAcks(t, name)
		times[name] = time.Duration(c.longest.Load())
	}
	fault.end(t, s, owner)
	return times
}

// gapMeter measures the longest gap between two acknowledgments to a client.
type gapMeter struct {
	last           time.Time
	count, longest atomic.Int64
}

func (m *gapMeter) ack() {
	m.longest.Store(max(m.longest.Load(), int64(time.Since(m.last))))
	m.last = time.Now()
	m.count.Add(1)
}

func (m *gapMeter) awaitAcks(t testing.TB, client string) {
	t.Helper()
	want := m.count.Load() + 3
	await.True(t, func() bool { return m.count.Load() >= want }, "acknowledgments at %s", client)
}

// startVIPClients starts clients that know only the virtual IP. Each has its own host and publishes ten
// messages per second.
func startVIPClients(t testing.TB, s *Site) map[string]*gapMeter {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	t.Cleanup(func() { cancel(); running.Wait() })
	meters := map[string]*gapMeter{}
	for name, publish := range map[string]func(context.Context, *Host, *gapMeter) error{
		"mosquitto_pub": publishByMosquitto, "paho": publishByPaho, "paho-cached-arp": publishByPaho,
	} {
		h, err := s.Net.AddHost(name)
		must(t, err)
		if name == "paho-cached-arp" { // it does not repeat the ARP request for an hour
			inHost(t, h, "ip ntable change name arp_cache dev eth0 base_reachable 3600000 delay_probe 3600000")
		}
		m := &gapMeter{last: time.Now()}
		meters[name] = m
		running.Go(func() {
			if err := publish(ctx, h, m); ctx.Err() == nil {
				t.Errorf("%s has exited: %v", name, err)
			}
		})
	}
	return meters
}

const publishInterval = 100 * time.Millisecond

// publishByPaho publishes with paho for Go, relying on its automatic reconnect.
func publishByPaho(ctx context.Context, h *Host, m *gapMeter) error {
	o := mqtt.NewClientOptions().AddBroker("tcp://" + net.JoinHostPort(vip4.Addr().String(), mqttPort)).SetClientID(h.IP).
		SetKeepAlive(10 * time.Second).SetCleanSession(false).SetConnectRetry(true).SetConnectRetryInterval(time.Second).
		SetMaxReconnectInterval(time.Second) // otherwise its backoff doubles with each fault in the test
	o.SetCustomOpenConnectionFn(func(u *url.URL, _ mqtt.ClientOptions) (net.Conn, error) { return h.dial(ctx, u.Host) })
	client := mqtt.NewClient(o)
	client.Connect()
	defer client.Disconnect(0)
	acked := make(chan struct{})
	for tick := time.Tick(publishInterval); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-acked:
			m.ack()
		case <-tick:
			token := client.Publish("paho/"+h.IP, 1, false, "1")
			go func() {
				if chans.Await(ctx, token.Done()) == nil && token.Error() == nil {
					select {
					case acked <- struct{}{}:
					case <-ctx.Done():
					}
				}
			}()
		}
	}
}

// publishByMosquitto runs one mosquitto_pub, which publishes lines and reconnects automatically.
func publishByMosquitto(ctx context.Context, h *Host, m *gapMeter) error {
	awaitPort := fmt.Sprintf("until mosquitto_pub -h %s -q 1 -t first -n; do sleep 0.1; done", vip4.Addr())
	if err := exec.CommandContext(ctx, "ip", "netns", "exec", h.name, "sh", "-c", awaitPort).Run(); err != nil {
		return err
	}
	c := exec.CommandContext(ctx, "ip", "netns", "exec", h.name, "stdbuf", "-oL", "mosquitto_pub", "-h", vip4.Addr().String(), "-k", "10", "-q", "1", "-t", "lines", "-l", "-d")
	in, _ := c.StdinPipe() // they fail only after Start
	out, _ := c.StdoutPipe()
	if err := c.Start(); err != nil {
		return err
	}
	go func() {
		for retry.Sleep(ctx, publishInterval) == nil {
			fmt.Fprintln(in, "1")
		}
	}()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if strings.Contains(lines.Text(), "received PUBACK") {
			m.ack()
		}
	}
	return c.Wait()
}
