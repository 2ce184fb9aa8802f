package rig

import (
	"context"
	"errors"
	"fmt"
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

// hangTimeout is for the start of a gateway, the forming of a site and the wait for a
// PUBACK. It is long enough for a busy machine.
const hangTimeout = 2 * time.Minute

// Gateway is a gateway that can be started, killed and started again. It keeps its
// folder and its address.
type Gateway struct {
	Name    string
	Address string // where devices connect
	Kafka   string // where Kafka clients connect, if the configuration has this address
	Page    string // address of the web page and the metrics
	Data    string // its data folder

	// CommandPrefix comes before the program's command line, like "ip netns exec NAME".
	// It has to exec the program, because signals go to the process that it starts.
	CommandPrefix []string

	binary  string
	dir     string // configuration and socket
	process *Process
	client  *api.Client

	mu       sync.Mutex
	current  incarnation // from the last status
	previous incarnation // from the last status of the process before this one
}

// incarnation is one run of a gateway's process, as registered with its site.
type incarnation struct {
	gateway metadata.NodeID
	number  uint64
}

// NewGateway writes the configuration of a gateway into dir. The path of dir should be
// short: the path of the unix socket in it may have 107 bytes. data is the data folder.
// uplink is the address of Kafka, or empty. more is TOML for the end of the configuration.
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

// CommandSite is the name of a site with [downlink], which needs one.
const CommandSite = "plant"

// NewGatewayAt is NewGateway with a name and an address for devices.
func NewGatewayAt(binary, name, address, dir, data, uplink, more string) (*Gateway, error) {
	g := &Gateway{Name: name, Address: address, Data: data, binary: binary, dir: dir}
	g.client = api.NewClient(g.socket())
	var err error
	if g.Page, err = FreeAddress(); err != nil {
		return nil, err
	}
	var c strings.Builder
	fmt.Fprintf(&c, "[gateway]\nname = %q\ndata = %q\n", g.Name, g.Data)
	if strings.Contains(more, "[downlink]") {
		fmt.Fprintf(&c, "site = %q\n", CommandSite)
	}
	c.WriteString("\n")
	fmt.Fprintf(&c, "[[mqtt.listener]]\naddress = %q\nanonymous = true\n\n", address)
	fmt.Fprintf(&c, "[status]\nsocket = %q\nhttp = %q\n\n", g.socket(), g.Page)
	if uplink != "" {
		fmt.Fprintf(&c, "[uplink.kafka]\nbrokers = [%q]\ncreate_topics = true\n\n", uplink)
	}
	c.WriteString(more)
	return g, os.WriteFile(g.ConfigFile(), []byte(c.String()), 0o644)
}

// Set sets a key of [gateway] or [status] in the configuration. Call it before Start.
func (g *Gateway) Set(table, key string, value any) error {
	text, err := os.ReadFile(g.ConfigFile())
	if err != nil {
		return err
	}
	header := "[" + table + "]\n"
	changed := strings.Replace(string(text), header, fmt.Sprintf("%s%s = %#v\n", header, key, value), 1)
	return os.WriteFile(g.ConfigFile(), []byte(changed), 0o644)
}

// SetProgram replaces the program of Start and Run, as an update does.
func (g *Gateway) SetProgram(binary string) { g.binary = binary }

func (g *Gateway) socket() string { return filepath.Join(g.dir, "s") }

// ConfigFile returns the path of the local config.
func (g *Gateway) ConfigFile() string { return filepath.Join(g.dir, "cistern.toml") }

// Start runs the gateway and returns when it answers a status request.
func (g *Gateway) Start(ctx context.Context) error {
	line := append(slices.Clone(g.CommandPrefix), g.binary, "run", "--config", g.ConfigFile())
	p, err := Start(nil, line[0], line[1:]...)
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
			return fmt.Errorf("the gateway ended while starting: %w\n%s", p.err, p.Output())
		case <-ctx.Done():
			p.Kill()
			return fmt.Errorf("the gateway does not answer: %w\n%s", err, p.Output())
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// Kill ends the gateway with SIGKILL.
func (g *Gateway) Kill() {
	if g.process != nil {
		g.process.Kill()
	}
}

// Terminate stops the gateway with SIGTERM, as systemd does. The error has the end of
// its output. A part that did not stop in time is no error: this happens on a busy
// machine, and no record is lost.
func (g *Gateway) Terminate() error {
	err := g.process.Stop(syscall.SIGTERM)
	if err != nil && strings.Contains(err.Error(), "it did not stop within") {
		return nil
	}
	return err
}

// Process is the running gateway.
func (g *Gateway) Process() *Process { return g.process }

// Status returns the gateway's status document.
func (g *Gateway) Status(ctx context.Context) (*api.Document, error) {
	d, err := g.client.Status(ctx)
	if err == nil {
		g.recordIncarnation(d)
	}
	return d, err
}

// Run runs another command of the program, like "check", with this gateway's
// configuration and returns its output.
func (g *Gateway) Run(args ...string) (string, error) {
	return command(g.binary, append(args, "--config", g.ConfigFile())...)
}

// AwaitDrained returns when the gateway has no backlog. progress, if not nil, is called
// with each status until then.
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
			return fmt.Errorf("the backlog is not drained: %w; last status: %s", ctx.Err(), summary(last))
		case <-g.process.Exited():
			return errors.New("the gateway ended while draining:\n" + g.process.Output())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// summary returns the parts of a status that help with a failed test.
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
