package rig

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// hangTimeout bounds the wait for a gateway to start, for a site to form, and for a PUBACK. It is long enough
// for a heavily loaded host.
const hangTimeout = 2 * time.Minute

// Gateway is a gateway process that can be started, killed and restarted. It keeps its directory and address
// across restarts.
type Gateway struct {
	Name       string
	Address    string // where devices connect
	Kafka      string // where Kafka clients connect, if the local config uses this address
	WebAddress string // address of the web UI and the metrics
	Data       string // data directory
	Binary     string // what the next Start or Run executes

	// CommandPrefix is prepended to the gateway's command line, as in "ip netns exec NAME". The prefix
	// command must exec the binary, because signals are sent to the process that was started.
	CommandPrefix []string

	dir     string // holds the local config and the socket
	process *Process
	client  *api.Client

	mu       sync.Mutex
	current  incarnation // from the latest status
	previous incarnation // from the last status of the previous process
}

// incarnation is one run of a gateway's process, as registered with its site.
type incarnation struct {
	gateway metadata.NodeID
	number  uint64
}

// NewGateway writes a gateway's local config into dir. The path of dir should be short, because it holds a
// Unix socket, whose path is limited to 107 bytes. data is the data directory, uplink is the address of Kafka
// or empty, and more is TOML to append to the local config.
func NewGateway(binary, dir, data, uplink, more string) (*Gateway, error) {
	return newGateway(binary, "rig", "127.0.0.1", dir, data, uplink, more)
}

func newGateway(binary, name, host, dir, data, uplink, more string) (*Gateway, error) {
	address, err := freeAddress(host)
	if err != nil {
		return nil, err
	}
	return NewGatewayAt(binary, name, address, dir, data, uplink, more)
}

// CommandSite is the site name that is set when the config has a [downlink] section, which requires one.
const CommandSite = "plant"

// NewGatewayAt is like NewGateway, but also takes the gateway's name and the address that devices connect to.
func NewGatewayAt(binary, name, address, dir, data, uplink, more string) (*Gateway, error) {
	g := &Gateway{Name: name, Address: address, Data: data, Binary: binary, dir: dir}
	g.client = api.NewClient(g.Socket())
	var err error
	if g.WebAddress, err = FreeAddress(); err != nil {
		return nil, err
	}
	var c strings.Builder
	fmt.Fprintf(&c, "[gateway]\nname = %q\ndata = %q\n", g.Name, g.Data)
	if strings.Contains(more, "[downlink]") {
		fmt.Fprintf(&c, "site = %q\n", CommandSite)
	}
	c.WriteString("\n")
	fmt.Fprintf(&c, "[[mqtt.listener]]\naddress = %q\nanonymous = true\n\n", address)
	fmt.Fprintf(&c, "[status]\nsocket = %q\nhttp = %q\n\n", g.Socket(), g.WebAddress)
	if uplink != "" {
		fmt.Fprintf(&c, "[uplink.kafka]\nbrokers = [%q]\ncreate_topics = true\n\n", uplink)
	}
	c.WriteString(more)
	return g, os.WriteFile(g.ConfigFile(), []byte(c.String()), 0o644)
}

// Set sets an option in the [gateway] or [status] section of the local config. Call it before Start.
func (g *Gateway) Set(table, key string, value any) error {
	text, err := os.ReadFile(g.ConfigFile())
	if err != nil {
		return err
	}
	header := "[" + table + "]\n"
	changed := strings.Replace(string(text), header, fmt.Sprintf("%s%s = %#v\n", header, key, value), 1)
	if table == "gateway" && key == "site" {
		changed = strings.Replace(changed, fmt.Sprintf("site = %q\n\n", CommandSite), "\n", 1) // see NewGatewayAt
	}
	return os.WriteFile(g.ConfigFile(), []byte(changed), 0o644)
}

// DelayFlushes makes each fsync and fdatasync of the gateway take longer, which requires strace. Call it before Start.
func (g *Gateway) DelayFlushes(delay time.Duration) {
	g.CommandPrefix = append(g.CommandPrefix, DelayFlushesPrefix(delay)...)
}

// DelayFlushesPrefix returns a prefix for any command line that has the effect of [Gateway.DelayFlushes].
func DelayFlushesPrefix(delay time.Duration) []string {
	// With -D, strace execs the command and traces it from a child. With --seccomp-bpf, other system calls stay fast.
	return []string{"strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", os.DevNull, "-e", "trace=fsync,fdatasync",
		"-e", "signal=none", "-e", fmt.Sprint("inject=fsync,fdatasync:delay_enter=", delay.Microseconds())}
}

