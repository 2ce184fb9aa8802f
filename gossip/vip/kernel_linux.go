package vip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// announceEvery is the number of renewals between gratuitous ARPs, which works out to one per minute. They
// are repeated because a device may have missed the first ones.
const announceEvery = 150

// kernel implements network using netlink. It needs only CAP_NET_ADMIN, because the kernel sends all probes
// and announcements.
type kernel struct {
	prefix    netip.Prefix
	found     int // index of the interface found by the last check
	foundName string
	held      int // index of the interface that has the address, or 0
	renewals  int // number of renewals since the address was added

	log          *slog.Logger
	watch        *neighborWatch     // non-nil while listening for responses to a probe
	cancelResets context.CancelFunc // nil before the first reset
}

// CheckInterface returns an error, with a suggested fix, if no interface on this host can hold the address.
// It requires no privileges.
func CheckInterface(prefix netip.Prefix) error {
	_, err := findInterface(prefix)
	return err
}

// findInterface returns the first running interface that has its own address in the network of prefix.
func findInterface(prefix netip.Prefix) (found *net.Interface, err error) {
	addresses, err := listAddresses(prefix.Addr())
	if err != nil {
		return nil, fmt.Errorf("can't list the addresses of this host: %w", err)
	}
	err = fmt.Errorf("no interface has an address in %s: assign one, or correct virtual_ip in [site]", prefix.Masked())
	for _, a := range addresses {
		virtual := a.prefix.Addr() == prefix.Addr()
		if virtual && (a.flags&unix.IFA_F_PERMANENT != 0 || a.prefix.Bits() < prefix.Addr().BitLen()-1) { // not added by this package
			return nil, fmt.Errorf("this host already has %s: choose an unused address, and stop keepalived", a.prefix)
		}
		if virtual || found != nil || !prefix.Contains(a.prefix.Addr()) {
			continue
		}
		switch i, _ := net.InterfaceByIndex(a.index); {
		case i == nil: // the interface has disappeared
		case i.Flags&net.FlagRunning == 0:
			err = fmt.Errorf("%s has no link: check its cable", i.Name)
		default:
			found = i
		}
	}
	if found == nil {
		return nil, err
	}
	return found, nil
}

func (k *kernel) check() error {
	i, err := findInterface(k.prefix)
	if err != nil {
		return err
	}
	k.found = i.Index
	k.foundName = i.Name
	if k.held == k.found {
		return nil
	}
	// The kernel checks the capability before it rejects interface 0, so this tests for the capability
	// without changing anything.
	if err := changeNeighbor(unix.RTM_DELNEIGH, 0, k.prefix.Addr()); errors.Is(err, unix.EPERM) {
		return errors.New("the process lacks the capability CAP_NET_ADMIN: see docs/guides/devices.md")
	}
	if path := ipv6SysctlDir + i.Name; k.prefix.Addr().Is6() && isReadOnly(path) {
		return fmt.Errorf("%s is read-only, so the address can't be announced: see docs/guides/devices.md", path)
	}
	return nil
}

func isReadOnly(path string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Flags&unix.ST_RDONLY != 0
}

const ipv6SysctlDir = "/proc/sys/net/ipv6/conf/"

// advertiseTimeout is the timeout for the kernel to make a new IPv6 address usable, which usually takes a
// millisecond.
const advertiseTimeout = 200 * time.Millisecond

// addAdvertised adds an IPv6 address in a way that makes the kernel send an unsolicited neighbor
// advertisement, which it does when a tentative address becomes usable. Duplicate address detection would
// take up to 2 s, and an address with IFA_F_NODAD is never tentative, so the interface's sysctls are changed
// briefly instead.
func (k *kernel) addAdvertised() error {
	for sysctl, value := range map[string]string{"ndisc_notify": "1", "accept_dad": "0"} {
		path := ipv6SysctlDir + k.foundName + "/" + sysctl
		previous, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path, []byte(value), 0)
		}
		if err != nil {
			return err
		}
		defer func() { _ = os.WriteFile(path, previous, 0) }() // unlikely to fail, because it was just written
	}
	if err := changeAddress(unix.RTM_NEWADDR, k.held, k.hostPrefix(), unix.RT_SCOPE_UNIVERSE, 0); err != nil {
		return err
	}
	for end := time.Now().Add(advertiseTimeout); time.Now().Before(end); time.Sleep(time.Millisecond) {
		all, err := listAddresses(k.prefix.Addr())
		if err != nil {
			return err
		}
		if slices.ContainsFunc(all, func(a localAddress) bool { return a.prefix == k.hostPrefix() && a.flags&unix.IFA_F_TENTATIVE == 0 }) {
			return k.renew() // waits for a lock that the kernel holds until it has read ndisc_notify
		}
	}
	return errors.New("the address remains tentative: set net.ipv6.conf.all.accept_dad to 0, which is the default")
}

