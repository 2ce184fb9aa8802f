package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config/siteconfig"
	"cistern/agent/health"
	"cistern/agent/host/process"
	"cistern/firmware/board"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
)

// boardGateway is a gateway with a fake board. A restart creates a new agent rather than a new process.
type boardGateway struct {
	testing.TB
	*Agent  // the first agent; later ones use the same config
	events  chan board.Event
	current atomic.Pointer[Agent]
	stop    func() error // stops the gateway, and returns its error
}

func startBoardGateway(t testing.TB, toml string, poweroff func(context.Context) error) *boardGateway {
	t.Helper()
	g := &boardGateway{TB: t, Agent: newAgent(t, toml), events: make(chan board.Event)}
	g.current.Store(g.Agent)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		err := process.ErrRestart
		for errors.Is(err, process.ErrRestart) {
			a := New(g.config, "test", g.log)
			a.board, a.poweroff = &board.Board{Events: g.events}, poweroff
			g.current.Store(a)
			err = a.runWithBoard(ctx)
		}
		ended <- err
	}()
	g.stop = sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	t.Cleanup(func() {
		if err := g.stop(); err != nil {
			t.Errorf("the gateway exited with %v", err)
		}
	})
	return g
}

// sendEvent sends a board event and returns its time.
func (g *boardGateway) sendEvent(k board.EventKind) time.Time {
	g.Helper()
	e := board.Event{Kind: k, At: time.Now()}
	select {
	case g.events <- e:
	case <-time.After(await.Limit):
		g.Fatalf("the agent does not read the event %q", k)
	}
	return e.At
}

// awaitReady waits until devices can connect, and returns the status.
func (g *boardGateway) awaitReady() (d *api.Document) {
	g.Helper()
	socket, err := g.config.SocketPath()
	if err != nil {
		g.Fatal(err)
	}
	await.True(g, func() bool {
		d, err = api.NewClient(socket).Status(g.Context())
		return err == nil && len(d.MQTT.Listeners) > 0 && d.Board != nil
	}, "the gateway to be up")
	return d
}

func (g *boardGateway) awaitLED(p board.Pattern) {
	g.Helper()
	await.True(g, func() bool { return g.current.Load().board.Shown() == p }, "the LED to show %s", p)
}

// connect connects a device. Keep-alive is off, so it never disconnects on its own.
func connect(t testing.TB, address, name string) paho.Client {
	options := paho.NewClientOptions().AddBroker("tcp://" + address).SetClientID(name)
	client := paho.NewClient(options.SetConnectTimeout(await.Limit).SetKeepAlive(0).SetAutoReconnect(false))
	if token := client.Connect(); !token.WaitTimeout(await.Limit) || token.Error() != nil {
		t.Errorf("%s: connect: %v", name, token.Error())
	}
	return client
}

// publishUntilStop publishes until the gateway stops and returns the acknowledged values. It calls the
// callback for each acknowledgment.
func publishUntilStop(t testing.TB, address, name string, acked func()) []string {
	client := connect(t, address, name)
	defer client.Disconnect(0)
	var values []string
	for n := 0; ; n++ {
		value := fmt.Sprintf("%s-%d", name, n)
		token := client.Publish("plant/"+name, 1, false, value)
		if !token.WaitTimeout(await.Limit) || token.Error() != nil || !client.IsConnectionOpen() {
			return values // the last value may be stored, too
		}
		values = append(values, value)
		acked()
	}
}

// TestPowerFails checks that every record acknowledged before a power failure is stored, that the shutdown is
// clean, and that the gateway restarts when power returns.
func TestPowerFails(t *testing.T) {
	g := startBoardGateway(t, "", nil)
	acked, failedAt := g.failUnderLoad()
	stored := storedValues(t, g)
	for _, value := range acked {
		if !stored[value] {
			t.Errorf("%s was acknowledged, but is not stored", value)
		}
	}
	g.sendEvent(board.PowerBack)
	g.awaitLED(board.OK)
	p := g.awaitReady().Board.PowerFail
	if p == nil || p.CleanSeconds <= 0 {
		t.Fatalf("the status has the power failure %+v, want one with a duration", p)
	}
	if diff := cmp.Diff(&api.PowerFail{At: failedAt, Clean: true, CleanSeconds: p.CleanSeconds}, p); diff != "" {
		t.Errorf("power failure (-want +got):\n%s", diff)
	}
}