// CollectGarbage makes the gateway collect garbage twice, which also empties its sync.Pools.
func (g *Gateway) CollectGarbage(ctx context.Context) error {
	for range 2 {
		profile, err := g.client.Get(ctx, "/debug/pprof/heap?gc=1")
		if err != nil {
			return err
		}
		_, err = io.Copy(io.Discard, profile)
		if err := errors.Join(err, profile.Close()); err != nil {
			return err
		}
	}
	return nil
}

// Socket returns the path of the Unix socket for admin requests.
func (g *Gateway) Socket() string { return filepath.Join(g.dir, "s") }

// ConfigFile returns the path of the local config.
func (g *Gateway) ConfigFile() string { return filepath.Join(g.dir, "cistern.toml") }

// Start starts the gateway and waits until it responds to a status request.
func (g *Gateway) Start(ctx context.Context) error {
	argv := append(slices.Clone(g.CommandPrefix), g.Binary, "run", "--config", g.ConfigFile())
	p, err := Start(nil, argv[0], argv[1:]...)
	if err != nil {
		return err
	}
	g.process = p
	g.beginIncarnation()
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	for {
		if _, err = g.Status(ctx); err == nil {
			return nil
		}
		select {
		case <-p.Exited():
			return fmt.Errorf("the gateway exited during startup: %w\n%s", p.err, p.Output())
		case <-ctx.Done():
			p.Kill()
			return fmt.Errorf("the gateway is not responding: %w\n%s", err, p.Output())
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// Kill terminates the gateway with SIGKILL.
func (g *Gateway) Kill() {
	if g.process != nil {
		g.process.Kill()
	}
}

// Terminate stops the gateway with SIGTERM, as systemd does. An error includes the tail of the gateway's
// output. A component that did not stop in time is not treated as an error, because that happens on a loaded
// host and loses no records.
func (g *Gateway) Terminate() error {
	err := g.process.Stop(syscall.SIGTERM)
	if err != nil && strings.Contains(err.Error(), "it did not stop within") {
		return nil
	}
	return err
}

// Process returns the gateway's process.
func (g *Gateway) Process() *Process { return g.process }

// Status returns the gateway's status document.
func (g *Gateway) Status(ctx context.Context) (*api.Document, error) {
	d, err := g.client.Status(ctx)
	if err == nil {
		g.recordIncarnation(d)
	}
	return d, err
}

// Run runs another cistern command, such as "check", with this gateway's local config and returns its output.
func (g *Gateway) Run(args ...string) (string, error) {
	return command(g.Binary, append(args, "--config", g.ConfigFile())...)
}

// AwaitDrained waits until the gateway has no backlog. If progress is not nil, it is
// called with each status along the way.
func (g *Gateway) AwaitDrained(ctx context.Context, progress func(*api.Document)) error {
	var last *api.Document
	for {
		d, err := g.Status(ctx)
		if err == nil {
			last = d
			if progress != nil {
				progress(d)
			}
			if d.BacklogTotal().Records == 0 {
				return nil
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the backlog did not drain: %w; last status: %s", ctx.Err(), summary(last))
		case <-g.process.Exited():
			return errors.New("the gateway exited while draining:\n" + g.process.Output())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// AwaitGreen waits until the gateway has no warnings but the given ones. It is the reverse check of a fault test: once
// the faults are over and nothing was lost, no operator is needed. It ignores the warnings that a test causes with its
// temporary directories, its open listeners, and by stopping its devices.
func (g *Gateway) AwaitGreen(ctx context.Context, except ...api.Code) error {
	except = append(except, api.DataVolatile, api.AnonymousListener, api.DevicesOffline)
	isAlarm := func(w api.ActiveWarning) bool { return w.Severity != api.Info && !slices.Contains(except, w.Code) }
	if err := g.AwaitStatus(ctx, func(d *api.Document) bool { return !slices.ContainsFunc(d.Health, isAlarm) }); err != nil {
		return fmt.Errorf("%s does not return to green: %w", g.Name, err)
	}
	return nil
}

// summary returns the parts of a status that are useful for debugging a failed test.
func summary(d *api.Document) string {
	if d == nil {
		return "none"
	}
	b := fmt.Sprintf("backlog %d records, uplink %s %s", d.BacklogTotal().Records, d.Uplink.State, d.Uplink.LastError)
	for _, h := range d.Health {
		b += fmt.Sprintf("; %s: %s", h.Code, h.Detail)
	}
	if d.Site != nil {
		b += fmt.Sprintf("; quorum led by %q in term %d", d.Site.Quorum.Leader, d.Site.Quorum.Term)
		if m := d.Site.Self(); m != nil {
			b += fmt.Sprintf(", registered in incarnation %d, fenced %t", m.Incarnation, m.Fenced)
		}
	}
	for _, s := range d.Streams {
		for _, p := range s.Partitions {
			b += fmt.Sprintf("; %s/%d: %d drained of %d, %s %s", s.Name, p.Partition, p.Cursor, p.HighWatermark, p.State, p.Reason)
		}
	}
	return b
}
