package agent

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/await"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest/ingesttest"
)

// newAgent returns an agent with a new data directory, whose path is short enough for a Unix socket.
func newAgent(t testing.TB, toml string) *Agent {
	t.Helper()
	c, err := config.Parse("test", []byte("[[mqtt.listener]]\naddress = '127.0.0.1:0'\n"+toml))
	if err != nil {
		t.Fatal(err)
	}
	c.MQTT.ConnectTimeout = await.Limit
	if c.Status.HTTP == config.Default().Status.HTTP {
		c.Status.HTTP = "127.0.0.1:0" // or else only one test would get the port
	}
	if c.Gateway.Data, err = os.MkdirTemp("", "a"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(c.Gateway.Data) })
	return New(c, "test", testLog(t))
}

// testLog returns a logger whose output is printed if the test fails.
func testLog(t testing.TB) *slog.Logger {
	l := &await.Buffer{}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("the log:\n" + l.String())
		}
	})
	return slog.New(slog.NewTextHandler(l, nil))
}

// run runs an agent until end is called or the test finishes. end waits for the agent to stop.
func run(t testing.TB, a *Agent) (end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- a.run(ctx) }()
	end = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(end)
	return end
}

// fakeManager receives the agent's messages to the service manager. next returns the next one.
func fakeManager(t *testing.T) (next func() string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "n")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "n")
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close(); os.RemoveAll(dir) })
	t.Setenv("NOTIFY_SOCKET", path)
	return func() string {
		b := make([]byte, 100)
		if err := c.SetReadDeadline(time.Now().Add(await.Limit)); err != nil {
			t.Fatal(err)
		}
		n, err := c.Read(b)
		if err != nil {
			t.Fatal(err)
		}
		return string(b[:n])
	}
}

func TestRunAndStop(t *testing.T) {
	next := fakeManager(t)
	a := newAgent(t, "")
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.run(ctx) }()
	if got := next(); got != "READY=1" {
		t.Fatalf("the first message to the service manager is %q, want READY=1", got)
	}
	socket, err := a.config.SocketPath()
	if err != nil {
		t.Fatal(err)
	}
	d, err := api.NewClient(socket).Status(t.Context())
	await.NoError(t, err)
	got := map[string]any{"listeners": len(d.MQTT.Listeners), "uplink": d.Uplink.State, "streams": len(d.Streams), "pid": d.Process.PID}
	want := map[string]any{"listeners": 1, "uplink": "none", "streams": 1, "pid": os.Getpid()}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("status (-want +got):\n%s", diff)
	}
	if d.Storage.Commits == 0 || d.Storage.MaxBytes == 0 || d.Storage.FreeBytes == 0 {
		t.Errorf("got storage %+v, want commits, a limit and free space", d.Storage)
	}

	other := New(a.config, "test", a.log)
	if err := other.run(ctx); !errors.Is(err, ErrInUse) {
		t.Errorf("a second agent with the same data directory: got %v, want %v", err, ErrInUse)
	}

	stop()
	if got := next(); got != "STOPPING=1" {
		t.Errorf("the last message to the service manager is %q, want STOPPING=1", got)
	}
	if err := <-done; err != nil {
		t.Errorf("Run: %v", err)
	}
	if _, err := os.Stat(socket); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket was not removed: %v", err)
	}
}

// onJournalOpen is a log that calls itself once the journal is open. The start waits for that.
type onJournalOpen func()

func (f onJournalOpen) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "journal open") {
		f()
	}
	return len(line), nil
}

// A gateway that is still opening says so. Then it serves the same socket, or closes it.
func TestStatusWhileOpening(t *testing.T) {
	c := newAgent(t, "").config
	socket, _ := c.SocketPath()
	client := api.NewClient(socket)
	errs := make(chan error, 1)
	log := slog.New(slog.NewTextHandler(onJournalOpen(func() {
		_, err := api.PauseDrain.Send(await.Context(t), client, api.PauseRequest{})
		errs <- err
	}), nil))

	broken := c
	broken.MQTT.PasswordFile = "/nonexistent"
	if New(broken, "test", log).run(t.Context()) == nil {
		t.Fatal("it has started without its password file")
	}
	if err := <-errs; fault.CodeOf(err) != fault.Unavailable || !strings.Contains(err.Error(), "is starting") {
		t.Errorf("while it opens: got %v, want to hear that it is starting", err)
	}
	if _, err := client.Status(await.Context(t)); !errors.Is(err, api.ErrNotRunning) {
		t.Errorf("after a start that has failed: got %v, want %v", err, api.ErrNotRunning)
	}

	a := New(c, "test", log)
	run(t, a)
	await.True(t, a.isReady.Load, "the gateway to be ready")
	_, err := client.Status(await.Context(t))
	await.NoError(t, err)
}

