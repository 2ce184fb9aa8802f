//go:build e2e

package source

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/segstore/ingest"
)

func TestMosquittoMessagesAreStoredInOrder(t *testing.T) {
	m := startMosquitto(t, "max_inflight_messages 200\nmax_queued_messages 0")
	p := m.publisher()
	publish(t, p, "plant/state", 9001, 9003, true) // the broker retains 9003
	a := &fakeAppender{}
	s := newTestSource(t, m.config(), a)
	s.SetRetained(func(string) (*record.Message, bool) { return &record.Message{Payload: []byte("9003")}, false })
	run(t, s)
	await.True(t, isConnected(s), "connection")
	await.True(t, func() bool { return s.Status().SkippedRetained == 1 }, "the retained message")
	publish(t, p, "plant/temp", 1, 1000, false)
	await.True(t, func() bool { st := s.Status(); return st.Committed == 1000 && st.InWindow == 0 }, "1000 acknowledged messages")
	publish(t, p, "plant/state", 1001, 1001, true) // a new message with the retain flag is stored
	await.True(t, func() bool { return s.Status().Committed == 1001 }, "the message with the retain flag")
	a.expectStored(t, numbers(1, 1001))
}

func TestMosquittoKeepsMessagesWhileSourceIsStopped(t *testing.T) {
	m := startMosquitto(t, "")
	p := m.publisher()
	a := &fakeAppender{}
	s := newTestSource(t, m.config(), a)
	stop := run(t, s)
	await.True(t, isConnected(s), "connection")
	publish(t, p, "plant/temp", 1, 100, false)
	await.True(t, func() bool { return s.Status().Committed == 100 }, "100 committed messages")
	stop()
	publish(t, p, "plant/temp", 101, 200, false)
	s = newTestSource(t, m.config(), a)
	run(t, s)
	await.True(t, func() bool { return s.Status().Committed >= 100 }, "the rest")
	a.expectStored(t, numbers(1, 200))
	await.True(t, func() bool { return s.Status().SessionPresent }, "the resumed session") // paho may deliver messages earlier
}

func TestMosquittoRestart(t *testing.T) {
	dir := t.TempDir()
	m := startMosquitto(t, fmt.Sprintf("persistence true\npersistence_location %s/\nmax_inflight_messages 200", dir))
	a := &fakeAppender{}
	s := newTestSource(t, m.config(), a)
	run(t, s)
	await.True(t, isConnected(s), "connection")
	upTo := func(n int) func() bool {
		return func() bool { return len(withoutDuplicates(a.stored())) == n }
	}
	publish(t, m.publisher(), "plant/temp", 1, 100, false)
	await.True(t, upTo(100), "1 to 100")

	m.Stop(syscall.SIGTERM)
	await.True(t, func() bool { return s.Status().ConnectedSince.IsZero() }, "the connection to close")
	m.Restart()
	publish(t, m.publisher(), "plant/temp", 101, 200, false)
	await.True(t, upTo(200), "101 to 200")
	await.True(t, isConnected(s), "connection")
	if st := s.Status(); !st.SessionPresent || st.SessionsLost != 0 {
		t.Errorf("status: got %+v, want the session present", st)
	}

	m.Stop(syscall.SIGKILL) // now the broker loses the session
	os.RemoveAll(filepath.Join(dir, "mosquitto.db"))
	m.Restart()
	await.True(t, func() bool { return s.Status().SessionsLost == 1 }, "the lost session")
	await.True(t, isConnected(s), "the subscription")
	publish(t, m.publisher(), "plant/temp", 201, 300, false)
	await.True(t, upTo(300), "201 to 300")
	if got := withoutDuplicates(a.stored()); !slices.Equal(got, numbers(1, 300)) {
		t.Errorf("records: got %v, want 1 to 300", got)
	}
}

// While the gateway rejects messages, the window stays full and connections are closed. The broker keeps the
// messages.
func TestMosquittoKeepsMessagesWhileGatewayIsFull(t *testing.T) {
	m := startMosquitto(t, "max_queued_messages 0\nmax_inflight_messages 100") // more messages than the window holds
	a := &fakeAppender{}
	config := m.config()
	config.Window = 50
	s := newTestSource(t, config, a)
	s.timing.windowFull = 100 * time.Millisecond
	s.config.Protocol = client.V311 // with MQTT 5 the broker would respect the window
	run(t, s)
	await.True(t, isConnected(s), "connection")
	p := m.publisher()
	publish(t, p, "plant/temp", 1, 200, false)
	a.set(func(a *fakeAppender) { a.appendErr = ingest.ErrFull })
	publish(t, p, "plant/temp", 201, 600, false)
	await.True(t, hasError(s, errWindowFull.Error()), "the connection to close")
	a.set(func(a *fakeAppender) { a.appendErr = nil })
	await.True(t, func() bool { return len(withoutDuplicates(a.stored())) == 600 }, "all 600 messages")
	if got := withoutDuplicates(a.stored()); !slices.Equal(got, numbers(1, 600)) {
		t.Errorf("records without duplicates (-want +got):\n%s", cmp.Diff(numbers(1, 600), got))
	}
}

