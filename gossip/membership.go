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

	"cistern/gossip/base/chans"
	"cistern/gossip/transport/sitekey"
)

// Config is the configuration of a Membership.
type Config struct {
	Name      string // unique within the site
	Bind      string // IP address and port to listen on, for both TCP and UDP; port 0 picks a free port
	Advertise string // address at which others reach this gateway, if not Bind; a host name is resolved once
	Key       sitekey.Key
	Older     []sitekey.Key // also accepted, during key rotation
	Join      []string      // host or host:port of other gateways; may include this one
	MDNS      bool          // use mDNS to discover other gateways and be discovered; ignored on loopback
	Site      string        // the site's name, shown by mDNS browsers
	SiteHost  SiteHost      // the name by which devices find the site; needs MDNS
	Profile   Profile       // if zero, ProfileFor selects one
	Meta      Meta
	Logger    *slog.Logger
	// Busy reports whether this gateway has handled records since the last call. While it does, members are
	// probed more often so that failures are detected sooner. If Busy is nil, the gateway is never busy.
	Busy func() bool
	// Remembered returns additional addresses to join: the host:port of gateways that were members before
	// this process started. It may be nil.
	Remembered func() []string

	network network // defaults to kernelNetwork
}

// Membership is a gateway's participation in the site's gossip cluster.
type Membership struct {
	config    Config
	bind      netip.AddrPort
	transport *netTransport
	roster    *roster
	restarts  *restartDetector
	logWriter *logWriter
	keys      *keys
	neighbors neighbors // discovered through mDNS
	idle      idleState
	messages  chan []byte

	ran           atomic.Bool
	list          atomic.Pointer[memberlist.Memberlist] // nil unless Run is running
	discoveryErr  atomic.Pointer[error]                 // see Search
	keyMismatches atomic.Pointer[[]string]              // addresses of gateways with a different site key

	mu        sync.Mutex
	meta      Meta
	encoded   []byte        // meta, encoded
	republish chan struct{} // capacity 1; signaled when encoded changes
}

// ErrNotRunning is returned by Probe when Run is not running.
var ErrNotRunning = errors.New("gossip is not running")

// New opens the gossip sockets. No packets are sent or read until Run is called.
//
// It returns an error if c is invalid: a bad name or address, a Meta that is too large, or a non-loopback
// address without a site key. Other errors come from the network, such as [syscall.EADDRINUSE] if the port is
// in use.
func New(c Config) (*Membership, error) {
	m := &Membership{config: c, meta: c.Meta, republish: make(chan struct{}, 1), messages: make(chan []byte, maxMessages)}
	m.idle.heartbeats = make(chan string, 4)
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
	m.meta.Keys = m.keys.fingerprints()
	if m.encoded, err = encodeMeta(&m.meta); err != nil {
		return err
	}
	if m.bind, err = bindAddr(c.Bind); err != nil {
		return err
	}
	if c.Key == (sitekey.Key{}) && !m.bind.Addr().IsLoopback() {
		return errors.New("without a site key, gossip can only listen on loopback: create one with cistern site init")
	}
	if c.Profile == (Profile{}) {
		c.Profile, _ = ProfileFor(c.Bind)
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
	m.logWriter = newLogWriter(c.Logger)
	m.restarts = newRestartDetector()
	m.roster = newRoster(Member{Name: c.Name, Addr: advertise.String(), State: Alive, Since: time.Now(), Meta: m.meta})
	m.transport.reached = m.roster.reached
	m.transport.paths = newPaths(c.Profile)
	return nil
}

// advertise returns the address at which other gateways reach this one. Port 0 stands for the port that will
// be bound.
func (m *Membership) advertise() (netip.AddrPort, error) {
	if m.config.Advertise == "" {
		ip, err := advertised(m.config.Bind)
		return netip.AddrPortFrom(ip, 0), err
	}
	host, port, err := splitAddr(m.config.Advertise, 0)
	if err != nil {
		return netip.AddrPort{}, err
	}
	found, err := net.ResolveIPAddr("ip", host) // memberlist only supports IP addresses
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("address to advertise: %w", err)
	}
	ip, _ := netip.AddrFromSlice(found.IP)
	if ip.IsLoopback() && !m.bind.Addr().IsLoopback() && net.ParseIP(host) == nil { // Debian resolves its own name to 127.0.1.1
		return netip.AddrPort{}, fmt.Errorf("address to advertise: %s resolves to %s here, which other gateways can't reach; use an IP address", host, found)
	}
	return netip.AddrPortFrom(ip.Unmap(), port), nil
}