// probe makes the kernel send an ARP request or a neighbor solicitation for the address.
func (k *kernel) probe() error {
	k.forgetNeighbor()
	if err := changeNeighbor(unix.RTM_NEWNEIGH, k.found, k.prefix.Addr()); err != nil {
		return fmt.Errorf("can't probe the network for %s: %w", k.prefix.Addr(), err)
	}
	return nil
}

func (k *kernel) forgetNeighbor() {
	_ = changeNeighbor(unix.RTM_DELNEIGH, k.found, k.prefix.Addr()) // the entry may not exist
}

func (k *kernel) responder() (string, error) {
	hardware, err := findNeighbor(k.found, k.prefix.Addr())
	if err != nil {
		return "", fmt.Errorf("can't list the neighbors of this host: %w", err)
	}
	return hardware.String(), nil
}

// hearsWhileHolding implements network. The neighbor table keeps only the first response to an ARP request,
// so with IPv4 the owner probes, since it does not respond to itself. With IPv6 the kernel drops
// advertisements for its own addresses, but each advertisement replaces the previous one in the table, so
// another gateway hears both hosts.
func (k *kernel) hearsWhileHolding() bool { return k.prefix.Addr().Is4() }

func (k *kernel) listen() (err error) {
	k.responses() // finish any previous probe
	k.forgetNeighbor()
	if k.watch, err = watchNeighbor(k.found, k.prefix.Addr()); err != nil {
		return err
	}
	if err = k.probe(); err != nil {
		k.responses()
	}
	return err
}

func (k *kernel) responses() []string {
	if k.watch == nil {
		return nil
	}
	heard := k.watch.stop()
	k.watch = nil
	k.forgetNeighbor() // otherwise the kernel retransmits the probe
	return heard
}

func (k *kernel) isOwn(hardware string) bool {
	all, _ := net.Interfaces() // if this fails, check fails too
	return slices.ContainsFunc(all, func(i net.Interface) bool { return i.HardwareAddr.String() == hardware })
}

// hostPrefix returns the address as a single-address prefix, so that it is neither the primary nor a secondary of
// any other address.
func (k *kernel) hostPrefix() netip.Prefix {
	return netip.PrefixFrom(k.prefix.Addr(), k.prefix.Addr().BitLen())
}

// renew adds the address or refreshes its lifetime.
func (k *kernel) renew() error {
	return changeAddress(unix.RTM_NEWADDR, k.held, k.hostPrefix(), unix.RT_SCOPE_UNIVERSE, unix.IFA_F_NODAD)
}

func (k *kernel) hold() error {
	if k.held != k.found {
		if err := k.drop(); err != nil {
			return err
		}
		k.forgetNeighbor()
		k.held = k.found
		k.renewals = 0
	}
	var err error
	if k.prefix.Addr().Is6() && k.renewals == 0 {
		err = k.addAdvertised()
	} else {
		err = k.renew()
	}
	announceDue := k.renewals < 4 || k.renewals%announceEvery == 0
	if err == nil && k.prefix.Addr().Is4() && announceDue {
		err = k.announce()
	}
	k.renewals++
	if err != nil {
		return fmt.Errorf("can't add %s to its interface: %w", k.prefix.Addr(), err)
	}
	return nil
}

// announce makes the kernel send a gratuitous ARP, that is, a request for the address sent from that same
// address. The kernel takes the sender of a request from the first address whose network contains the target,
// and link-scoped addresses come first. The address is therefore given a link-scoped twin for a moment. The
// twin cannot stay, because it would become the source address of multicasts.
func (k *kernel) announce() error {
	twin := netip.PrefixFrom(k.prefix.Addr(), 31)
	if err := changeAddress(unix.RTM_NEWADDR, k.held, twin, unix.RT_SCOPE_LINK, 0); err != nil {
		return err
	}
	defer k.forgetNeighbor() // otherwise the kernel retransmits the request
	return errors.Join(k.probe(), changeAddress(unix.RTM_DELADDR, k.held, twin, unix.RT_SCOPE_LINK, 0))
}

func (k *kernel) drop() error {
	if k.held == 0 {
		return nil
	}
	if k.cancelResets != nil {
		k.cancelResets()
	}
	err := changeAddress(unix.RTM_DELADDR, k.held, k.hostPrefix(), unix.RT_SCOPE_UNIVERSE, 0)
	k.held = 0
	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) && !errors.Is(err, unix.ENODEV) { // the address has expired or its interface is gone
		return fmt.Errorf("can't remove %s from its interface: %w", k.prefix.Addr(), err)
	}
	return nil
}
