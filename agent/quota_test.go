//go:build e2e

package agent

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"cistern/agent/api"
	"cistern/bridge/auth/users"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
)

// abuse exhausts one shared resource. Its function is called until the gateway reports a shortage, and errors
// are ignored.
type abuse struct {
	resource string // a substring of the report
	consume  func(g *greedyClient)

	needsUser bool // the devices are protected only if they use a different user
}

var abuses = map[string]abuse{
	"connections": {"connections", func(g *greedyClient) { g.connect(true) }, true},
	"half-sent packets": {"unfinished messages", func(g *greedyClient) {
		p := packet.Publish{Topic: []byte("junk"), Payload: make([]byte, 890_000)}
		go g.connect(true).send(p.AppendTo(nil, packet.V311)[:880_000])
	}, true},
	"subscriptions of one client": {"subscriptions", func(g *greedyClient) {
		g.only().subscribe(filters(100, "%d/%d"+strings.Repeat("/+", 190), g.n)...)
	}, false},
	"subscriptions of many clients": {"subscriptions", func(g *greedyClient) {
		g.connect(true).subscribe(filters(100, "%d/%d"+strings.Repeat("/+", 190), g.n)...)
	}, false},
	"shared subscriptions": {"shared subscriptions", func(g *greedyClient) {
		g.only().subscribe(filters(100, "$share/%d-%d/junk", g.n)...)
	}, false},
	"shared subscriptions of clients that are offline": {"shared subscriptions", func(g *greedyClient) {
		c := g.connect(false)
		c.subscribe(filters(100, "$share/%d-%d/junk", g.n)...)
		c.leave()
	}, false},
	"sessions": {"sessions", func(g *greedyClient) {
		c := g.connect(false)
		c.subscribe(strings.Repeat("x", 20_000))
		c.leave()
	}, false},
	"sessions of connected clients": {"sessions", func(g *greedyClient) {
		g.connect(false).subscribe(strings.Repeat("x", 60_000))
	}, false},
	"retained messages": {"retained messages", func(g *greedyClient) {
		g.only().publish(fmt.Sprint("junk/", g.n), make([]byte, 60_000), true)
		if g.n%70 == 69 { // the table is updated after some MB were written
			g.only().publish("junk", noise(890_000), false)
		}
	}, false},
	"disk": {"nearly full disk", func(g *greedyClient) { g.only().publish("junk", noise(890_000), false) }, false},
}

func filters(count int, format string, n int) (all []string) {
	for i := range count {
		all = append(all, fmt.Sprintf(format, n, i))
	}
	return all
}

// One client exhausts a shared resource, and 50 devices must not notice. Half of them connect before it does
// and half after. All of them publish, subscribe, disconnect and reconnect, including after a restart. The
// greedy client uses either its own user or the devices' user.
func TestOneDeviceCannotStarveOthers(t *testing.T) {
	for name, greed := range abuses {
		for _, user := range []string{"greedy", "devices"} {
			if user == "devices" && (greed.needsUser || testing.Short()) {
				continue
			}
			t.Run(name+"/as user "+user, func(t *testing.T) {
				t.Parallel()
				testAbuse(t, greed, user)
			})
		}
	}
	t.Run("client ids", testSquatter)
}

const fairDevices = 50

// testSquatter connects as another user with the devices' client IDs: before half of the devices have ever
// connected, and after the rest have.
func testSquatter(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "")
	a.config.MQTT.PasswordFile = passwordFileFor(t, "greedy", "devices")
	end := run(t, a)
	address := a.awaitMQTT(t)
	squat := func(clean bool) func(address, id string) error {
		return func(address, id string) error {
			c := dialMQTT(address, "greedy", id, clean)
			c.subscribe("junk")
			return c.leave()
		}
	}
	eachDevice(t, 0, fairDevices/2, address, squat(false))
	eachDevice(t, 0, fairDevices, address, announce)
	eachDevice(t, 0, fairDevices, address, sendCommand)
	eachDevice(t, 0, fairDevices, address, squat(true))
	eachDevice(t, 0, fairDevices, address, squat(false))
	if d := a.Status(); !has(d, api.ClientIDShared) {
		t.Errorf("got the warnings %+v, want %s", d.Health, api.ClientIDShared)
	}
	for _, d := range a.reporter.Devices(t.Context(), api.DeviceQuery{}).Devices {
		if strings.Contains(d.Client, "\x00") || d.Rejected != "" {
			t.Errorf("got the device %+v, want a plain client id and no rejection", d)
		}
	}
	end()
	a = New(a.config, "test", a.log)
	run(t, a)
	eachDevice(t, 0, fairDevices, a.awaitMQTT(t), reconnect)
}