// failUnderLoad cuts the power while devices are publishing and waits until the gateway has stopped. It
// returns the acknowledged values.
func (g *boardGateway) failUnderLoad() (acked []string, failedAt time.Time) {
	address := g.awaitReady().MQTT.Listeners[0].Address
	g.awaitLED(board.OK)
	const devices, recordsBefore = 4, 200
	counted, isEnough := make(chan struct{}, devices*recordsBefore), make(chan struct{})
	go func() {
		for range recordsBefore {
			<-counted
		}
		close(isEnough)
	}()
	var publishers sync.WaitGroup
	values := make([][]string, devices)
	for i := range devices {
		publishers.Go(func() {
			values[i] = publishUntilStop(g, address, fmt.Sprint("d", i), func() {
				chans.Wake(counted)
			})
		})
	}
	await.Value(g, isEnough, "%d records to be acknowledged", recordsBefore)
	failedAt = g.sendEvent(board.PowerFailed)
	g.awaitLED(board.SafeToCut)
	publishers.Wait()
	return slices.Concat(values...), failedAt
}

// TestPowerFailsWithStalledDevice checks that a device that does not read from its connection does not delay
// shutdown.
func TestPowerFailsWithStalledDevice(t *testing.T) {
	useReleasedLimits(t, &powerFailStop.part)
	startBoardGateway(t, "", nil).failWithStalledDevice()
}

func (g *boardGateway) failWithStalledDevice() *api.PowerFail {
	c, err := net.Dial("tcp", g.awaitReady().MQTT.Listeners[0].Address)
	if err != nil {
		g.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write([]byte("\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01d")); err != nil { // CONNECT
		g.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 4)); err != nil { // CONNACK
		g.Fatal(err)
	}
	failedAt := g.sendEvent(board.PowerFailed)
	g.awaitLED(board.SafeToCut)
	g.sendEvent(board.PowerBack)
	p := g.awaitReady().Board.PowerFail
	if p == nil || !p.Clean || !p.At.Equal(failedAt) {
		g.Fatalf("the status has the power failure %+v, want a clean one at %s", p, failedAt)
	}
	return p
}

