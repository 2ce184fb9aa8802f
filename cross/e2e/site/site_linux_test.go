package site

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

// Ports of the gateways and of the uplink.
const (
	mqttPort   = "1883"
	gossipPort = "7610"
	sitePort   = "7611"
	kafkaPort  = "9092"
)

// partitions is the number of partitions of the stream.
const partitions = 6

// dialTimeout is for a device's connection to a gateway.
const dialTimeout = time.Second

// Site is a site with its own network, upstream and ledger.
type Site struct {
	*rig.Site
	Net        *Network
	DeviceHost *Host         // of the devices, and of the uplink if UplinkHost is nil
	UplinkHost *Host         // of the uplink, if it can be cut without the devices
	Listener   *SlowListener // of the uplink
	Gateways   []*Gateway
	Ledger     *rig.Ledger

	programs rig.Binaries
	dir      string
	fleets   int        // number of fleets so far
	lasting  []api.Code // warnings whose cause the test does not remove

	// Options
	toml           string        // for every gateway, before its [site] section
	siteTOML       string        // appended to every [site] section
	noiseBytes     int           // random text in each message; it compresses poorly, so it fills a disk despite repacking
	internalTOML   string        // for the [internal] section
	uplinkTOML     string        // for the uplink
	standalone     bool          // the gateway has no [site] section
	data           string        // the data directory of the first gateway; if "", a temporary one
	separateUplink bool          // with an UplinkHost
	noUplink       string        // name of a gateway without an uplink
	noUpstream     bool          // no gateway has an uplink
	report         string        // status.report; if "", the default
	joinEarlier    bool          // site.join has only gateways with a lower number
	listensOnAll   bool          // the MQTT listener is on all addresses
	rebalanceAfter string        // if "", 10s
	flush          time.Duration // added to each flush of every gateway
	beforeStart    func()        // if not nil, it is called once the network exists
}

// start starts a site of n gateways with the options in s. It returns when all replicas
// are in sync. Call Close also after an error.
func (s *Site) start(ctx context.Context, p rig.Binaries, n int) error {
	err := s.prepare(p)
	if err == nil && s.beforeStart != nil {
		s.beforeStart()
	}
	for range n {
		if err == nil {
			_, err = s.Add(n, s.siteTOML)
		}
	}
	for _, g := range s.Gateways {
		if err == nil {
			err = g.Start(ctx)
		}
	}
	if err == nil && !s.standalone {
		err = s.AwaitInSync(ctx)
	}
	return err
}

// prepare creates the network, the upstream, the uplink and the site's key.
func (s *Site) prepare(p rig.Binaries) (err error) {
	s.Site, s.Ledger, s.programs = &rig.Site{}, rig.NewLedger(), p
	if s.dir, err = os.MkdirTemp("", "cistern-"); err != nil {
		return err
	}
	if s.Net, err = NewNetwork(); err != nil {
		return err
	}
	if s.DeviceHost, err = s.Net.AddHost("devices"); err != nil {
		return err
	}
	uplinkHost := s.DeviceHost
	if s.separateUplink {
		if s.UplinkHost, err = s.Net.AddUplinkHost("uplink"); err != nil {
			return err
		}
		uplinkHost = s.UplinkHost
	}
	l, err := uplinkHost.listen(net.JoinHostPort(uplinkHost.IP, kafkaPort))
	if err != nil {
		return err
	}
	s.Listener = &SlowListener{Listener: l}
	s.Uplink = rig.NewUplinkOn(s.Listener)
	s.Upstream = rig.NewUpstream(s.programs.Upstream, filepath.Join(s.dir, "upstream"), s.Uplink.Address())
	if err := s.Upstream.Start(); err != nil {
		return err
	}
	s.Uplink.Restore(s.Upstream.Address())
	key, err := sitekey.Generate() // not by `cistern site init`, whose flags depend on the version
	if err != nil {
		return err
	}
	return key.Save(s.key())
}

func (s *Site) key() string { return filepath.Join(s.dir, "site.key") }

// copyKey copies the site's key file to a gateway.
func (s *Site) copyKey(g *Gateway) error {
	b, err := os.ReadFile(s.key())
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(g.dir, "site.key"), b, 0o600)
}

