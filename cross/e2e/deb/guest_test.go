//go:build verify

package deb

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/vm"
	"cistern/gossip/base/retry"
)

const (
	mqttPort = 1883
	maxBoot  = 15 * time.Minute // a boot takes 20 s, or minutes with cloud-init; longer on a busy host
	maxStep  = 10 * time.Minute // for a script
)

// guest is a Debian system in an emulated machine or a container.
type guest struct {
	t     *testing.T
	shell string // its address, or the path of its socket
	vm    *vm.VM // nil for a container

	network *workstation // the namespace in which the emulator runs; nil for the test's own
}

// awaitShell waits until the system has booted far enough for its shell to respond.
func (g *guest) awaitShell() {
	g.t.Helper()
	if err := g.tryShell(); err != nil {
		g.t.Fatalf("the system does not boot: %v\n%s", err, g.tail())
	}
}

func (g *guest) tryShell() error {
	for ctx := within(g.t, maxBoot); ; {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second) // the emulator accepts connections before the machine does
		_, err := g.tryUntil(attempt, ":")
		cancel()
		if err == nil || (g.vm != nil && g.vm.Reason() != vm.PoweredOn) || retry.Sleep(ctx, 200*time.Millisecond) != nil {
			return err
		}
	}
}

// tail returns the last output of an emulated machine.
func (g *guest) tail() string {
	if g.vm == nil {
		return ""
	}
	return g.vm.Tail()
}

// run runs a script that must succeed, and returns its output.
func (g *guest) run(script string) string {
	g.t.Helper()
	out, err := g.try(script)
	if err != nil {
		g.t.Fatalf("%s\n%v\n%s\n%s", script, err, out, g.tail())
	}
	return out
}

// runFailing runs a script that must fail, and returns its output.
func (g *guest) runFailing(script string) string {
	g.t.Helper()
	out, err := g.try(script)
	if err == nil {
		g.t.Fatalf("%s\nsucceeded, want an error; output\n%s", script, out)
	}
	return out
}

// maxOutput limits the output of a script, in bytes.
const maxOutput = 1 << 20

// try runs a script and returns its output, and an error if its exit status is nonzero.
func (g *guest) try(script string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(g.t.Context(), maxStep, fmt.Errorf("not within %s", maxStep))
	defer cancel()
	return g.tryUntil(ctx, script)
}

func (g *guest) dialShell(ctx context.Context) (c net.Conn, err error) {
	network := "tcp"
	if g.vm == nil {
		network = "unix"
	}
	err = g.inNetwork(func() (err error) {
		c, err = new(net.Dialer).DialContext(ctx, network, g.shell)
		return err
	})
	return c, err
}

// inNetwork calls f in the emulator's network namespace.
func (g *guest) inNetwork(f func() error) error {
	if g.network == nil {
		return f()
	}
	return g.network.inNetwork(f)
}

func (g *guest) tryUntil(ctx context.Context, script string) (string, error) {
	c, err := g.dialShell(ctx)
	if err != nil {
		return "", err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if _, err := fmt.Fprintf(c, "(\nset -eu\n%s\n) </dev/null 2>&1\necho \"exit $?\"\n", script); err != nil {
		return "", err
	}
	if err := c.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
		return "", err
	}
	all, err := io.ReadAll(io.LimitReader(c, maxOutput))
	out, code, ended := bytes.Cut(all, []byte("exit "))
	if i := bytes.LastIndex(all, []byte("exit ")); ended {
		out, code = all[:i], all[i+len("exit "):]
	}
	switch {
	case !ended:
		return string(all), errors.Join(errors.New("no exit status from the shell"), err, context.Cause(ctx))
	case string(code) != "0\n":
		return string(out), fmt.Errorf("exit status %s", bytes.TrimSpace(code))
	}
	return string(out), nil
}

// checkOutput runs a script that must succeed, and checks that its output contains all texts.
func (g *guest) checkOutput(script string, want ...string) string {
	g.t.Helper()
	out := g.run(script)
	checkContains(g.t, script, out, want)
	return out
}

func checkContains(t *testing.T, script, out string, want []string) {
	t.Helper()
	for _, w := range want {
		if !strings.Contains(out, w) {
			t.Errorf("%s\ngot output\n%s\nwant %q in it", script, out, w)
		}
	}
}

// publish publishes the messages numbered [from, to) with QoS 1 and waits until all are acknowledged.
func (g *guest) publish(password string, from, to int) {
	g.t.Helper()
	c := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + g.vm.Address(mqttPort)).
		SetClientID("press-7").SetUsername("press-7").SetPassword(password).SetConnectTimeout(time.Minute).SetAutoReconnect(false))
	wait := func(packet string, token mqtt.Token) {
		g.t.Helper()
		if !token.WaitTimeout(time.Minute) {
			g.t.Fatalf("%s: no response within a minute\n%s", packet, g.run("journalctl -u cistern -n 30"))
		}
		if err := token.Error(); err != nil {
			g.t.Fatalf("%s: %v\n%s", packet, err, g.run("journalctl -u cistern -n 30"))
		}
	}
	wait("CONNECT", c.Connect())
	defer c.Disconnect(0)
	for n := from; n < to; n++ {
		wait("PUBLISH", c.Publish("plant/press", 1, false, fmt.Sprintf(`{"n":%d}`, n)))
	}
}

// checkRecords checks that the gateway has records 0 to n-1, exactly once and in order.
func (g *guest) checkRecords(n int) {
	g.t.Helper()
	out := g.run("cistern tail 'plant/#' --config /etc/cistern/cistern.toml --from beginning --follow=false")
	lines := strings.Split(strings.TrimSpace(out), "\n")
	if len(lines) != n {
		g.t.Fatalf("got %d records, want %d:\n%s", len(lines), n, out)
	}
	for i, l := range lines {
		if want := fmt.Sprintf(`{"n":%d}`, i); !strings.HasSuffix(l, want) {
			g.t.Fatalf("record %d: got %q, want %s at the end", i, l, want)
		}
	}
}
