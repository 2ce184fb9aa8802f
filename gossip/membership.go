package gossip

import (
	"cmp"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/base/retry"
	"cistern/gossip/transport/sitekey"
)

// Config is the configuration of a Membership.
type Config struct {
	Name      string // unique on the site
	Bind      string // IP address and port to listen on, TCP and UDP; port 0 is any
	Advertise string // the address at which others reach it, if not Bind; a host name is resolved once
	Key       sitekey.Key
	Older     []sitekey.Key // accepted as well, while the site changes its key
	Join      []string      // host, host:port of other gateways; this one may be among them
	MDNS      bool          // find other gateways by mDNS, and be found; not on loopback
	Site      string        // the site's name, shown by mDNS browsers
	Profile   Profile       // the zero value stands for that of ProfileOf
	Meta      Meta
	Logger    *slog.Logger
	// Busy reports whether this gateway has handled records since the last call. Members are then probed more
	// often, so that a failure is noticed earlier. nil: never busy.
	Busy func() bool
	// Remembered returns further addresses to join: host:port of gateways that were members before this start. It may be nil.
	Remembered func() []string

	network network // nil: kernelNetwork
}

// Membership is one gateway's member of the site's gossip cluster.
type Membership struct {
	config    Config
	bind      netip.AddrPort
	transport *netTransport
	roster    *roster
	restarts  *restartDetector
	lines     *lines
	keys      *keys
	neighbors neighbors // found by mDNS
	rest      rest
	messages  chan []byte

	ran       atomic.Bool
	list      atomic.Pointer[memberlist.Memberlist] // nil unless Run is running
	searchErr atomic.Pointer[error]                 // see Search
	otherKeys atomic.Pointer[[]string]              // addresses of gateways with another site key

	mu        sync.Mutex
	meta      Meta
	encoded   []byte        // meta, encoded
	republish chan struct{} // buffers one value; sent when encoded has changed
}

// ErrNotRunning is returned by Probe unless Run is running.
var ErrNotRunning = errors.New("gossip does not run")

// New opens the sockets. No packet is sent or read before Run.
func New(c Config) (*Membership, error) {
	m := &Membership{config: c, meta: c.Meta, republish: make(chan struct{}, 1), messages: make(chan []byte, messagesMax)}
	m.rest.heartbeats = make(chan string, 4)
	if err := m.prepare(); err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	return m, nil
}

func (m *Membership) prepare() (err error) {
	c := &m.config
	if err = sitekey.CheckName(c.Name); err != nil {
		return err
	}
	if m.keys, err = newKeys(c.Key, c.Older); err != nil {
		return err
	}
	m.meta.Keys = m.keys.marks()
	if m.encoded, err = m.meta.encode(); err != nil {
		return err
	}
	if m.bind, err = bindAddr(c.Bind); err != nil {
		return err
	}
	if c.Key == (sitekey.Key{}) && !m.bind.Addr().IsLoopback() {
		return errors.New("without a site key gossip stays on loopback: make one with cistern site init")
	}
	if c.Profile == (Profile{}) {
		_, c.Profile = ProfileOf(c.Bind)
	}
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.network == nil {
		c.network = kernelNetwork{}
	}
	advertise, err := m.advertise()
	if err != nil {
		return err
	}
	if m.transport, err = newTransport(c.network, m.bind); err != nil {
		return err
	}
	if advertise.Port() == 0 {
		advertise = netip.AddrPortFrom(advertise.Addr(), m.transport.port())
	}
	m.transport.advertise = advertise
	m.lines, m.restarts = newLines(c.Logger), newRestartDetector()
	m.roster = newRoster(Member{Name: c.Name, Addr: advertise.String(), State: Alive, Since: time.Now(), Meta: m.meta})
	m.transport.reached, m.transport.paths = m.roster.reached, newPaths(c.Profile)
	return nil
}