func testAbuse(t *testing.T, greed abuse, user string) {
	a := newAgent(t, "[storage]\nmax_bytes = '48MiB'\n[internal]\nsegment_bytes = '2MiB'\n[mqtt]\nmax_connections = 200\n")
	a.config.MQTT.PasswordFile = passwordFileFor(t, "greedy", "devices")
	end := run(t, a)
	address := a.awaitMQTT(t)
	eachDevice(t, 0, fairDevices/2, address, announce)

	g := &greedyClient{t: t, address: address, user: user}
	short := func(p problem.Problem) bool { return strings.Contains(p.Reason, greed.resource) }
	const minAttempts = 500 // some limits take hundreds of attempts, each with a sync, however slow the disk is
	deadline := time.Now().Add(await.Limit)
	for more := 3; more > 0; g.n++ { // the last attempts use the space that the shortage freed
		greed.consume(g)
		if slices.ContainsFunc(a.Status().MQTT.Problems, short) {
			more--
		} else if g.n >= minAttempts && time.Now().After(deadline) {
			t.Fatalf("no shortage of %s after %d attempts", greed.resource, g.n)
		}
	}

	eachDevice(t, fairDevices/2, fairDevices, address, announce)
	eachDevice(t, 0, fairDevices, address, sendCommand)
	if err := getJob(address); err != nil {
		t.Error("a new member of a shared subscription:", err)
	}
	for _, p := range a.Status().MQTT.Problems {
		if p.Kind == problem.QuotaExceeded && p.User != user {
			t.Errorf("another principal was throttled or evicted: %+v", p)
		}
	}
	listed := slices.ContainsFunc(a.reporter.Devices(t.Context(), api.DeviceQuery{Filter: user}).Devices, func(d api.Device) bool { return strings.Contains(d.Rejected, greed.resource) })
	if d := a.Status(); !has(d, api.QuotaExceeded) || !listed {
		t.Errorf("the devices name the user: %v, and the warnings are %+v; want %s", listed, d.Health, api.QuotaExceeded)
	}

	g.close()
	end()
	a = New(a.config, "test", a.log)
	run(t, a)
	eachDevice(t, 0, fairDevices, a.awaitMQTT(t), reconnect)
}

func eachDevice(t *testing.T, from, to int, address string, f func(address, id string) error) {
	t.Helper()
	var devices errgroup.Group
	for i := from; i < to; i++ {
		devices.Go(func() error { return f(address, fmt.Sprint("valve-", i)) })
	}
	if err := devices.Wait(); err != nil {
		t.Fatal(err)
	}
}

// announce starts a session with a subscription and publishes a retained state.
func announce(address, id string) error {
	c := dialMQTT(address, "devices", id, false)
	c.subscribe("commands/" + id)
	c.publish("state/"+id, []byte(id+strings.Repeat(" ", 20_000)), true)
	return c.leave()
}

func sendCommand(address, id string) error {
	c := dialMQTT(address, "devices", "workstation-"+id, true)
	c.publish("commands/"+id, []byte("close"), false)
	return c.leave()
}

// reconnect checks that a reconnecting device receives the command it missed and its retained state.
func reconnect(address, id string) error {
	c := dialMQTT(address, "devices", id, false)
	c.expect("commands/" + id)
	c.subscribe("state/" + id)
	c.expect("state/" + id)
	return c.leave()
}

func getJob(address string) error {
	c := dialMQTT(address, "devices", "worker", true)
	c.subscribe("$share/workers/jobs")
	c.send((&packet.Publish{Topic: []byte("jobs"), QoS: 1, PacketID: 1}).AppendTo(nil, packet.V311))
	c.expect("jobs")
	return c.leave()
}

