//go:build e2e

package cli

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// listener is the part of a config that lets devices connect.
const listener = "[[mqtt.listener]]\naddress = '127.0.0.1:0'\n"

// realGateway is a host on which a test starts and stops a gateway process.
type realGateway struct {
	*host
	process *exec.Cmd    // nil while the gateway is stopped
	log     await.Buffer // of all its processes
}

func newGateway(t testing.TB) *realGateway {
	g := &realGateway{host: newHost(t)}
	t.Cleanup(g.close)
	return g
}

// close kills the gateway if it is running, and adds its log to that of a failed test.
func (g *realGateway) close() {
	if g.process != nil {
		g.kill()
	}
	if g.Failed() && g.log.String() != "" {
		g.Logf("the gateway's log:\n%s", g.log.String())
	}
}

// start runs `cistern run ARGS`, and waits until the gateway is ready.
func (g *realGateway) start(args ...string) {
	g.Helper()
	g.launch(args...)()
}

// launch runs `cistern run ARGS`. It returns a function that waits until the gateway reports that it is ready, as
// systemd does.
func (g *realGateway) launch(args ...string) (awaitReady func()) {
	g.Helper()
	path := filepath.Join(g.dir, "notify")
	notify, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	await.NoError(g, err)
	process := g.command(g.Context(), append([]string{"run"}, args...)...)
	process.Stderr, process.Env = &g.log, append(process.Env, "NOTIFY_SOCKET="+path)
	await.NoError(g, process.Start())
	g.process = process
	return func() {
		g.Helper()
		defer os.Remove(path)
		defer notify.Close()
		await.NoError(g, notify.SetReadDeadline(time.Now().Add(await.Limit)))
		message := make([]byte, 64)
		if n, err := notify.Read(message); err != nil || string(message[:n]) != "READY=1" {
			g.Fatalf("notification of the gateway: got %q, %v; want READY=1", message[:n], err)
		}
	}
}

// stop interrupts the gateway, and expects the exit code 0.
func (g *realGateway) stop() {
	g.Helper()
	if err := g.end(os.Interrupt); err != nil {
		g.Fatal("the gateway ended with ", err)
	}
}

func (g *realGateway) kill() { _ = g.end(os.Kill) }

func (g *realGateway) restart(args ...string) {
	g.Helper()
	g.stop()
	g.start(args...)
}

// end sends a signal to the gateway, and waits for its end.
func (g *realGateway) end(signal os.Signal) error {
	process := g.process
	g.process = nil
	return errors.Join(process.Process.Signal(signal), process.Wait())
}

func (g *realGateway) status() (*api.Document, error) {
	return api.NewClient(filepath.Join(g.dir, "cistern-data", "cistern.sock")).Status(g.Context())
}

// awaitStatus waits until the gateway's status meets a condition, and returns that status.
func (g *realGateway) awaitStatus(condition func(*api.Document) bool, event string, args ...any) (d *api.Document) {
	g.Helper()
	await.True(g, func() bool {
		var err error
		d, err = g.status()
		return err == nil && condition(d)
	}, event, args...)
	return d
}

// clientOptions returns the options for an MQTT client of the running gateway.
func (g *realGateway) clientOptions(id string) *mqtt.ClientOptions {
	g.Helper()
	// After a restart for a site config, the status is available before the listeners are.
	d := g.awaitStatus(func(d *api.Document) bool { return len(d.MQTT.Listeners) > 0 }, "an MQTT listener")
	return mqtt.NewClientOptions().AddBroker("tcp://" + d.MQTT.Listeners[0].Address).SetClientID(id).
		SetConnectTimeout(await.Limit).SetKeepAlive(0).SetAutoReconnect(false)
}

// device returns a connected client with a clean session.
func (g *realGateway) device() mqtt.Client {
	g.Helper()
	c := mqtt.NewClient(g.clientOptions("script"))
	g.mustRespond(c.Connect())
	return c
}

// awaitResponse waits for the response to an MQTT request.
func awaitResponse(token mqtt.Token) error {
	if !token.WaitTimeout(await.Limit) {
		return errors.New("no response")
	}
	return token.Error()
}

func (g *realGateway) mustRespond(token mqtt.Token) {
	g.Helper()
	await.NoError(g, awaitResponse(token))
}

// publish publishes a message with QoS 1. It waits for the PUBACK, and until the gateway has noticed that the
// client disconnected. It returns an error if the gateway rejects the client or the message.
func (g *realGateway) publish(topic, text string) error {
	g.Helper()
	c := mqtt.NewClient(g.clientOptions("script"))
	if err := awaitResponse(c.Connect()); err != nil {
		return err
	}
	err := awaitResponse(c.Publish(topic, 1, false, text))
	c.Disconnect(0)
	g.awaitStatus(func(d *api.Document) bool { return d.MQTT.Clients == 0 }, "the gateway to notice that the client disconnected")
	return err
}
