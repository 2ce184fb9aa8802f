//go:build e2e

package site

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// rerouting is a site whose routes change while devices publish. No client reconnects, so a lost connection fails the test.
type rerouting struct {
	*Site
	t           *testing.T
	served      []*Gateway // those with clients
	stop        func()     // ends the publishing
	subscribers []*sequences

	mu    sync.Mutex
	acked map[string]int // the last number that a PUBACK has covered, by topic
}

// sequences is what a subscriber has received.
type sequences struct {
	name, filter string
	mu           sync.Mutex
	last         map[string]int
}

// startRerouting connects subscribers of each kind, and a publisher, to each of the gateways.
func startRerouting(t *testing.T, s *Site, served ...*Gateway) *rerouting {
	r := &rerouting{Site: s, t: t, served: served, acked: map[string]int{}}
	for i, g := range served {
		elsewhere := fmt.Sprintf("line/%d/", (i+1)%len(served))
		r.subscribe(g, "#", true)
		r.subscribe(g, elsewhere+"state", true)
		r.subscribe(g, elsewhere+"state", false)
		r.subscribe(g, elsewhere+"qos0", true)
		r.subscribe(g, fmt.Sprintf("$share/g%d/line/+/state", i), true)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var publishing sync.WaitGroup
	for i, g := range served {
		c := r.connect(g, fmt.Sprint("publisher-", i), true)
		publishing.Go(func() { r.publish(ctx, c, fmt.Sprintf("line/%d/", i)) })
	}
	r.stop = func() { cancel(); publishing.Wait() }
	t.Cleanup(r.stop)
	r.awaitTraffic()
	return r
}

func (r *rerouting) connect(g *Gateway, id string, clean bool) paho.Client {
	o := paho.NewClientOptions().AddBroker("tcp://"+g.Address).SetClientID(id).SetCleanSession(clean).SetAutoReconnect(false).SetWill("will", id, 1, false)
	o.SetCustomOpenConnectionFn(func(*url.URL, paho.ClientOptions) (net.Conn, error) {
		return r.DeviceHost.dial(r.t.Context(), g.Address)
	})
	o.SetConnectionLostHandler(func(_ paho.Client, err error) { r.t.Errorf("%s was disconnected: %v", id, err) })
	c := paho.NewClient(o)
	poll(r.t, func() bool { return result(c.Connect()) == nil }, "%s to connect", id)
	r.t.Cleanup(func() { c.Disconnect(100) })
	return c
}

func result(token paho.Token) error {
	if !token.WaitTimeout(await.Limit) {
		return context.DeadlineExceeded
	}
	return token.Error()
}

// subscribe adds a subscriber that must receive each topic's numbers once and in order.
func (r *rerouting) subscribe(g *Gateway, filter string, clean bool) {
	s := &sequences{name: fmt.Sprintf("%s-%d", g.Gateway.Name, len(r.subscribers)), filter: filter, last: map[string]int{}}
	r.subscribers = append(r.subscribers, s)
	must(r.t, result(r.connect(g, s.name, clean).Subscribe(filter, 1, func(_ paho.Client, m paho.Message) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if n, _ := strconv.Atoi(string(m.Payload())); n != s.last[m.Topic()]+1 {
			r.t.Errorf("%s on %s: got %s on %s after %d", s.name, filter, m.Payload(), m.Topic(), s.last[m.Topic()])
		}
		s.last[m.Topic()], _ = strconv.Atoi(string(m.Payload()))
	})))
}

// publish sends bursts of numbered messages without a pause, so that some are in flight at each change.
func (r *rerouting) publish(ctx context.Context, c paho.Client, prefix string) {
	const burst = 5
	for n := 0; ctx.Err() == nil; {
		var last paho.Token
		for range burst {
			n++
			c.Publish(prefix+"qos0", 0, false, strconv.Itoa(n))
			last = c.Publish(prefix+"state", 1, true, strconv.Itoa(n))
		}
		if err := result(last); err != nil {
			r.t.Errorf("message %d of %s: %v", n, prefix, err)
			return
		}
		r.mu.Lock()
		r.acked[prefix+"qos0"], r.acked[prefix+"state"] = n, n
		r.mu.Unlock()
	}
}

func (r *rerouting) lastAcked() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.acked)
}

// awaitTraffic waits until each publisher has sent more messages, and each subscriber has received them.
func (r *rerouting) awaitTraffic() {
	r.t.Helper()
	before := r.lastAcked()
	for i := range r.served {
		topic := fmt.Sprintf("line/%d/state", i)
		poll(r.t, func() bool { return r.lastAcked()[topic] > before[topic]+20 }, "PUBACKs for %s", topic)
	}
	r.awaitReceived()
}

func (r *rerouting) awaitReceived() {
	r.t.Helper()
	for topic, n := range r.lastAcked() {
		for _, s := range r.subscribers {
			isShared := strings.HasPrefix(s.filter, "$share") && strings.HasSuffix(topic, "state")
			if s.filter != "#" && s.filter != topic && !isShared {
				continue
			}
			poll(r.t, func() bool {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.last[topic] >= n
			}, "%s on %s to receive message %d of %s", s.name, s.filter, n, topic)
		}
	}
}

