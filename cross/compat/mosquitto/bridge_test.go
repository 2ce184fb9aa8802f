//go:build e2e

package mosquitto

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/mqtt/packet"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// remotes lists the names that are each shared by a bridge, its remote broker, and a client of that broker that
// subscribes to all topics.
var remotes = []string{"east", "west"}

// The prefixes of the topics that the harness uses to synchronize with a bridge, one per direction. They are bridged
// at QoS 2 so that their messages cannot overtake any others.
const syncOut, syncIn = "sync/out/", "sync/in/"

const remotePrefix = "site7/"

// pattern is the part of a topic line that selects local topics.
type pattern struct {
	filter, localPrefix string
	example             string // a topic that matches filter
}

// No two patterns match the same local topic.
var patterns = []pattern{
	{"hall/#", "", "hall/temp"}, {"events/#", "cloud/", "events/a"}, {"x", "up/", "x"},
	{"down/+", "", "down/y"}, {"state", "", "state"}, {"alice/#", "", "alice/out"},
}

// rule is a topic line.
type rule struct {
	direction, remotePrefix string
}

// bridge is a generated connection block.
type bridge struct {
	name  string
	rules map[pattern]rule
	lines []string // all directives except connection, address and restart_timeout
}

func newBridge(rng *rand.Rand, name string, rules int) bridge {
	b := bridge{name: name, rules: map[pattern]rule{}}
	b.lines = []string{"remote_clientid plant-" + name, "topic " + syncOut + name + " out 2"}
	for _, i := range rng.Perm(len(patterns))[:rules] {
		p, r := patterns[i], rule{pick(rng, "in", "in", "out", "out", "out", "both"), pick(rng, "", remotePrefix)}
		line := fmt.Sprint("topic ", p.filter, " ", r.direction, " ", rng.IntN(3))
		if p.localPrefix != "" || r.remotePrefix != "" {
			line += " " + cmp.Or(p.localPrefix, `""`) + " " + cmp.Or(r.remotePrefix, `""`)
		}
		b.rules[p] = r
		b.lines = append(b.lines, line)
	}
	b.lines = append(b.lines, "topic "+syncIn+name+" in 2") // last, so that it proves that the bridge has subscribed to all
	for _, line := range []string{
		"bridge_protocol_version " + pick(rng, "mqttv311", "mqttv50"), "bridge_outgoing_retain false", "notifications false",
		"cleansession true", fmt.Sprint("local_cleansession ", oneIn(rng, 2)),
	} {
		if oneIn(rng, 3) {
			b.lines = append(b.lines, line)
		}
	}
	return b
}

// has reports whether one of the bridge's lines begins with prefix.
func (b bridge) has(prefix string) bool {
	return slices.ContainsFunc(b.lines, func(line string) bool { return strings.HasPrefix(line, prefix) })
}

// remoteTopics returns the topics that clients of the remote brokers publish to.
func remoteTopics() (all []string) {
	for _, p := range patterns {
		all = append(all, p.example, remotePrefix+p.example)
	}
	return all
}

// largeWindow keeps the retained messages that Mosquitto resends from overtaking the rest of a long queue.
const largeWindow = "max_inflight_messages 1000"

// remote is the Mosquitto at the other end of a bridge, and the link to it.
type remote struct {
	*mosquittotest.Broker
	link           *rig.Uplink
	cutAt          time.Time // zero while the link works
	longestOutage  time.Duration
	receivedBefore int64 // bytes that the bridge had received when the link was last restored
}

func startRemote(t *testing.T) *remote {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	link := rig.NewUplinkOn(quickAckListener{l})
	t.Cleanup(link.Close)
	r := &remote{Broker: mosquittotest.Start(t, "set_tcp_nodelay true\npersistence false\n"+largeWindow), link: link}
	link.Restore(r.Address)
	return r
}

// quickAckListener turns off delayed ACKs. Mosquitto's bridges use Nagle's algorithm despite set_tcp_nodelay, so each
// sync message would otherwise take 40 ms.
type quickAckListener struct{ net.Listener }

func (l quickAckListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	raw, err := conn.(*net.TCPConn).SyscallConn()
	return quickAckConn{conn, raw}, err
}

type quickAckConn struct {
	net.Conn
	raw syscall.RawConn
}

// Read sets the option each time, because Linux keeps clearing it. An error only costs time.
func (c quickAckConn) Read(b []byte) (int, error) {
	_ = c.raw.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 1) })
	return c.Conn.Read(b)
}

func (r *remote) cut() {
	r.cutAt = time.Now()
	r.link.Cut()
}

func (r *remote) restore() {
	r.receivedBefore = r.link.Traffic().Received
	r.link.Restore(r.Address)
	r.longestOutage = max(r.longestOutage, time.Since(r.cutAt))
	r.cutAt = time.Time{}
}

func (r *runner) observeRemote(name string) {
	port := netip.MustParseAddrPort(r.remotes[name].Address).Port()
	r.observe(connectParams{host: "127.0.0.1", version: packet.V5, id: name}, int(port))
}

// awaitOutage waits until Cistern has noticed that a link is cut. Mosquitto does so before it answers the next ping.
func (r *runner) awaitOutage(name string) {
	isConnected := func(b api.Bridge) bool { return b.Name == name && b.IsHere() && b.Connected }
	for _, g := range r.nodes {
		await.NoError(r.t, g.AwaitStatus(await.Context(r.t), func(d *api.Document) bool { return !slices.ContainsFunc(d.Bridges, isConnected) }))
	}
}

// awaitBridge waits until a bridge works in both directions. Sync messages may be dropped until then.
func (r *runner) awaitBridge(name string) {
	link := r.remotes[name].link
	await.True(r.t, func() bool { return link.Traffic().Received > r.remotes[name].receivedBefore }, "%s to connect to %s", r.name, name)
	for _, way := range []struct{ from, topic, to string }{{observerAt(0), syncOut + name, name}, {name, syncIn + name, observerAt(0)}} {
		to := r.clients[way.to]
		var sent []string
		await.True(r.t, func() bool {
			sent = append(sent, r.sync(way.from, way.topic))
			to.mu.Lock()
			defer to.mu.Unlock()
			return slices.ContainsFunc(sent, func(payload string) bool { return to.syncs[payload] })
		}, "%s to forward %s", r.name, way.topic)
	}
}

// crossBridges waits until the connected bridges have forwarded all earlier messages, also from one remote broker to
// the other, and any echoes of them.
func (r *runner) crossBridges() {
	for range 2 {
		for _, b := range r.scenario.bridges {
			if r.remotes[b.name].cutAt.IsZero() {
				r.cross(observerAt(0), syncOut+b.name, b.name)
				r.cross(b.name, syncIn+b.name, observerAt(0), observerAt(1), observerAt(2))
			}
		}
	}
}

// cross publishes a sync message, and waits until the given clients have it.
func (r *runner) cross(from, topic string, to ...string) {
	payload := r.sync(from, topic)
	for _, name := range to {
		c := r.clients[name]
		r.must(c.await(func() bool { return c.syncs[payload] }), "the bridge to forward "+topic)
	}
}