// Addr returns the host:port at which others reach this gateway.
func (m *Membership) Addr() string { return m.transport.advertise.String() }

// Members returns all known members, sorted by name. It includes this gateway and dead members.
func (m *Membership) Members() []Member {
	all := m.roster.list()
	for i := range all {
		m.transport.paths.describe(&all[i])
	}
	return all
}

// Watch returns a channel that is signaled when Members or Conflicts change, and a function that stops the
// watch.
func (m *Membership) Watch() (<-chan struct{}, func()) { return m.roster.watchers.Watch() }

// Conflicts returns the names that two gateways have recently claimed.
func (m *Membership) Conflicts() []Conflict { return m.roster.listConflicts() }

// KeyMismatches returns the addresses at which gateways with a different site key have recently responded.
func (m *Membership) KeyMismatches() []string {
	if s := m.keyMismatches.Load(); s != nil {
		return *s
	}
	return nil
}

// HealthScore returns memberlist's health score for this gateway, from 0 (healthy) to Profile.MaxAwareness-1
// (worst). Both an overloaded host and a lossy network raise it.
func (m *Membership) HealthScore() int {
	if list := m.list.Load(); list != nil {
		return list.GetHealthScore()
	}
	return 0
}

// Packets returns the number of gossip packets sent and received.
func (m *Membership) Packets() (sent, received int64) {
	return m.transport.sent.Load(), m.transport.received.Load()
}

// UpdateMeta applies change to this gateway's Meta. The result is gossiped to the other gateways
// asynchronously. An update that only changes DiskFree by a small amount is not worth a packet and is
// dropped.
//
// It returns an error, and leaves the Meta unchanged, if the encoded result would not fit within
// [MaxMetaBytes].
func (m *Membership) UpdateMeta(change func(*Meta)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	meta := m.meta
	change(&meta)
	if !worthSending(m.meta, meta) {
		return nil
	}
	encoded, err := encodeMeta(&meta)
	if err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	m.meta = meta
	m.encoded = encoded
	m.roster.markAlive(m.config.Name, m.Addr(), meta)
	chans.Wake(m.republish)
	return nil
}

// Close closes the sockets of a Membership on which Run was never called. Otherwise it does nothing, because
// Run closes them. Any error comes from closing the sockets.
func (m *Membership) Close() error {
	if m.ran.Swap(true) {
		return nil
	}
	return m.transport.Shutdown()
}

// protocolLabel is the version of the gossip protocol. memberlist drops packets and connections with another label,
// so incompatible gateways never see each other. Changing it rules out a rolling upgrade: add fields to Meta instead.
const protocolLabel = "1"

// memberlistConfig builds the memberlist configuration.
func (m *Membership) memberlistConfig() *memberlist.Config {
	p := m.config.Profile
	e := events{m}
	c := memberlist.DefaultLANConfig()
	c.Name = m.config.Name
	c.Transport = m.transport
	c.Keyring = m.keys.ring
	c.BindAddr = m.bind.Addr().String()
	c.BindPort = int(m.transport.port())
	c.Delegate = e
	c.Events = e
	c.Conflict = e
	c.Alive = e
	c.Ping = e
	c.Label = protocolLabel
	c.Logger = log.New(m.logWriter, "", 0)
	c.EnableCompression = false // packets are too small to benefit
	c.UDPBufferSize = 1200      // small enough for tunnels; see transport.LimitSegments

	c.ProbeInterval = p.ProbeInterval
	c.ProbeTimeout = p.ProbeTimeout
	c.IndirectChecks = p.IndirectChecks
	c.SuspicionMult = p.SuspicionMult
	c.SuspicionMaxTimeoutMult = p.SuspicionMaxMult
	c.AwarenessMaxMultiplier = p.MaxAwareness
	c.GossipInterval = p.GossipInterval
	c.GossipNodes = p.GossipNodes
	c.GossipToTheDeadTime = p.GossipToTheDead
	c.RetransmitMult = p.RetransmitMult
	c.PushPullInterval = p.PushPullInterval
	c.TCPTimeout = p.StreamTimeout
	c.DeadNodeReclaimTime = p.ReclaimTime
	return c
}