// advertise returns the address at which others reach this gateway. Port 0 stands
// for the port that will be bound.
func (m *Membership) advertise() (netip.AddrPort, error) {
	if m.config.Advertise == "" {
		ip, err := advertised(m.config.Bind)
		return netip.AddrPortFrom(ip, 0), err
	}
	host, port, err := splitAddr(m.config.Advertise, 0)
	if err != nil {
		return netip.AddrPort{}, err
	}
	found, err := net.ResolveIPAddr("ip", host) // memberlist carries no host names
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("address to advertise: %w", err)
	}
	ip, _ := netip.AddrFromSlice(found.IP)
	if ip.IsLoopback() && !m.bind.Addr().IsLoopback() && net.ParseIP(host) == nil { // Debian resolves its own name to 127.0.1.1
		return netip.AddrPort{}, fmt.Errorf("address to advertise: %s is %s here, which no other gateway reaches; write the IP address", host, found)
	}
	return netip.AddrPortFrom(ip.Unmap(), port), nil
}

// Addr returns the host:port at which others reach this gateway.
func (m *Membership) Addr() string { return m.transport.advertise.String() }

// Members returns all known members sorted by name, including this gateway and the dead ones.
func (m *Membership) Members() []Member {
	all := m.roster.list()
	for i := range all {
		m.transport.paths.describe(&all[i])
	}
	return all
}

// Watch returns a channel that gets a value when Members or Conflicts have
// changed, and a function that ends the watch.
func (m *Membership) Watch() (<-chan struct{}, func()) { return m.roster.watchers.Watch() }

// Conflicts returns the names that two gateways have recently claimed.
func (m *Membership) Conflicts() []Conflict { return m.roster.listConflicts() }

// OtherKey returns the addresses where gateways with another site key recently answered.
func (m *Membership) OtherKey() []string {
	if s := m.otherKeys.Load(); s != nil {
		return *s
	}
	return nil
}

// HealthScore returns memberlist's health score of this gateway, from 0 (good) to
// Profile.AwarenessMax-1 (worst). A slow machine and a bad network both raise it.
func (m *Membership) HealthScore() int {
	if list := m.list.Load(); list != nil {
		return list.GetHealthScore()
	}
	return 0
}

// Packets returns how many gossip packets were sent and received.
func (m *Membership) Packets() (sent, received int64) {
	return m.transport.sent.Load(), m.transport.received.Load()
}

// UpdateMeta changes this gateway's Meta. The other gateways get the new one soon;
// UpdateMeta does not wait for that. A small change of FlashFree alone is not worth a
// packet, and is dropped. After an error the Meta is unchanged.
func (m *Membership) UpdateMeta(change func(*Meta)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	meta := m.meta
	change(&meta)
	if !worthSending(m.meta, meta) {
		return nil
	}
	encoded, err := meta.encode()
	if err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	m.meta, m.encoded = meta, encoded
	m.roster.alive(m.config.Name, m.Addr(), meta)
	retry.Wake(m.republish)
	return nil
}

// Close closes the sockets of a Membership that never ran. Run closes them by itself.
func (m *Membership) Close() error {
	if m.ran.Swap(true) {
		return nil
	}
	return m.transport.Shutdown()
}

// memberlistConfig returns the configuration of memberlist.
func (m *Membership) memberlistConfig() *memberlist.Config {
	p, e, c := m.config.Profile, events{m}, memberlist.DefaultLANConfig()
	c.Name, c.Transport, c.Keyring = m.config.Name, m.transport, m.keys.ring
	c.BindAddr, c.BindPort = m.bind.Addr().String(), int(m.transport.port())
	c.Delegate, c.Events, c.Conflict, c.Alive, c.Ping = e, e, e, e, e
	c.Logger = log.New(m.lines, "", 0)
	c.EnableCompression = false // packets are small, and encryption follows
	c.UDPBufferSize = 1200      // passes tunnels: see port.LimitSegments

	c.ProbeInterval, c.ProbeTimeout, c.IndirectChecks = p.ProbeInterval, p.ProbeTimeout, p.IndirectChecks
	c.SuspicionMult, c.SuspicionMaxTimeoutMult, c.AwarenessMaxMultiplier = p.SuspicionMult, p.SuspicionMaxMult, p.AwarenessMax
	c.GossipInterval, c.GossipNodes, c.GossipToTheDeadTime = p.GossipInterval, p.GossipNodes, p.GossipToTheDead
	c.RetransmitMult, c.PushPullInterval, c.TCPTimeout = p.RetransmitMult, p.PushPullInterval, p.StreamTimeout
	c.DeadNodeReclaimTime = p.ReclaimTime
	return c
}
