//go:build e2e

package site

import (
	"context"
	"fmt"
	"io"
	"net"
	"regexp"
	"strconv"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/netutil/dialer"
	"cistern/gossip/base/await"
)

// countPackets makes nft count the IP bytes between a host and the upstream's port, before other rules drop
// them. The returned function reports the total.
func countPackets(t testing.TB, h, upstream *Host) (bytes func() int64) {
	t.Helper()
	for _, h := range []*Host{h, upstream} { // otherwise nft sees one header for up to 64 KiB
		must(t, run("", "ip", "-n", h.name, "link", "set", "eth0", "gso_max_segs", "1"))
	}
	nft(t, h, `table inet carrier {
		chain out { type filter hook output priority -10; tcp dport `+kafkaPort+` counter; }
		chain in { type filter hook input priority -10; tcp sport `+kafkaPort+` counter; }
	}`)
	return func() (sum int64) {
		text, err := output("", "ip", "netns", "exec", h.name, "nft", "list", "table", "inet", "carrier")
		must(t, err)
		for _, m := range regexp.MustCompile(`bytes (\d+)`).FindAllStringSubmatch(text, -1) {
			n, _ := strconv.ParseInt(m[1], 10, 64)
			sum += n
		}
		return sum
	}
}

func nft(t testing.TB, h *Host, script string) {
	t.Helper()
	must(t, run(script+"\n", "ip", "netns", "exec", h.name, "nft", "-f", "-"))
}

// awaitBilled waits until counted is within 10% of billed. The two differ while packets are in flight.
func awaitBilled(t *testing.T, counted, billed func() int64) {
	t.Helper()
	var got, want int64
	isClose := await.Until(func() bool {
		got, want = counted(), billed()
		return want > 0 && max(got-want, want-got) <= want/10
	})
	t.Logf("counted %d bytes, nft %d", got, want)
	if !isClose {
		t.Error("they differ by more than 10 %")
	}
}

func TestDialerCountsIPBytes(t *testing.T) {
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	const dropAtUpstream = "table inet loss { chain in { type filter hook input priority 0; %s drop; }; }"
	for name, test := range map[string]struct {
		connections, exchanges, bytes int
		isIPv6                        bool
		drop                          string // for nft
		fails                         bool   // to connect
	}{
		"trickle":           {connections: 1, exchanges: 100, bytes: 50},
		"trickle over IPv6": {connections: 1, exchanges: 100, bytes: 50, isIPv6: true},
		"bulk":              {connections: 1, exchanges: 4, bytes: 1 << 20},
		"retransmissions":   {connections: 1, exchanges: 1, bytes: 100_000, drop: "meta length > 1000 numgen inc mod 4 == 1"},
		"short connections": {connections: 20, exchanges: 3, bytes: 100},
		"rejected":          {connections: 20, fails: true},
		"no response":       {connections: 1, fails: true, drop: "meta l4proto tcp"},
	} {
		t.Run(name, func(t *testing.T) {
			n, err := NewNetwork()
			must(t, err)
			defer n.Close()
			gateway, err := n.AddHost("gateway")
			must(t, err)
			upstream, err := n.AddHost("upstream")
			must(t, err)
			address := net.JoinHostPort(upstream.IP, kafkaPort)
			if test.isIPv6 {
				for _, h := range []*Host{gateway, upstream} {
					must(t, run("", "ip", "netns", "exec", h.name, "sh", "-c",
						fmt.Sprintf("echo 0 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6 && ip address add fd00::%d/64 dev eth0 nodad", h.number)))
				}
				address = net.JoinHostPort(fmt.Sprintf("fd00::%d", upstream.number), kafkaPort)
			}
			billed := countPackets(t, gateway, upstream)
			if test.drop != "" {
				nft(t, upstream, fmt.Sprintf(dropAtUpstream, test.drop))
			}
			timeout := 1500 * time.Millisecond // for a second SYN
			if !test.fails {
				timeout = await.Limit
				respond(t, upstream, address, test.bytes)
			}

			var d dialer.Dialer
			for range test.connections {
				var c net.Conn
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				err := gateway.do(func() (err error) { c, err = d.Dial(ctx, "tcp", address); return err })
				cancel()
				if (err != nil) != test.fails {
					t.Fatalf("got %v from Dial, want a failure: %t", err, test.fails)
				}
				for range test.exchanges {
					_, err = c.Write(make([]byte, test.bytes))
					must(t, err)
					_, err = io.ReadFull(c, make([]byte, responseBytes))
					must(t, err)
				}
				if c != nil {
					c.Close()
				}
			}
			awaitBilled(t, func() int64 { sent, received := d.Traffic(); return sent + received }, billed)
		})
	}
}

const responseBytes = 60

// respond serves one connection at a time until the test ends, responding to each request of the given size.
func respond(t *testing.T, h *Host, address string, requestBytes int) {
	var l net.Listener
	must(t, h.do(func() (err error) { l, err = net.Listen("tcp", address); return err }))
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			for err == nil {
				if _, err = io.CopyN(io.Discard, c, int64(requestBytes)); err == nil {
					_, err = c.Write(make([]byte, responseBytes))
				}
			}
			c.Close()
		}
	}()
}

// The drain stops when IP has carried daily_bytes, although the payload is much less.
func TestDailyBytesAreThoseOfTheCarrier(t *testing.T) {
	const budget = 100_000
	s := startSiteWith(t, 1, &Site{standalone: true, separateUplink: true, toml: fmt.Sprintf("[uplink]\ndaily_bytes = %d\n", budget)})
	g := s.Gateways[0]
	counted := func() int64 {
		d, err := g.Status(t.Context())
		must(t, err)
		return d.Uplink.Pacing.BytesToday
	}
	billed, before := countPackets(t, g.Host, s.UplinkHost), counted()
	f := s.StartFleet(t.Context(), 1, interval, devicesStay, g)
	must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return d.Uplink.Pacing.IsBudgetSpent() }))
	must(t, f.Stop())
	awaitBilled(t, func() int64 { return counted() - before }, billed)
	awaitBilled(t, func() int64 { return budget - before }, billed)
}
