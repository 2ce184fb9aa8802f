//go:build e2e && verify

package site

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/packet"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

var bothVersions = map[string]netip.Prefix{"IPv4": vip4, "IPv6": netip.MustParsePrefix("fd77::100/64")}

// startVIP starts a site created by prepareVIP and returns the owner of its virtual IP.
func startVIP(t *testing.T, s *Site, a netip.Addr) *Gateway {
	t.Helper()
	watchVIPOwners(t, s, a)
	startAll(t, s, s.Gateways...)
	must(t, s.AwaitInSync(t.Context()))
	return awaitVIPOwner(t, a, s.Gateways...)
}

// moveUntil restarts the virtual IP's owner until a wanted gateway owns it.
func moveUntil(t *testing.T, s *Site, a netip.Addr, wanted func(*Gateway) bool) *Gateway {
	t.Helper()
	for range 10 {
		owner := awaitVIPOwner(t, a, s.Gateways...)
		if wanted(owner) {
			return owner
		}
		must(t, owner.Terminate())
		awaitVIPOwner(t, a, s.Others(owner)...)
		must(t, owner.Start(t.Context()))
		must(t, s.AwaitInSync(t.Context()))
	}
	t.Fatal("the address does not reach the wanted gateway")
	return nil
}

// connectMQTT connects an MQTT 3.1.1 client without a keep-alive. The connection times out with ctx.
func connectMQTT(ctx context.Context, h *Host, a netip.Addr, id string) (net.Conn, *packet.Reader, error) {
	nc, err := h.dial(ctx, net.JoinHostPort(a.String(), mqttPort))
	if err != nil {
		return nil, nil, err
	}
	context.AfterFunc(ctx, func() { nc.Close() })
	_ = nc.(*net.TCPConn).SetKeepAlive(false) // Go's TCP keep-alive would also detect a move
	in, connect := packet.NewReader(nc, packet.MaxRemainingLength, nil), packet.Connect{Version: packet.V311, CleanStart: true, ClientID: []byte(id)}
	if _, err = nc.Write(connect.AppendTo(nil)); err == nil {
		_, _, err = in.Next()
	}
	return nc, in, err
}

// isAcknowledged reports whether a new client of an address gets a PUBACK for topics of all partitions within
// two seconds.
func isAcknowledged(t *testing.T, s *Site, a netip.Addr) bool {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	nc, in, err := connectMQTT(ctx, s.DeviceHost, a, "")
	for i := 0; i < 20 && err == nil; i++ {
		p := packet.Publish{QoS: 1, PacketID: uint16(i + 1), Topic: fmt.Append(nil, "probe/", i)}
		if _, err = nc.Write(p.AppendTo(nil, packet.V311)); err == nil {
			_, _, err = in.Next()
		}
	}
	return err == nil
}

// awaitHandover waits until devices get acknowledgments from another owner.
func awaitHandover(t *testing.T, s *Site, a netip.Addr, from *Gateway) {
	t.Helper()
	began := time.Now()
	await.True(t, func() bool { return isAcknowledged(t, s, a) && !from.has(a) }, "acknowledgments from another owner")
	t.Logf("acknowledged again after %.1f s", time.Since(began).Seconds())
}

// checkStays fails the test if the address leaves a gateway in the next 20 s.
func checkStays(t *testing.T, a netip.Addr, owner *Gateway) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if !owner.has(a) {
			t.Fatalf("the address has left %s", owner.Gateway.Name)
		}
	}
}

// cutSitePort drops the connections that some gateways open to others. Gossip and the lease still work.
func cutSitePort(t *testing.T, s *Site, from, to []*Gateway) {
	for _, a := range from {
		for _, b := range to {
			must(t, s.Net.nft(fmt.Sprintf("add rule bridge site forward iifname %q oifname %q tcp dport %s drop", a.Host.port, b.Host.port, sitePort)))
		}
	}
}

func TestVIPLeavesGatewayWithoutSitePort(t *testing.T) {
	t.Parallel()
	for name, cut := range map[string]struct{ outbound, inbound bool }{"both ways": {true, true}, "outbound": {true, false}, "inbound": {false, true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, a := &Site{}, vip4.Addr()
			prepareVIP(t, s, vip4)
			owner := startVIP(t, s, a)
			if !cut.outbound { // the raft leader would still learn of new partition leaders, and reach them
				owner = moveUntil(t, s, a, func(g *Gateway) bool { return g != leader(t, s) })
			}
			if cut.outbound {
				cutSitePort(t, s, []*Gateway{owner}, s.Others(owner))
			}
			if cut.inbound {
				cutSitePort(t, s, s.Others(owner), []*Gateway{owner})
			}
			awaitHandover(t, s, a, owner)
			checkStays(t, a, awaitVIPOwner(t, a, s.Others(owner)...))
		})
	}
}

func TestVIPStaysIfMovingDoesNotHelp(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(t *testing.T, s *Site, other *Gateway){
		"no gateway reaches another":  func(t *testing.T, s *Site, _ *Gateway) { cutSitePort(t, s, s.Gateways, s.Gateways) },
		"another gateway loses power": func(t *testing.T, _ *Site, other *Gateway) { must(t, other.Unplug()) },
		"another gateway is cut off": func(t *testing.T, s *Site, other *Gateway) {
			cutSitePort(t, s, []*Gateway{other}, s.Gateways)
			cutSitePort(t, s, s.Gateways, []*Gateway{other})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, a := &Site{}, vip4.Addr()
			prepareVIP(t, s, vip4)
			owner := startVIP(t, s, a)
			other := leader(t, s)
			if other == owner {
				other = s.Others(owner)[0]
			}
			s.StartFleet(t.Context(), 4, trickle, devicesStay, owner)
			fault(t, s, other)
			checkStays(t, a, owner)
		})
	}
}