// storedValues returns the values of all records on a stopped gateway. It also checks that the shutdown was
// clean.
func storedValues(t *testing.T, g *boardGateway) map[string]bool {
	t.Helper()
	a := New(g.config, "test", g.log)
	await.True(t, func() bool { return !errors.Is(a.open(), ErrInUse) }, "the data directory to be closed")
	defer func() {
		if err := a.close(); err != nil {
			t.Error(err)
		}
	}()
	if o := a.store.Opened(); !o.Clean || o.Damaged > 0 {
		t.Errorf("after the stop: got journal %+v, want a clean one", o)
	}
	values := map[string]bool{}
	err := a.status.Gatherer.Tail(t.Context(), api.TailQuery{Filter: "#", Beginning: true}, func(r *api.TailRecord) error {
		values[*r.Value] = true
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return values
}

// TestStartWithoutPower checks that the gateway stops immediately if there is no power at startup, and that
// the process can then be terminated without an error.
func TestStartWithoutPower(t *testing.T) {
	next := fakeManager(t)
	g := startBoardGateway(t, "", nil)
	g.sendEvent(board.PowerFailed)
	g.awaitLED(board.SafeToCut)
	for state := ""; !strings.HasPrefix(state, "READY=1\nSTATUS=stopped: power failure"); state = next() {
		if state == "STOPPING=1" {
			t.Error("the agent has sent STOPPING=1, but the process keeps running")
		}
	}
	if err := g.stop(); err != nil {
		t.Error(err)
	}
	g.awaitLED(board.SafeToCut)
}

// TestPoweroff checks that a gateway powers off the host if allowed to: after off_after without power, or
// immediately if the button is held.
func TestPoweroff(t *testing.T) {
	for event, offAfter := range map[board.EventKind]string{board.PowerFailed: "20ms", board.ButtonHeld: "1h"} {
		t.Run(string(event), func(t *testing.T) {
			off := make(chan struct{})
			g := startBoardGateway(t, "[board.power_fail]\nchip = ''\noff_after = '"+offAfter+"'\n", func(ctx context.Context) error {
				select {
				case off <- struct{}{}:
				case <-ctx.Done():
				}
				return errors.New("busy")
			})
			g.awaitReady()
			g.sendEvent(event)
			await.Value(t, off, "the host to be powered off")
			g.awaitLED(board.SafeToCut)
		})
	}
}

// TestPowerBackBeforePoweroff checks that the host stays on if power returns before off_after.
func TestPowerBackBeforePoweroff(t *testing.T) {
	g := startBoardGateway(t, "[board.power_fail]\nchip = ''\noff_after = '1h'\n", func(context.Context) error {
		t.Error("the host was powered off")
		return nil
	})
	g.awaitReady()
	first := g.current.Load()
	g.sendEvent(board.PowerFailed)
	g.sendEvent(board.PowerBack)
	await.True(t, func() bool { return g.current.Load() != first }, "the gateway to start again")
	g.awaitReady()
}

// TestButton checks that holding the button stops the gateway, and that holding it again starts it unless
// there is no power.
func TestButton(t *testing.T) {
	g := startBoardGateway(t, "", nil)
	g.awaitReady()
	g.sendEvent(board.ButtonHeld)
	g.awaitLED(board.SafeToCut)
	storedValues(t, g)
	g.sendEvent(board.PowerFailed)
	g.sendEvent(board.PowerBack) // the gateway stays switched off
	g.sendEvent(board.PowerFailed)
	g.sendEvent(board.ButtonHeld) // there is no power
	g.awaitLED(board.SafeToCut)
	storedValues(t, g)
	g.sendEvent(board.PowerBack)
	if d := g.awaitReady(); d.Board.PowerFail != nil {
		t.Errorf("a stop by the button is in the status as a power failure: %+v", d.Board.PowerFail)
	}
}

// TestMissingBoard checks that the gateway runs with a warning if board hardware is missing.
func TestMissingBoard(t *testing.T) {
	a := newAgent(t, `
[board]
power_fail = { chip = "nonexistent", line = 4 }
button = { chip = "nonexistent", line = 5 }
led = { name = "nonexistent" }
`)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- Run(ctx, a.config, new(siteconfig.Dir), "test", slog.New(slog.DiscardHandler), Process{})
	}()
	g := &boardGateway{TB: t, Agent: a}
	var detail string
	await.True(t, func() bool {
		for _, w := range g.awaitReady().Health {
			if w.Code == api.ConfigInvalid {
				detail = w.Detail
			}
		}
		return detail != ""
	}, "a warning")
	for _, part := range []string{"power fail: ", "button: ", "led: "} {
		if !strings.Contains(detail, part) {
			t.Errorf("the warning %q does not contain %q", detail, part)
		}
	}
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// stopFor stops g1 with a board event and returns the saved power failure.
func (g *restartedGateway) stopFor(k board.EventKind) *api.PowerFail {
	g.t.Helper()
	at := time.Now()
	g.cancel(boardStop{board.Event{Kind: k, At: at}})
	g.stop()
	if _, leads, _ := g.metadata(); leads != 0 {
		g.t.Errorf("after %s, g1 leads %d partitions, want none", k, leads)
	}
	p := health.LastPowerFail(g.config.Gateway.Data)
	if isPowerFail := k == board.PowerFailed; isPowerFail != (p != nil) || (isPowerFail && (!p.Clean || !p.At.Equal(at))) {
		g.t.Fatalf("saved power failure after %s: got %+v, want a clean one only after %s", k, p, board.PowerFailed)
	}
	return p
}
