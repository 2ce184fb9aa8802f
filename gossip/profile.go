package gossip

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"
)

// Profile holds the times and limits of the failure detector. Shorter times detect a
// failure earlier, but cause false alarms in a network that loses packets. Wired detects
// failures in half the time of Wifi.
//
// All gateways declare a silent member dead after about
//
//	ProbeInterval + SuspicionMult × max(1, log10 n) × ProbeInterval
//
// if others confirm the suspicion. If they do not, the second part takes up to
// SuspicionMaxMult times as long.
type Profile struct {
	ProbeInterval time.Duration // between two probes; each is for the next member
	ProbePause    time.Duration // the same on an idle gateway, while members answer; see also rest.go
	ProbeTimeout  time.Duration // for the answer to a UDP probe, before indirect probes and TCP
	ProbeAttempts int           // UDP probes of one Membership.Probe

	IndirectChecks   int // members that get a request for an indirect probe
	SuspicionMult    int
	SuspicionMaxMult int
	AwarenessMax     int // a slow gateway lengthens its probe interval and timeout up to this factor

	GossipInterval  time.Duration // between packets with state changes
	GossipNodes     int           // members that get each of these packets
	GossipToTheDead time.Duration // how long a dead member still gets them, so that it can refute its death
	RetransmitMult  int           // a state change is sent RetransmitMult × log10(n+1) times

	// PushPullInterval is the time between two exchanges of the full state with a
	// random member, over TCP. They repair lost state changes.
	PushPullInterval time.Duration
	StreamTimeout    time.Duration // for each step of such an exchange

	ReclaimTime time.Duration // after its death a member may return at another address

	JoinBackoffMin time.Duration // the first pause between attempts to join
	JoinBackoffMax time.Duration // the longest pause; limits the time until a repaired network is noticed
	ResolveTimeout time.Duration // for host names among the addresses to join
	MDNSInterval   time.Duration // between mDNS queries, unless this gateway is alone
	LeaveTimeout   time.Duration // for the announcement of Left at the end of Run
}

// Wired is for cables. All gateways know of a dead one after about a second.
func Wired() Profile {
	return Profile{
		ProbeInterval: 200 * time.Millisecond, ProbePause: 300 * time.Millisecond, ProbeTimeout: 100 * time.Millisecond, ProbeAttempts: 3,
		IndirectChecks: 3, SuspicionMult: 3, SuspicionMaxMult: 3, AwarenessMax: 8,
		GossipInterval: time.Second, GossipNodes: 3, GossipToTheDead: 30 * time.Second, RetransmitMult: 4,
		PushPullInterval: time.Minute, StreamTimeout: 2 * time.Second,
		ReclaimTime:    time.Millisecond,
		JoinBackoffMin: 250 * time.Millisecond, JoinBackoffMax: 3 * time.Second,
		ResolveTimeout: 5 * time.Second, MDNSInterval: time.Minute, LeaveTimeout: 2 * time.Second,
	}
}

// Wifi is for networks that lose packets and stall. All gateways know of a dead one after
// about two seconds, and a short disturbance does not cause false alarms.
func Wifi() Profile {
	p := Wired()
	p.ProbeInterval, p.ProbePause, p.ProbeTimeout = 300*time.Millisecond, 450*time.Millisecond, 200*time.Millisecond
	p.SuspicionMult, p.SuspicionMaxMult = 4, 6
	p.StreamTimeout, p.LeaveTimeout = 4*time.Second, 3*time.Second
	return p
}

// ProfileOf returns the profile for an address, which is host or host:port as in
// Config.Bind. It is "wifi" if the address belongs to a wireless interface, else
// "wired". An unspecified address stands for the one that New would advertise.
func ProfileOf(bindAddr string) (name string, p Profile) {
	addr, err := advertised(bindAddr)
	if err == nil && isWireless(sysfsNet, interfaceOf(addr)) {
		return "wifi", Wifi()
	}
	return "wired", Wired()
}

// isWireless reads sysfs. On other systems than Linux it returns false.
func isWireless(sysfs string, i *net.Interface) bool {
	if i == nil {
		return false
	}
	for _, mark := range []string{"wireless", "phy80211"} {
		if _, err := os.Stat(filepath.Join(sysfs, i.Name, mark)); err == nil {
			return true
		}
	}
	return false
}

// interfaceOf returns the interface that has the address, nil if none has.
func interfaceOf(addr netip.Addr) *net.Interface {
	all, _ := net.Interfaces()
	for _, i := range all {
		if addrs, _ := i.Addrs(); hasAddr(addrs, addr.WithZone("")) {
			return &i
		}
	}
	return nil
}
