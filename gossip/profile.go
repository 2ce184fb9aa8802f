package gossip

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"
)

// Profile holds the timings and limits of the failure detector. Shorter timings detect failures sooner, but
// cause false positives on a lossy network. Wired detects failures in half the time that Wifi takes.
//
// All gateways declare an unresponsive member dead after about
//
//	ProbeInterval + SuspicionMult × max(1, log10 n) × ProbeInterval + ProbeTimeout
//
// if other members confirm the suspicion. If none do, the second term grows by a factor of up to
// SuspicionMaxMult.
type Profile struct {
	ProbeInterval     time.Duration // time between probes; members are probed in turn
	IdleProbeInterval time.Duration // the same on an idle gateway, as long as members respond; see also idle.go
	ProbeTimeout      time.Duration // wait for a UDP probe before falling back to indirect probes and TCP
	ProbeAttempts     int           // UDP probes sent by one call to Membership.Probe

	IndirectChecks   int // number of members asked to probe indirectly
	SuspicionMult    int
	SuspicionMaxMult int
	MaxAwareness     int // a slow gateway stretches its probe interval and timeout by up to this factor

	GossipInterval  time.Duration // time between packets that carry state changes
	GossipNodes     int           // number of members that receive each of these packets
	GossipToTheDead time.Duration // how long a dead member still receives them, so that it can refute its death
	RetransmitMult  int           // a state change is sent RetransmitMult × log10(n+1) times

	// PushPullInterval is the time between full state exchanges with a random member over TCP. They make up
	// for lost state changes.
	PushPullInterval time.Duration
	StreamTimeout    time.Duration // timeout for each step of such an exchange

	ReclaimTime time.Duration // how long after its death a member may return at a different address

	MinJoinBackoff time.Duration // initial backoff between join attempts
	MaxJoinBackoff time.Duration // maximum backoff; bounds how long it takes to notice that the network is back
	ResolveTimeout time.Duration // timeout for resolving the host names to join
	MDNSInterval   time.Duration // time between mDNS queries while this gateway has peers
	LeaveTimeout   time.Duration // timeout for announcing the departure at the end of Run
}

// Wired returns the profile for wired networks. All gateways learn of a failure within about a second.
func Wired() Profile {
	return Profile{
		ProbeInterval: 200 * time.Millisecond, IdleProbeInterval: 300 * time.Millisecond, ProbeTimeout: 100 * time.Millisecond, ProbeAttempts: 3,
		IndirectChecks: 3, SuspicionMult: 3, SuspicionMaxMult: 3, MaxAwareness: 8,
		GossipInterval: time.Second, GossipNodes: 3, GossipToTheDead: 30 * time.Second, RetransmitMult: 4,
		PushPullInterval: time.Minute, StreamTimeout: 2 * time.Second,
		ReclaimTime:    time.Millisecond,
		MinJoinBackoff: 250 * time.Millisecond, MaxJoinBackoff: 3 * time.Second,
		ResolveTimeout: 5 * time.Second, MDNSInterval: time.Minute, LeaveTimeout: 2 * time.Second,
	}
}

// Wifi returns the profile for networks that lose packets and stall. All gateways learn of a failure within
// about two seconds, and brief interference does not cause false positives.
func Wifi() Profile {
	p := Wired()
	p.ProbeInterval = 300 * time.Millisecond
	p.IdleProbeInterval = 450 * time.Millisecond
	p.ProbeTimeout = 200 * time.Millisecond
	p.SuspicionMult = 4
	p.SuspicionMaxMult = 6
	p.StreamTimeout = 4 * time.Second
	p.LeaveTimeout = 3 * time.Second
	return p
}

// ProfileFor returns the profile for an address, given as host or host:port as in Config.Bind, and whether
// the address belongs to a wireless interface. An unspecified address stands for the one that New would
// advertise.
func ProfileFor(bindAddr string) (p Profile, wireless bool) {
	addr, err := advertised(bindAddr)
	if err == nil && isWireless(sysfsNet, interfaceFor(addr)) {
		return Wifi(), true
	}
	return Wired(), false
}

// isWireless reports whether sysfs lists i as wireless. It always returns false on systems other than Linux.
func isWireless(sysfs string, i *net.Interface) bool {
	if i == nil {
		return false
	}
	for _, entry := range []string{"wireless", "phy80211"} {
		if _, err := os.Stat(filepath.Join(sysfs, i.Name, entry)); err == nil {
			return true
		}
	}
	return false
}

// interfaceFor returns the interface to which addr is assigned, or nil if there is none.
func interfaceFor(addr netip.Addr) *net.Interface {
	all, _ := net.Interfaces()
	for _, i := range all {
		if addrs, _ := i.Addrs(); hasAddr(addrs, addr.WithZone("")) {
			return &i
		}
	}
	return nil
}
