package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// StartMembers starts a site of n gateways, each with its own loopback address, and waits until all replicas
// are in sync. more is TOML to add to each gateway's local config. Any KAFKA_ADDRESS in it is replaced with
// Gateway.Kafka. The changes are applied to each gateway before it starts.
func StartMembers(ctx context.Context, p Binaries, n int, more string, changes ...func(*Gateway) error) (*Site, error) {
	s := &Site{}
	err := s.startUpstream(p)
	if err == nil {
		err = s.startMembers(ctx, p, n, more, changes...)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// StartMembersOn is like StartMembers, but the caller runs the upstream behind uplink, so Site.Upstream is
// nil. The gateways' directories are created in dir. Site.Close closes uplink and removes dir.
func StartMembersOn(ctx context.Context, p Binaries, n int, uplink *Uplink, dir string, changes ...func(*Gateway) error) (*Site, error) {
	s := &Site{Uplink: uplink, dir: dir}
	if err := s.startMembers(ctx, p, n, "", changes...); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// NewSiteOn is like StartMembersOn, but leaves it to the caller to add the n gateways with AddMember and
// start them.
func NewSiteOn(p Binaries, n int, uplink *Uplink, dir string) (*Site, error) {
	return newSite(&Site{Uplink: uplink, dir: dir}, p, n)
}

// NewLocalSite is like NewSiteOn, but all gateways listen on 127.0.0.1, and the site has no uplink. The caller
// configures the upstream in the TOML that it passes to AddMember.
func NewLocalSite(p Binaries, n int, dir string) (*Site, error) {
	return newSite(&Site{dir: dir, oneHost: true}, p, n)
}

func newSite(s *Site, p Binaries, n int) (*Site, error) {
	if err := s.prepare(p, n); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// prepare creates the keys and reserves the gossip addresses for a site of n gateways.
func (s *Site) prepare(p Binaries, n int) error {
	if out, err := command(p.Cistern, "site", "init", "--key-file", s.key(), "--operator-key", filepath.Join(s.dir, "operator.key")); err != nil {
		return fmt.Errorf("cistern site init: %w\n%s", err, out)
	}
	for number := range min(maxJoin, n) {
		gossip, err := freeAddress(s.host(number + 1))
		if err != nil {
			return err
		}
		s.join = append(s.join, gossip)
	}
	return nil
}

func (s *Site) startMembers(ctx context.Context, p Binaries, n int, more string, changes ...func(*Gateway) error) error {
	if err := s.prepare(p, n); err != nil {
		return err
	}
	for range n {
		if _, err := s.AddMember(p, n, more); err != nil {
			return err
		}
	}
	for _, g := range s.Gateways {
		for _, change := range changes {
			if err := change(g); err != nil {
				return err
			}
		}
		if err := g.Start(ctx); err != nil {
			return fmt.Errorf("starting %s: %w", g.Name, err)
		}
	}
	return s.AwaitInSync(ctx)
}

// maxJoin is the number of addresses in a gateway's site.join.
const maxJoin = 3

// host returns the IP address of the gateway with the given number. Numbers start at 1.
func (s *Site) host(number int) string {
	if s.oneHost {
		return "127.0.0.1"
	}
	return fmt.Sprintf("127.0.0.%d", 10+number)
}

func (s *Site) key() string { return filepath.Join(s.dir, "site.key") }

// AddMember adds a gateway to the site without starting it. Its bootstrap_expect is set to expect, and its
// site.join lists the first three gateways.
func (s *Site) AddMember(p Binaries, expect int, more string) (*Gateway, error) {
	number := len(s.Gateways) + 1
	host := s.host(number)
	dir := filepath.Join(s.dir, fmt.Sprint(number))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	gossip := ""
	if number <= len(s.join) {
		gossip = s.join[number-1]
	} else {
		var err error
		if gossip, err = freeAddress(host); err != nil {
			return nil, err
		}
	}
	listen, err := freeAddress(host)
	if err != nil {
		return nil, err
	}
	join := make([]string, len(s.join))
	for i, address := range s.join {
		join[i] = strconv.Quote(address)
	}
	site := fmt.Sprintf("\n[site]\nkey_file = %q\ngossip = %q\nlisten = %q\njoin = [%s]\nbootstrap_expect = %d\n",
		s.key(), gossip, listen, strings.Join(join, ", "), expect)
	kafka, err := freeAddress(host)
	if err != nil {
		return nil, err
	}
	more = strings.ReplaceAll(more, "KAFKA_ADDRESS", kafka)
	uplink := ""
	if s.Uplink != nil {
		uplink = s.Uplink.Address()
	}
	g, err := newGateway(p.Cistern, fmt.Sprintf("gateway-%d", number), host, dir, filepath.Join(dir, "data"), uplink, more+site)
	if err != nil {
		return nil, err
	}
	g.Kafka = kafka
	s.Gateways = append(s.Gateways, g)
	if number == 1 {
		s.Gateway = g
	}
	return g, nil
}

// Erase kills a gateway and removes its data directory. Start then runs an empty replacement with the same name,
// which joins the others.
func (s *Site) Erase(g *Gateway) error {
	g.Kill()
	text, err := os.ReadFile(g.ConfigFile())
	if err != nil {
		return err
	}
	text = regexp.MustCompile(`bootstrap_expect = \d+`).ReplaceAll(text, fmt.Append(nil, "bootstrap_expect = ", len(s.Gateways)))
	return errors.Join(os.WriteFile(g.ConfigFile(), text, 0o644), os.RemoveAll(g.Data))
}

// AwaitInSync waits until every running gateway accepts devices and reports that every partition has a leader
// and all of its replicas in sync. Each gateway must also be registered in its current incarnation, because
// until then its status shows the state from its previous run.
func (s *Site) AwaitInSync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	for _, g := range s.Gateways {
		if err := g.AwaitStatus(ctx, func(d *api.Document) bool { return inSync(d) && g.isRegistered(d) }); err != nil {
			return fmt.Errorf("%s: the replicas are not in sync: %w", g.Name, err)
		}
	}
	return nil
}

func inSync(d *api.Document) bool {
	if d.Site == nil || len(d.Streams) == 0 || len(d.MQTT.Listeners) == 0 {
		return false
	}
	for _, st := range d.Streams {
		for i := range st.Partitions {
			if p := &st.Partitions[i]; p.Leader == "" || p.UnderReplicated {
				return false
			}
		}
	}
	return true
}

// beginIncarnation is called when a new process has started.
func (g *Gateway) beginIncarnation() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.previous = g.current
}

func (g *Gateway) recordIncarnation(d *api.Document) {
	if current, ok := incarnationOf(d); ok {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.current = current
	}
}

// isRegistered reports whether the gateway is registered with its site in its current incarnation. Right
// after startup, a gateway still reports the incarnation that is stored on its disk.
func (g *Gateway) isRegistered(d *api.Document) bool {
	current, ok := incarnationOf(d)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !ok || current == g.previous {
		return false
	}
	return d.Site.Quorum.HasQuorum && !d.Site.Self().Fenced
}

// incarnationOf returns the incarnation in a status, or false if the gateway is not registered.
func incarnationOf(d *api.Document) (incarnation, bool) {
	if d.Site == nil {
		return incarnation{}, false
	}
	m := d.Site.Self()
	if m == nil || m.ID == 0 || m.Incarnation == 0 {
		return incarnation{}, false
	}
	return incarnation{m.ID, m.Incarnation}, true
}

// AwaitStatus waits until wanted returns true for the gateway's status, or until the gateway is no longer
// running.
func (g *Gateway) AwaitStatus(ctx context.Context, wanted func(*api.Document) bool) error {
	var last *api.Document
	err := Poll(ctx, func() bool {
		if !g.Running() {
			return true
		}
		d, err := g.Status(ctx)
		if err == nil {
			last = d
		}
		return err == nil && wanted(d)
	})
	if err != nil {
		return fmt.Errorf("%w; last status: %s\n%s", err, summary(last), g.process.Output())
	}
	return nil
}

// Poll calls condition until it returns true, or returns the error of ctx. It is for conditions that request a status,
// which costs a gateway about a millisecond.
func Poll(ctx context.Context, condition func() bool) error {
	for start := time.Now(); !condition(); {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollDelay(start)):
		}
	}
	return nil
}

