//go:build e2e && verify

package site

import (
	"bufio"
	"context"
	"fmt"
	"math"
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
	"cistern/gossip/base/retry"
)

// watchHolders fails the test if two gateways ever own the address at the same time.
func watchHolders(t *testing.T, s *Site, a netip.Addr) {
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

// awaitAddressWarning waits until one of the given gateways has a warning that contains text.
func awaitAddressWarning(t *testing.T, code api.Code, text string, among ...*Gateway) {
	t.Helper()
	await.True(t, func() bool {
		return slices.ContainsFunc(among, func(g *Gateway) bool {
			d, err := g.quickStatus(t.Context())
			return err == nil && slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == code && strings.Contains(w.Detail, text) })
		})
	}, "%s with %q", code, text)
}

// The virtual IP leaves a hung gateway, and then one that is cut off from its peers but not from the devices.
// No probe crosses the cut. Two gateways never own the address at once.
func TestAddressIsNeverTwice(t *testing.T) {
	for name, prefix := range bothVersions {
		t.Run(name, func(t *testing.T) {
			s, a := &Site{}, prefix.Addr()
			prepareVIP(t, s, prefix)
			watchHolders(t, s, a)
			pauseHolder(t, s, a)
			holder := awaitHolder(t, a, s.Gateways...)
			await.True(t, func() bool { // it briefly does during an announcement
				routes := inHost(t, holder.Host, "ip route get "+a.Next().String()+"; ip route get 224.0.0.251 oif eth0")
				return !strings.Contains(routes, "src "+a.String()) && holder.has(a)
			}, "the owner not to send from the virtual IP")
			must(t, s.Net.CutOff(holder.Host, Hosts(s.Others(holder)...)...))
			awaitHolder(t, a, s.Others(holder)...)
			awaitAddressWarning(t, api.VIPUnassigned, "", holder)
		})
	}
}

// An operator changes the site's virtual IP. Kafka clients can bootstrap from it, and then get the gateways'
// own addresses.
func TestAddressIsSetForTheSite(t *testing.T) {
	s, next := &Site{}, floating4.Addr().Next()
	prepareVIP(t, s, floating4)
	startAll(t, s, s.Gateways...)
	must(t, s.AwaitInSync(t.Context()))
	_, err := s.Gateways[0].Run("config", "set", "site.virtual_ip="+next.String()+"/24", "kafka.listen=:9092", "kafka.anonymous=true")
	must(t, err)
	holder := awaitHolder(t, next, s.Gateways...)
	if slices.ContainsFunc(s.Gateways, func(g *Gateway) bool { return g.has(floating4.Addr()) }) {
		t.Error("a gateway still has the previous address")
	}
	if brokers := inHost(t, s.DeviceHost, "kcat -L -b "+next.String()); !strings.Contains(brokers, " at "+holder.IP+":9092") {
		t.Errorf("got %s, want the owner at %s", brokers, holder.IP)
	}
}

// Another host has the address, and two gateways could not own it anyway. The third claims it once it is
// free.
func TestAddressFaultsAreNamed(t *testing.T) {
	s, a := &Site{}, floating4.Addr()
	prepareVIP(t, s, floating4)
	withoutPermissions, able := s.Gateways[0], s.Gateways[2]
	runAsNobody(withoutPermissions, "-all")
	inHost(t, s.Gateways[1].Host, "ip address add "+floating4.String()+" dev eth0") // as keepalived would
	startAll(t, s, s.Gateways...)
	awaitAddressWarning(t, api.VIPUnusable, "CAP_NET_ADMIN", withoutPermissions)
	awaitAddressWarning(t, api.VIPUnusable, "has 10.77.0.100/24 already", s.Gateways[1])
	awaitAddressWarning(t, api.VIPUnassigned, "another machine has it", able)
	if able.has(a) {
		t.Error("a gateway has taken the address of another host")
	}
	inHost(t, s.Gateways[1].Host, "ip address del "+floating4.String()+" dev eth0")
	s.Gateways[1].Kill()
	awaitHolder(t, a, able)

	withoutPermissions.Kill()
	awaitAddressWarning(t, api.VIPUnassigned, "no majority", able)
	if able.has(a) {
		t.Error("a gateway without a majority has the address")
	}
}

// Limits on the time from a fault until another gateway owns the virtual IP.
const (
	maxMove      = 2 * time.Second
	maxCleanMove = 500 * time.Millisecond
)