func TestMosquittoPassword(t *testing.T) {
	dir := t.TempDir()
	users := filepath.Join(dir, "users")
	if out, err := exec.Command("mosquitto_passwd", "-b", "-c", users, "cistern", "secret").CombinedOutput(); err != nil {
		t.Skipf("mosquitto_passwd: %v %s", err, out)
	}
	m := startMosquitto(t, "password_file "+users)
	config := m.config()
	config.User, config.PasswordFile = "cistern", filepath.Join(dir, "password")
	write(t, config.PasswordFile, []byte("wrong\n"))
	s := newTestSource(t, config, &fakeAppender{})
	run(t, s)
	await.True(t, hasError(s, "check user, password_file"), "the rejection")
	if st := s.Status(); !st.ConnectedSince.IsZero() {
		t.Errorf("status: got %+v, want no connection", st)
	}
	write(t, config.PasswordFile, []byte("secret\n")) // the next connection rereads the file
	await.True(t, isConnected(s), "connection")
}

func TestMosquittoTLS(t *testing.T) {
	ca, other := certstest.New(t, "CA"), certstest.New(t, "other CA")
	cert, key := ca.Issue("broker")
	m := startMosquitto(t, fmt.Sprintf("cafile %s\ncertfile %s\nkeyfile %s\nrequire_certificate true", ca.File, cert, key))
	cert, key = ca.Issue("gateway")
	good := m.config()
	good.URL = "mqtts://" + m.Address
	good.TLS = certs.Client{Enabled: true, CAFile: ca.File, CertFile: cert, KeyFile: key}
	for _, c := range []struct {
		name   string
		change func(*Config)
		err    string // "" if the source connects
	}{
		{"own CA and client certificate", func(*Config) {}, ""},
		{"server name from the config", func(c *Config) { c.TLS.ServerName = "localhost" }, ""},
		{"another server name", func(c *Config) { c.TLS.ServerName = "elsewhere" }, "not elsewhere"},
		{"another CA", func(c *Config) { c.TLS.CAFile = other.File }, "unknown authority"},
		{"the system's CAs", func(c *Config) { c.TLS.CAFile = "" }, "unknown authority"},
		{"no client certificate", func(c *Config) { c.TLS.CertFile, c.TLS.KeyFile = "", "" }, "connect:"},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := good
			c.change(&config)
			s := newTestSource(t, config, &fakeAppender{})
			run(t, s)
			if c.err == "" {
				await.True(t, isConnected(s), "connection")
				return
			}
			await.True(t, hasError(s, c.err), "an error with %q", c.err)
			if st := s.Status(); !st.ConnectedSince.IsZero() {
				t.Errorf("status: got %+v, want no connection", st)
			}
		})
	}
}

func write(t *testing.T, path string, b []byte) {
	t.Helper()
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// Mosquitto forgets a message that has been kept. It holds on to one that can't be, and still delivers later ones.
func TestMosquittoKeepsWithheldMessages(t *testing.T) {
	for _, protocol := range []client.Protocol{client.V311, client.V5} {
		for qos := byte(1); qos <= 2; qos++ {
			t.Run(fmt.Sprint(protocol, " QoS ", qos), func(t *testing.T) {
				m := startMosquitto(t, "")
				p, a := m.publisher(), &fakeAppender{}
				config := m.config()
				config.Topics, config.Protocol = rules(int(qos), "plant/#", "bad/#"), protocol
				s := newTestSource(t, config, a)
				stop := run(t, s)
				await.True(t, isConnected(s), "connection")
				waitForToken(t, p.Publish("plant/picture", qos, false, large(maxKeptValue+1)))
				waitForToken(t, p.Publish("bad/topic", qos, false, "unrouted"))
				waitForToken(t, p.Publish("plant/temp", qos, false, "1"))
				await.True(t, func() bool { st := s.Status(); return st.Committed == 2 && st.InWindow == 0 }, "the later messages")
				stop()

				s = newTestSource(t, config, a)
				run(t, s)
				await.True(t, isConnected(s), "connection")
				waitForToken(t, p.Publish("plant/temp", qos, false, "2"))
				await.True(t, func() bool { return slices.Contains(a.stored(), "2") }, "the last message")
				if st := s.Status(); st.Rejected != 1 || !strings.Contains(st.LastRejected, "plant/picture") {
					t.Errorf("status: got %+v, want only the picture redelivered", st)
				}
				a.expectStored(t, numbers(1, 2))
				a.expectKept(t, keptMessage{Topic: "bad/topic", Payload: "unrouted", Reason: "no route"})
			})
		}
	}
}

// A source that switches to MQTT 5 resumes and keeps its MQTT 3.1.1 session.
func TestMosquittoWithMQTT5(t *testing.T) {
	m := startMosquitto(t, "")
	p, a := m.publisher(), &fakeAppender{}
	config := m.config()
	config.Topics = rules(2, "plant/#")
	for round, protocol := range []client.Protocol{client.V311, client.V5, client.V5} {
		s := newTestSource(t, config, a)
		s.config.Protocol = protocol
		stop := run(t, s)
		await.True(t, isConnected(s), "connection")
		waitForToken(t, p.Publish("plant/large", 2, false, make([]byte, 2<<20)))
		await.True(t, func() bool { st := s.Status(); return st.Rejected == 1 && st.InWindow == 0 }, "the large message")
		stop()
		if st := s.Status(); st.Protocol != string(protocol) || st.Committed != int64(min(round, 1)*10+1) {
			t.Errorf("round %d: got %+v, want the 10 queued messages and the kept one", round, st)
		}
		publish(t, p, "plant/temp", 1, 10, false)
	}
}