// passwordFileFor returns a password file. Each password is the user's name.
func passwordFileFor(t *testing.T, names ...string) string {
	path := filepath.Join(t.TempDir(), "users")
	for _, name := range names {
		hash, err := users.Hash(name, true)
		if err == nil {
			err = users.Edit(path, func(f *users.File) error { return f.SetHash(name, hash) })
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return path
}

// greedyClient holds the greedy client's connections.
type greedyClient struct {
	t             *testing.T
	address, user string
	conns         []*rawClient
	n             int // number of attempts
}

func (g *greedyClient) connect(clean bool) *rawClient {
	c := dialMQTT(g.address, g.user, fmt.Sprintf("mqtt_%08x", uint32(g.n)*2654435761), clean)
	g.conns = append(g.conns, c)
	g.t.Cleanup(c.close)
	return c
}

// only returns the client's single connection, reconnecting after an error.
func (g *greedyClient) only() *rawClient {
	if len(g.conns) == 0 || g.conns[len(g.conns)-1].err != nil {
		return g.connect(true)
	}
	return g.conns[len(g.conns)-1]
}

func (g *greedyClient) close() {
	for _, c := range g.conns {
		c.close()
	}
}

// rawClient is an MQTT 3.1.1 client. After its first error it does nothing.
type rawClient struct {
	id   string
	conn net.Conn
	in   *packet.Reader
	err  error
}

func dialMQTT(address, user, id string, clean bool) *rawClient {
	return dialMQTTVersion(packet.V311, address, user, id, clean)
}

func dialMQTTVersion(v packet.Version, address, user, id string, clean bool) *rawClient {
	c := &rawClient{id: id}
	if c.conn, c.err = net.Dial("tcp", address); c.err != nil {
		return c
	}
	c.err = c.conn.SetDeadline(time.Now().Add(await.Limit))
	c.in = packet.NewReader(c.conn, packet.MaxRemainingLength, nil)
	p := packet.Connect{Version: v, CleanStart: clean, ClientID: []byte(id),
		HasUserName: true, UserName: []byte(user), HasPassword: true, Password: []byte(user)}
	c.send(p.AppendTo(nil))
	if body := c.next(packet.TypeConnack); c.err == nil && body[1] != 0 {
		c.err = fmt.Errorf("CONNACK %d", body[1])
	}
	return c
}

func (c *rawClient) send(b []byte) {
	if c.err == nil {
		_, _ = c.conn.Write(b) // the next read reports the error
	}
}

// next returns the body of the next packet of a type.
func (c *rawClient) next(want packet.Type) []byte {
	for c.err == nil {
		h, body, err := c.in.Next()
		if err != nil {
			c.err = fmt.Errorf("no %s: %w", want, err)
		} else if h.Type == want {
			return body
		}
	}
	return nil
}

func (c *rawClient) subscribe(filters ...string) {
	p := packet.Subscribe{PacketID: 1}
	for _, f := range filters {
		p.Add(f, 1)
	}
	c.send(p.AppendTo(nil, packet.V311))
	if body := c.next(packet.TypeSuback); c.err == nil && len(filters) == 1 && body[2] != 1 {
		c.err = errors.New("the subscription was rejected")
	}
}

func (c *rawClient) publish(topic string, payload []byte, retain bool) {
	c.send((&packet.Publish{Topic: []byte(topic), Payload: payload, QoS: 1, PacketID: 1, Retain: retain}).AppendTo(nil, packet.V311))
	c.next(packet.TypePuback)
}

func (c *rawClient) expect(topic string) {
	if body := c.next(packet.TypePublish); c.err == nil && string(packet.PeekTopic(body)) != topic {
		c.err = fmt.Errorf("got a message of %s, want %s", packet.PeekTopic(body), topic)
	}
}

// leave closes the connection and returns the first error.
func (c *rawClient) leave() error {
	defer c.close()
	if c.err != nil {
		return fmt.Errorf("%s: %w", c.id, c.err)
	}
	c.send((&packet.Disconnect{}).AppendTo(nil, packet.V311))
	_, _, _ = c.in.Next() // until the gateway has closed it
	return nil
}

func (c *rawClient) close() {
	if c.conn != nil {
		c.conn.Close()
	}
}

func has(d *api.Document, code api.Code) bool {
	return slices.ContainsFunc(d.Health, func(a api.ActiveWarning) bool { return a.Code == code })
}