// pollDelay returns the time until the next status request of a wait that began at start. Long waits poll less often, and
// notice their event at most 5 % late.
func pollDelay(start time.Time) time.Duration {
	return min(max(time.Since(start)/20, 10*time.Millisecond), 250*time.Millisecond)
}

// Running reports whether the gateway has been started and has not exited.
func (g *Gateway) Running() bool {
	if g.process == nil {
		return false
	}
	select {
	case <-g.process.Exited():
		return false
	default:
		return true
	}
}

// Leads returns the number of partitions that each gateway leads, according to g's status. Internal streams
// don't count.
func (g *Gateway) Leads(ctx context.Context) (map[string]int, error) {
	d, err := g.Status(ctx)
	if err != nil {
		return nil, err
	}
	leads := map[string]int{}
	for st, p := range d.Partitions() {
		if !metadata.IsReserved(st.Name) {
			leads[p.Leader]++
		}
	}
	return leads, nil
}

// Leader returns the gateway that leads the most partitions.
func (s *Site) Leader(ctx context.Context) (*Gateway, error) {
	var most *Gateway
	maxLeads := 0
	for _, source := range s.Gateways {
		if !source.Running() {
			continue
		}
		leads, err := source.Leads(ctx)
		if err != nil {
			continue
		}
		for _, g := range s.Gateways {
			if n := leads[g.Name]; n > maxLeads {
				most = g
				maxLeads = n
			}
		}
		if most != nil {
			return most, nil
		}
	}
	return nil, fmt.Errorf("no partition has a leader")
}
