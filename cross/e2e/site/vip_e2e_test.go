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

	"cistern/gossip/base/await"
)

var vip4 = netip.MustParsePrefix("10.77.0.100/24")

// prepareVIP creates a three-node site with a virtual IP, without starting it. The gateways run as the user
// nobody with only CAP_NET_ADMIN.
func prepareVIP(t testing.TB, s *Site, prefix netip.Prefix) {
	t.Helper()
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	s.toml, s.listensOnAll = Stream(3, 2), true
	closeAtEnd(t, s)
	must(t, s.prepare(programs))
	program, err := os.ReadFile(programs.Cistern)
	must(t, err)
	s.programs.Cistern = s.dir + "/cistern" // the user nobody can read it there
	must(t, os.WriteFile(s.programs.Cistern, program, 0o755))
	for range 3 {
		g, err := s.Add(3, s.siteTOML+fmt.Sprintf("virtual_ip = %q\n", prefix))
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
func inHost(t testing.TB, h *Host, command string) string {
	t.Helper()
	text, err := output("", "ip", "netns", "exec", h.name, "sh", "-ec", command)
	must(t, err)
	return text
}

// has reports whether the address is configured in the gateway's kernel.
func (g *Gateway) has(a netip.Addr) bool {
	return g.do(func() error {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 0)))
		if err == nil {
			c.Close()
		}
		return err
	}) == nil
}

// awaitVIPOwner waits until one of the given gateways owns the address.
func awaitVIPOwner(t testing.TB, a netip.Addr, among ...*Gateway) (owner *Gateway) {
	t.Helper()
	await.True(t, func() bool {
		if i := slices.IndexFunc(among, func(g *Gateway) bool { return g.has(a) }); i >= 0 {
			owner = among[i]
		}
		return owner != nil
	}, "a gateway to have %s", a)
	return owner
}

// awaitAnnouncement waits until the devices' neighbor entry points to one of the given gateways, and that
// gateway owns the address.
func awaitAnnouncement(t *testing.T, s *Site, a netip.Addr, among ...*Gateway) (owner *Gateway) {
	t.Helper()
	await.True(t, func() bool {
		owner = awaitVIPOwner(t, a, among...)
		hardware := strings.TrimSpace(inHost(t, owner.Host, "cat /sys/class/net/eth0/address"))
		return strings.Contains(inHost(t, s.DeviceHost, "ip neighbour show "+a.String()), hardware)
	}, "the owner to announce %s", a)
	return owner
}

// A hung gateway loses the virtual IP, and another one announces it. On a busy host the address may also move
// at other times, so the test does not assume that an owner it has seen is still the owner.
func TestVIPLeavesHangingGateway(t *testing.T) {
	t.Parallel()
	s := &Site{internalTOML: longTimeouts + longProbes}
	prepareVIP(t, s, vip4)
	pauseVIPOwner(t, s, vip4.Addr())
}

// pauseVIPOwner starts a site and pauses the owner of its virtual IP until a device has connected to the next
// owner.
func pauseVIPOwner(t *testing.T, s *Site, a netip.Addr) {
	// Only an announcement changes this entry, until the device sends to the address.
	inHost(t, s.DeviceHost, fmt.Sprintf("ip neighbour replace %s dev eth0 lladdr 02:00:00:00:00:01 nud stale", a))
	startAll(t, s, s.Gateways...)
	must(t, s.AwaitInSync(t.Context()))
	first := awaitAnnouncement(t, s, a, s.Gateways...)
	must(t, first.Pause())
	awaitAnnouncement(t, s, a, s.Others(first)...)
	await.True(t, func() bool { return !first.has(a) }, "the kernel to remove the address")
	await.True(t, func() bool {
		owner := awaitVIPOwner(t, a, s.Others(first)...)
		text := fmt.Sprint(owner.Run("status", "--wide")) // fails if there are warnings, but the error includes the output
		return strings.Contains(text, a.String()+", held by "+owner.Gateway.Name)
	}, "the status to name the owner")
	await.True(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		c, err := s.DeviceHost.dial(ctx, net.JoinHostPort(a.String(), mqttPort))
		return err == nil && c.Close() == nil
	}, "a device to connect to %s", a)
	must(t, first.Resume())
}