// TestStartFails checks that the error names the cause and that the data directory can be reopened.
func TestStartFails(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	address := taken.Addr().String()
	for name, test := range map[string]struct {
		change func(*config.Config)
		want   string
	}{
		"mqtt address":   {func(c *config.Config) { c.MQTT.Listeners[0].Address = address }, address},
		"password file":  {func(c *config.Config) { c.MQTT.PasswordFile = "/nonexistent" }, "password file"},
		"key template":   {func(c *config.Config) { c.MQTT.Routes[0].Key = "{topc}" }, "{topc} is unknown"},
		"sasl secret":    {func(c *config.Config) { c.Uplink.Kafka = badSASL() }, "/nonexistent"},
		"topic template": {func(c *config.Config) { c.Uplink.Kafka = badTopic() }, "{strem}"},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAgent(t, "")
			test.change(&a.config)
			if err := a.run(t.Context()); err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got error %v, want %s", err, test.want)
			}
			restarted := newAgent(t, "")
			restarted.config.Gateway.Data = a.config.Gateway.Data
			if err := restarted.openJournal(); err != nil {
				t.Fatalf("the data directory can't be reopened: %v", err)
			}
			if err := restarted.close(); err != nil {
				t.Error(err)
			}
		})
	}
}

func badSASL() config.Kafka {
	k := config.Default().Uplink.Kafka
	k.Brokers = []string{"127.0.0.1:1"}
	k.SASL = config.SASL{Mechanism: "PLAIN", User: "u", PasswordFile: "/nonexistent"}
	return k
}

func badTopic() config.Kafka {
	k := config.Default().Uplink.Kafka
	k.Brokers, k.Topic = []string{"127.0.0.1:1"}, "{strem}"
	return k
}

// open returns an agent whose parts are open but not running. It is closed at the end of the test.
func open(t *testing.T, toml string) *Agent {
	t.Helper()
	a := newAgent(t, toml)
	a.openFor(t)
	return a
}

// openFor opens the agent for the duration of the test.
func (a *Agent) openFor(t *testing.T) {
	t.Helper()
	a.started = time.Now()
	if err := a.open(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := a.close(); err != nil {
			t.Error(err)
		}
	})
	a.earlySocket.Close() // its goroutine would stall virtual time
}

func (a *Agent) Status() *api.Document { return a.reporter.Status() }

func (a *Agent) stream(name string) metadata.StreamConfig {
	c, _ := a.site.Stream(name)
	return c
}

// append appends a record and waits until it is acknowledged.
func (a *Agent) append(t *testing.T, p metadata.PartitionID, r batch.Record) {
	t.Helper()
	if err := ingesttest.Append(t.Context(), a.ingest, p, r); err != nil {
		t.Fatal(err)
	}
}

// TestAgentFeedsWatchdog checks that an agent feeds the service manager's watchdog from startup to shutdown.
func TestAgentFeedsWatchdog(t *testing.T) {
	next := fakeManager(t)
	t.Setenv("WATCHDOG_USEC", "600000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	a := newAgent(t, "")
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Run(ctx, a.config, new(siteconfig.Dir), "test", a.log, Process{}) }()
	await := func(want string) {
		for {
			switch state := next(); state {
			case want:
				return
			case "WATCHDOG=1":
			default:
				t.Fatalf("got state %q, want %q", state, want)
			}
		}
	}
	await("READY=1")
	for range 3 {
		await("WATCHDOG=1")
	}
	stop()
	await("STOPPING=1")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// awaitMQTT waits until devices can connect, and returns the addresses of the listeners.
func (a *Agent) awaitMQTT(t testing.TB) string {
	t.Helper()
	await.True(t, func() bool { return a.isReady.Load() }, "devices to be able to connect")
	return a.servers.MQTTAddresses()
}

// newUpstream returns a Kafka cluster with the topic mqtt, which runs until the end of the test.
func newUpstream(t *testing.T, partitions int32, options ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	upstream, err := kfake.NewCluster(append(options, kfake.NumBrokers(1), kfake.SeedTopics(partitions, "mqtt"))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(upstream.Close)
	return upstream
}

// newClient returns a Kafka client with one seed broker. It is closed at the end of the test.
func newClient(t *testing.T, broker string, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(broker))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// consume returns the first n records of the topic mqtt.
func consume(t *testing.T, broker string, n int) (all []*kgo.Record) {
	t.Helper()
	client := newClient(t, broker, kgo.ConsumeTopics("mqtt"), kgo.FetchMaxWait(100*time.Millisecond))
	defer client.Close()
	ctx := await.Context(t)
	for len(all) < n {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatalf("after %d of %d records: %v", len(all), n, err)
		}
		fetches.EachRecord(func(r *kgo.Record) { all = append(all, r) })
	}
	return all
}