// awaitStream waits until a stream gets messages, and subscribers receive them.
func (r *rerouting) awaitStream(name string) {
	r.t.Helper()
	stored := func() (n int64) {
		if d, err := r.served[0].Status(r.t.Context()); err == nil {
			for s, p := range d.Partitions() {
				if s.Name == name {
					n += p.HighWatermark
				}
			}
		}
		return n
	}
	before := stored()
	poll(r.t, func() bool { return stored() > before }, "messages in the stream %s", name)
	r.awaitTraffic()
}

// finish checks the retained values, and that Kafka has the messages of these streams, which are all that got any.
func (r *rerouting) finish(streams ...string) {
	r.t.Helper()
	r.stop()
	r.awaitReceived()
	sent := 0
	for topic, n := range r.lastAcked() {
		sent += n
		if !strings.HasSuffix(topic, "state") {
			continue
		}
		retained := make(chan string, 1)
		c := r.connect(r.served[0], "late-"+topic, true)
		must(r.t, result(c.Subscribe(topic, 1, func(_ paho.Client, m paho.Message) { retained <- string(m.Payload()) })))
		if got := await.Value(r.t, retained, "a retained message"); got != strconv.Itoa(n) {
			r.t.Errorf("%s has the retained value %s, want %d", topic, got, n)
		}
	}
	poll(r.t, func() bool {
		var upstream int64
		for _, name := range streams {
			n, _ := r.Upstream.Count(r.t.Context(), name)
			upstream += n
		}
		return upstream == int64(sent)
	}, "Kafka to have %d records", sent)
	r.t.Logf("%d messages", sent)
}

// linesTo returns a stream with the route that gives it all messages.
func linesTo(stream, options string) string {
	return fmt.Sprintf("\n[[stream]]\nname = %q\n%s\n[[mqtt.route]]\nfilter = 'line/#'\nstream = %[1]q\n", stream, options)
}

func configFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "site.toml")
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// Topics move to new streams and partitions, and back, by each way to change the config.
func TestRoutesChangeLive(t *testing.T) {
	t.Parallel()
	for name, n := range map[string]int{"standalone": 1, "site": 3} {
		t.Run(name, func(t *testing.T) {
			s := startSiteWith(t, n, &Site{standalone: n == 1})
			a := s.Gateways[0]
			r := startRerouting(t, s, s.Gateways...)

			for _, g := range s.Gateways { // meanwhile, the others have neither the stream nor the route
				local, err := os.ReadFile(g.ConfigFile())
				must(t, err)
				must(t, os.WriteFile(g.ConfigFile(), append(local, linesTo("reloaded", "partitions = 3")...), 0o600))
				must(t, syscall.Kill(g.Process().PID(), syscall.SIGHUP))
				await.True(t, func() bool { return strings.Contains(g.Process().Output(), "SIGHUP: the live options") }, "the reload")
				r.awaitStream("reloaded")
			}

			mustRun(t, a, "config", "apply", configFile(t, linesTo("reloaded", "partitions = 3")+"key = '{2}'"))
			r.awaitTraffic()
			mustRun(t, a, "config", "apply", configFile(t, linesTo("applied", "lane = 'alarm'\ntopic = 'other'")))
			r.awaitStream("applied")

			// Nobody commits this one.
			client := api.NewClient(a.Socket())
			now, err := api.GetSiteConfig.Send(t.Context(), client)
			must(t, err)
			proposed := configdata.Document{Site: now.ID, Revision: now.NextRevision(), Timeout: time.Minute, Text: linesTo("canceled", "")}
			must(t, api.ProposeSiteConfig.Send(t.Context(), client, api.Proposal{Document: proposed, Force: true}))
			r.awaitStream("canceled")
			mustRun(t, a, "config", "cancel")
			r.awaitStream("applied")

			mustRun(t, a, "config", "apply", configFile(t, "[[mqtt.route]]\nfilter = '#'\nstream = 'mqtt'"))
			r.awaitStream("mqtt")
			r.finish("mqtt", "reloaded", "other", "canceled")
		})
	}
}

// A change through Kafka needs no --force while the persistent sessions are connected.
func TestRoutesChangeViaKafka(t *testing.T) {
	t.Parallel()
	key, err := operator.Generate("anna")
	must(t, err)
	keyFile := filepath.Join(t.TempDir(), "operator.key")
	must(t, key.Save(keyFile))
	s := startSiteWith(t, 3, &Site{siteTOML: fmt.Sprintf("operators = [%q]", key.Public()), toml: rigtest.DownlinkTOML})
	a := s.Gateways[0]
	r := startRerouting(t, s, s.Gateways...)
	awaitState(t, a, "a gateway to read commands", func(*api.Document) bool {
		return slices.ContainsFunc(s.Gateways, func(g *Gateway) bool {
			d, err := g.Status(t.Context())
			return err == nil && d.Downlink.Reading
		})
	})
	change := configFile(t, "downlink.allow = ['valve/set']"+linesTo("remote", ""))
	line := slices.Concat(a.CommandPrefix, []string{programs.Cistern, "config", "apply", change, "--via-kafka", "--config", a.ConfigFile(), "--operator-key", keyFile})
	if out, err := exec.CommandContext(t.Context(), line[0], line[1:]...).CombinedOutput(); err != nil { // in a gateway's network, to reach the upstream
		t.Fatalf("%v\n%s", err, out)
	}
	r.awaitStream("remote")
	r.finish("mqtt", "remote")
}