// TestAddressFailoverTimes measures the figures in docs/devices.md. (7 min)
func TestAddressFailoverTimes(t *testing.T) {
	s, a := &Site{}, floating4.Addr()
	prepareVIP(t, s, floating4)
	watchHolders(t, s, a)
	startAll(t, s, s.Gateways...)
	clients := startAddressClients(t, s)
	restart := func(g *Gateway) error { return g.Start(t.Context()) }
	for _, fault := range []struct {
		name       string
		begin, end func(*Gateway) error
		limit      time.Duration
	}{
		{"killed", func(g *Gateway) error { g.Kill(); return nil }, restart, maxMove},
		{"power cut", func(g *Gateway) error { defer g.Kill(); return g.Unplug() }, func(g *Gateway) error { must(t, g.Plug()); return restart(g) }, maxMove},
		{"hangs", (*Gateway).Pause, (*Gateway).Resume, maxMove},
		{"cut off", func(g *Gateway) error { return s.Net.CutOff(g.Host, Hosts(s.Others(g)...)...) }, func(*Gateway) error { return s.Net.EndCuts() }, maxMove},
		{"stopped", (*Gateway).Terminate, restart, maxCleanMove},
	} {
		times, r := map[string][]float64{}, newRand(38)
		for range normalOrLong(11, 31) {
			must(t, s.AwaitInSync(t.Context()))
			time.Sleep(2*time.Second + time.Duration(r.Int64N(int64(time.Second)))) // a gateway does not vote until 1.65 s after it starts
			holder := awaitHolder(t, a, s.Gateways...)
			for name, c := range clients {
				c.awaitConfirmations(t, name)
				c.longest.Store(0)
			}
			began := time.Now()
			must(t, fault.begin(holder))
			awaitHolder(t, a, s.Others(holder)...)
			times["the address"] = append(times["the address"], time.Since(began).Seconds())
			for name, c := range clients {
				c.awaitConfirmations(t, name)
				times[name] = append(times[name], time.Duration(c.longest.Load()).Seconds())
			}
			must(t, fault.end(holder))
		}
		for name, all := range times {
			slices.Sort(all)
			t.Logf("figure: owner %s, %s: median %.2f s, worst %.2f s of %d", fault.name, name, all[len(all)/2], slices.Max(all), len(all))
		}
		figure(t, "owner "+fault.name+": seconds until the address has moved", math.Round(100*slices.Max(times["the address"]))/100, fault.limit.Seconds())
	}
}

// gapMeter measures the longest gap between two acknowledgments to a client.
type gapMeter struct {
	last           time.Time
	count, longest atomic.Int64
}

func (m *gapMeter) confirm() {
	m.longest.Store(max(m.longest.Load(), int64(time.Since(m.last))))
	m.last = time.Now()
	m.count.Add(1)
}

func (m *gapMeter) awaitConfirmations(t *testing.T, client string) {
	t.Helper()
	want := m.count.Load() + 3
	await.True(t, func() bool { return m.count.Load() >= want }, "acknowledgments at %s", client)
}

// startAddressClients starts clients that know only the virtual IP. Each has its own host and publishes ten
// messages per second.
func startAddressClients(t *testing.T, s *Site) map[string]*gapMeter {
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
	o := mqtt.NewClientOptions().AddBroker("tcp://" + net.JoinHostPort(floating4.Addr().String(), mqttPort)).SetClientID(h.IP).
		SetKeepAlive(10 * time.Second).SetCleanSession(false).SetConnectRetry(true).SetConnectRetryInterval(time.Second).
		SetMaxReconnectInterval(time.Second) // otherwise its backoff doubles with each fault in the test
	o.SetCustomOpenConnectionFn(func(u *url.URL, _ mqtt.ClientOptions) (net.Conn, error) { return h.dial(ctx, u.Host) })
	client := mqtt.NewClient(o)
	client.Connect()
	defer client.Disconnect(0)
	confirmed := make(chan struct{})
	for tick := time.Tick(publishInterval); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-confirmed:
			m.confirm()
		case <-tick:
			token := client.Publish("paho/"+h.IP, 1, false, "1")
			go func() {
				if retry.Await(ctx, token.Done()) == nil && token.Error() == nil {
					select {
					case confirmed <- struct{}{}:
					case <-ctx.Done():
					}
				}
			}()
		}
	}
}

// publishByMosquitto runs one mosquitto_pub, which publishes lines and reconnects automatically.
func publishByMosquitto(ctx context.Context, h *Host, m *gapMeter) error {
	awaitPort := fmt.Sprintf("until mosquitto_pub -h %s -q 1 -t first -n; do sleep 0.1; done", floating4.Addr())
	if err := exec.CommandContext(ctx, "ip", "netns", "exec", h.name, "sh", "-c", awaitPort).Run(); err != nil {
		return err
	}
	c := exec.CommandContext(ctx, "ip", "netns", "exec", h.name, "stdbuf", "-oL", "mosquitto_pub", "-h", floating4.Addr().String(), "-k", "10", "-q", "1", "-t", "lines", "-l", "-d")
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
			m.confirm()
		}
	}
	return c.Wait()
}