// Add adds a gateway without starting it. expect is its bootstrap_expect, and siteTOML is appended to its
// [site] section.
func (s *Site) Add(expect int, siteTOML string) (*Gateway, error) {
	name := fmt.Sprintf("gateway-%d", len(s.Gateways)+1)
	h, err := s.Net.AddHost(name)
	if err != nil {
		return nil, err
	}
	g := &Gateway{Host: h, dir: filepath.Join(s.dir, name)}
	if err := os.MkdirAll(g.dir, 0o755); err != nil {
		return nil, err
	}
	if err := s.copyKey(g); err != nil {
		return nil, err
	}
	var join []string
	for number := range min(3, expect) {
		if s.joinEarlier && number+2 >= h.number {
			break
		}
		join = append(join, fmt.Sprintf("%q", net.JoinHostPort(address(number+2), gossipPort)))
	}
	toml := fmt.Sprintf(`%s
[site]
key_file = %q
gossip = "%s:%s"
listen = "%s:%s"
join = [%s]
bootstrap_expect = %d
%s
`, s.toml, filepath.Join(g.dir, "site.key"), h.IP, gossipPort, h.IP, sitePort, strings.Join(join, ", "), expect, siteTOML)
	if s.standalone {
		toml = s.toml
	}
	toml += fmt.Sprintf("\n[internal]\nreplace_after = '1m'\nrebalance_after = %q\n%s", cmp.Or(s.rebalanceAfter, "10s"), s.internalTOML)
	uplink := ""
	if name != s.noUplink && !s.noUpstream {
		uplink, toml = s.Uplink.Address(), s.uplinkTOML+toml
	}
	listener := net.JoinHostPort(h.IP, mqttPort)
	if s.listensOnAll {
		listener = ":" + mqttPort
	}
	data := filepath.Join(g.dir, "data")
	if len(s.Gateways) == 0 {
		data = cmp.Or(s.data, data)
	}
	g.Gateway, err = rig.NewGatewayAt(s.programs.Cistern, name, listener, g.dir, data, uplink, toml)
	if err == nil && s.report != "" {
		err = g.Gateway.Set("status", "report", s.report)
	}
	if err != nil {
		return nil, err
	}
	g.CommandPrefix = h.commandPrefix()
	if s.flush > 0 {
		g.DelayFlushes(s.flush)
	}
	s.Gateways = append(s.Gateways, g)
	s.Site.Gateways = append(s.Site.Gateways, g.Gateway)
	return g, nil
}

// Stream returns TOML with the storage and the stream.
func Stream(replicas, minInsync int) string {
	return fmt.Sprintf("[storage]\nmax_bytes = \"512MiB\"\n\n[[stream]]\nname = %q\npartitions = %d\nreplicas = %d\nmin_insync = %d\n",
		metadata.DefaultStream, partitions, replicas, minInsync)
}

// Close kills all processes and removes all directories and namespaces.
func (s *Site) Close() {
	for _, g := range s.Gateways {
		g.Kill()
	}
	if s.Uplink != nil {
		s.Uplink.Close()
	}
	if s.Upstream != nil {
		s.Upstream.Kill()
	}
	if s.Net != nil {
		s.Net.Close()
	}
	_ = os.RemoveAll(s.dir)
}

// Others returns all gateways except these.
func (s *Site) Others(except ...*Gateway) (others []*Gateway) {
	for _, g := range s.Gateways {
		if !slices.Contains(except, g) {
			others = append(others, g)
		}
	}
	return others
}

// AnyStatus returns the status of the first gateway that responds.
func (s *Site) AnyStatus(ctx context.Context) (*api.Document, error) {
	var failed error
	for _, g := range s.Gateways {
		if !g.Running() || g.unreachable {
			continue
		}
		d, err := g.quickStatus(ctx)
		if err == nil && len(d.Streams) > 0 {
			return d, nil
		}
		failed = err
	}
	return nil, fmt.Errorf("no gateway responds: %w", failed)
}

// Leader returns the gateway that leads the most partitions.
func (s *Site) Leader(ctx context.Context) (*Gateway, error) {
	leader, err := s.Site.Leader(ctx)
	for _, g := range s.Gateways {
		if err == nil && g.Gateway == leader {
			return g, nil
		}
	}
	return nil, err
}

// Partitions returns the partitions of the stream.
func Partitions(d *api.Document) []api.Partition {
	for _, st := range d.Streams {
		if st.Name == metadata.DefaultStream {
			return st.Partitions
		}
	}
	return nil
}

// Elections returns the number of elections since the site was formed.
func (s *Site) Elections(ctx context.Context) (n int64, err error) {
	d, err := s.AnyStatus(ctx)
	if err != nil {
		return 0, err
	}
	return electionsIn(d), nil
}

// electionsIn returns the sum of all leader epochs.
func electionsIn(d *api.Document) (n int64) {
	for _, p := range Partitions(d) {
		n += int64(p.LeaderEpoch)
	}
	return n
}