// The cases are not parallel: beside each other's devices, isAcknowledged takes too long on a busy host.
func TestVIPLeavesGatewayWithBadDisk(t *testing.T) {
	for name, fail := range map[string]func(*testing.T, *rig.Disk){
		"I/O errors":       func(t *testing.T, d *rig.Disk) { must(t, d.Abort()) },
		"full file system": func(t *testing.T, d *rig.Disk) { fillFileSystem(t, filepath.Join(d.Dir, "foreign")) },
		"hangs": func(t *testing.T, d *rig.Disk) {
			must(t, run("", "fsfreeze", "--freeze", d.Dir))
			t.Cleanup(func() { must(t, run("", "fsfreeze", "--unfreeze", d.Dir)) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			d, err := rig.NewDisk(96 << 20)
			if err != nil {
				t.Skip("no loop-mounted disk here: ", err)
			}
			t.Cleanup(d.Close)
			must(t, os.Chown(d.Dir, 65534, 65534))
			s, a := &Site{data: filepath.Join(d.Dir, "data"), internalTOML: "segment_bytes = '2MiB'"}, vip4.Addr()
			prepareVIP(t, s, vip4)
			bad := s.Gateways[0]
			startVIP(t, s, a)
			moveUntil(t, s, a, func(g *Gateway) bool { return g == bad })
			s.Uplink.Cut()
			startFillingFleet(t, s, s.Others(bad)...)
			fail(t, d)
			awaitHandover(t, s, a, bad)
		})
	}
}

// A host that was off when the site claimed its address comes back. The owner keeps the virtual IP.
func TestVIPConflictIsReported(t *testing.T) {
	t.Parallel()
	for name, prefix := range bothVersions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, a := &Site{}, prefix.Addr()
			prepareVIP(t, s, prefix)
			startVIP(t, s, a)
			other, err := s.Net.AddHost("old-broker")
			must(t, err)
			hardware := strings.TrimSpace(inHost(t, other, "cat /sys/class/net/eth0/address"))
			add := "ip address add " + prefix.String() + " dev eth0"
			if a.Is6() {
				add = "echo 0 >/proc/sys/net/ipv6/conf/all/disable_ipv6; " + add + " nodad"
			}
			inHost(t, other, add)
			began := time.Now()
			for _, g := range s.Gateways {
				awaitVIPWarning(t, api.VIPFaulty, hardware, g)
			}
			t.Logf("all gateways warn after %s", rounded(time.Since(began)))
			must(t, other.Unplug())
			began = time.Now()
			for _, g := range s.Gateways {
				must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return !hasWarning(d, api.VIPFaulty) }))
			}
			t.Logf("no gateway warns after %s", rounded(time.Since(began)))
		})
	}
}

// Idle clients without a keep-alive notice that the virtual IP's owner has lost power. Those that reconnect
// from the same port keep their new connections. The test is not parallel, because connecting them uses all cores.
func TestVIPMoveResetsIdleClients(t *testing.T) {
	for name, prefix := range bothVersions {
		t.Run(name, func(t *testing.T) {
			s, a := &Site{}, prefix.Addr()
			prepareVIP(t, s, prefix)
			const clients = 2000
			inHost(t, s.DeviceHost, fmt.Sprintf("echo 40000 %d >/proc/sys/net/ipv4/ip_local_port_range", 40000+clients+200)) // so that ports are reused
			owner := startVIP(t, s, a)
			retries := 0
			connect := func() (all []net.Conn) {
				for i := range clients {
					nc, _, err := connectMQTT(await.Context(t), s.DeviceHost, a, fmt.Sprint("idle-", i))
					if err != nil && retries > 0 {
						retries--
						nc, _, err = connectMQTT(await.Context(t), s.DeviceHost, a, fmt.Sprint("idle-", i))
					}
					must(t, err)
					all = append(all, nc)
				}
				return all
			}
			idle := connect()
			time.Sleep(2 * time.Second) // the other gateways learn of a connection with the next renewal
			began := time.Now()
			must(t, owner.Unplug())
			owner.Kill()
			var noticed []float64
			for _, nc := range idle {
				if _, err := nc.Read(make([]byte, 1)); !strings.Contains(fmt.Sprint(err), "connection reset") {
					t.Fatalf("%s: got %v, want a reset", nc.LocalAddr(), err)
				}
				nc.Close()
				noticed = append(noticed, time.Since(began).Seconds())
			}
			t.Logf("%d idle clients were reset within %.1f s", clients, slices.Max(noticed))

			retries = 3 // on rare occasions, a SYN crosses the one that resets its port: see tickle in package vip
			again := connect()
			time.Sleep(time.Until(began.Add(20 * time.Second))) // until the last attempt to reset them is over
			for _, nc := range again {
				_, err := nc.Write(packet.AppendPingreq(nil))
				if err == nil {
					_, err = nc.Read(make([]byte, 2))
				}
				must(t, err)
			}
		})
	}
}
