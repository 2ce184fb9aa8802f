//go:build e2e

package site

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/status"
	"cistern/gossip/await"
)

// The site's address in both families.
var (
	floating4 = netip.MustParsePrefix("10.77.0.100/24")
	floating6 = netip.MustParsePrefix("fd77::100/64")
)

// prepareFloating makes a site of three with an address for devices, and does not start it. The gateways run as the user nobody, with
// only CAP_NET_ADMIN.
func prepareFloating(t *testing.T, s *Site, prefix netip.Prefix) {
	t.Helper()
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	s.toml, s.listensOnAll = Stream(3, 2), true
	closeAtEnd(t, s)
	must(t, s.prepare(programs))
	program, err := os.ReadFile(programs.Cistern)
	must(t, err)
	s.programs.Cistern = s.dir + "/cistern" // where nobody can read it
	must(t, os.WriteFile(s.programs.Cistern, program, 0o755))
	for range 3 {
		g, err := s.Add(3, s.siteTOML+fmt.Sprintf("address = %q\n", prefix))
		must(t, err)
		runAsNobody(g, "+net_admin")
	}
	must(t, run("", "chown", "-R", "65534", s.dir))
	for _, h := range s.Net.hosts {
		if prefix.Addr().Is6() {
			inHost(t, h, fmt.Sprintf("echo 0 >/proc/sys/net/ipv6/conf/all/disable_ipv6; ip address add fd77::%d/64 dev eth0 nodad", h.number))
		}
	}
}

func runAsNobody(g *Gateway, capability string) {
	g.CommandPrefix = append(g.commandPrefix(), "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--pdeathsig=keep",
		"--inh-caps=-all,"+capability, "--ambient-caps=-all,"+capability)
}

// inHost runs a shell command in a host, and returns its output.
func inHost(t *testing.T, h *Host, command string) string {
	t.Helper()
	text, err := output("", "ip", "netns", "exec", h.name, "sh", "-ec", command)
	must(t, err)
	return text
}

// has reports whether the kernel of a gateway has an address.
func (g *Gateway) has(a netip.Addr) bool {
	return g.do(func() error {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 0)))
		if err == nil {
			c.Close()
		}
		return err
	}) == nil
}

// watchHolders fails the test if two gateways ever have an address at once.
func watchHolders(t *testing.T, s *Site, a netip.Addr) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	t.Cleanup(func() { cancel(); <-done })
	go func() {
		defer close(done)
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			all := slices.DeleteFunc(s.Others(), func(g *Gateway) bool { return !g.has(a) })
			if len(all) > 1 && all[0].has(a) { // it has not moved between the first two looks
				t.Errorf("%s and %s both have %s", all[0].Gateway.Name, all[1].Gateway.Name, a)
				return
			}
		}
	}()
}

// awaitHolder waits until one of these gateways has an address.
func awaitHolder(t *testing.T, a netip.Addr, among ...*Gateway) (holder *Gateway) {
	t.Helper()
	await.True(t, func() bool {
		if i := slices.IndexFunc(among, func(g *Gateway) bool { return g.has(a) }); i >= 0 {
			holder = among[i]
		}
		return holder != nil
	}, "a gateway to have %s", a)
	return holder
}

// cacheNeighbour gives a host a neighbour entry that only an announcement changes, unless the host sends to that address.
func cacheNeighbour(t *testing.T, h *Host, a netip.Addr) {
	t.Helper()
	inHost(t, h, fmt.Sprintf("ip neighbour replace %s dev eth0 lladdr 02:00:00:00:00:01 nud stale", a))
}

// awaitAnnouncement waits until the neighbour entry of the devices names one of these gateways, and that gateway has the address.
func awaitAnnouncement(t *testing.T, s *Site, a netip.Addr, among ...*Gateway) (holder *Gateway) {
	t.Helper()
	await.True(t, func() bool {
		holder = awaitHolder(t, a, among...)
		hardware := strings.TrimSpace(inHost(t, holder.Host, "cat /sys/class/net/eth0/address"))
		return strings.Contains(inHost(t, s.DeviceHost, "ip neighbour show "+a.String()), hardware)
	}, "the holder to announce %s", a)
	return holder
}

// awaitAddressWarning waits until one of these gateways has a warning with a text.
func awaitAddressWarning(t *testing.T, code status.Code, text string, among ...*Gateway) {
	t.Helper()
	await.True(t, func() bool {
		return slices.ContainsFunc(among, func(g *Gateway) bool {
			d, err := g.quickStatus(t.Context())
			return err == nil && slices.ContainsFunc(d.Health, func(w status.ActiveWarning) bool { return w.Code == code && strings.Contains(w.Detail, text) })
		})
	}, "%s with %q", code, text)
}

// The address leaves a gateway that hangs, and one that is cut off from the others but not from the devices. Two never have it. A busy
// machine may move it at other times too, so the test does not rely on the holder that it has seen.
func TestAddressMovesAndIsNeverTwice(t *testing.T) {
	t.Parallel()
	moveAddress(t, floating4)
}

func moveAddress(t *testing.T, prefix netip.Prefix) {
	s, a := &Site{siteTOML: longTimeouts, internalTOML: longProbes}, prefix.Addr()
	prepareFloating(t, s, prefix)
	watchHolders(t, s, a)
	cacheNeighbour(t, s.DeviceHost, a)
	startAll(t, s, s.Gateways...)
	must(t, s.AwaitInSync(t.Context()))
	first := awaitAnnouncement(t, s, a, s.Gateways...)
	if route := inHost(t, first.Host, "ip route get "+a.Next().String()+"; ip route get 224.0.0.251 oif eth0"); strings.Contains(route, "src "+a.String()) {
		t.Errorf("the holder sends from the site's address: %s", route)
	}

	must(t, first.Pause())
	second := awaitAnnouncement(t, s, a, s.Others(first)...)
	must(t, first.Resume())

	must(t, s.Net.CutOff(second.Host, Hosts(s.Others(second)...)...))
	awaitAnnouncement(t, s, a, s.Others(second)...)
	await.True(t, func() bool {
		d, err := first.quickStatus(t.Context())
		return err == nil && slices.ContainsFunc(s.Others(second), func(g *Gateway) bool { return g.Gateway.Name == d.Site.Address.Holder && g.has(a) })
	}, "the status to name the holder")
	await.True(t, func() bool {
		c, err := s.DeviceHost.dial(t.Context(), net.JoinHostPort(a.String(), mqttPort))
		return err == nil && c.Close() == nil
	}, "a device to connect to %s", a)
}
