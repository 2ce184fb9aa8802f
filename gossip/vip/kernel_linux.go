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

// announceEvery is the number of renewals between two gratuitous ARPs: a minute. A device may have missed the first ones.
const announceEvery = 150

// kernel implements network by netlink. It needs only CAP_NET_ADMIN: the kernel sends all probes and announcements.
type kernel struct {
	prefix    netip.Prefix
	found     int // index of the interface, from the last check
	foundName string
	held      int // index of the interface that has the address; 0: none has
	renewals  int // since the address was added

	log       *slog.Logger
	watch     *neighborWatch     // between listen and answers
	endResets context.CancelFunc // nil before the first reset
}

// CheckInterface returns an error with the cure if no interface of this machine can have the address. It needs no rights.
func CheckInterface(prefix netip.Prefix) error {
	_, err := findInterface(prefix)
	return err
}

// findInterface returns the first working interface that has an address of its own in the network of prefix.
func findInterface(prefix netip.Prefix) (found *net.Interface, err error) {
	addresses, err := listAddresses(prefix.Addr())
	if err != nil {
		return nil, fmt.Errorf("can't list the addresses of this machine: %w", err)
	}
	err = fmt.Errorf("no interface has an address in %s: give it one, or correct address in [site]", prefix.Masked())
	for _, a := range addresses {
		isFloating := a.prefix.Addr() == prefix.Addr()
		if isFloating && (a.flags&unix.IFA_F_PERMANENT != 0 || a.prefix.Bits() < prefix.Addr().BitLen()-1) { // not added by hold or announce
			return nil, fmt.Errorf("this machine has %s already: choose an address that no machine has, and stop keepalived", a.prefix)
		}
		if isFloating || found != nil || !prefix.Contains(a.prefix.Addr()) {
			continue
		}
		switch i, _ := net.InterfaceByIndex(a.index); {
		case i == nil: // it is gone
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
	k.found, k.foundName = i.Index, i.Name
	if k.held == k.found {
		return nil
	}
	// The kernel checks the capability first, and then refuses the interface 0.
	if err := changeNeighbour(unix.RTM_DELNEIGH, 0, k.prefix.Addr()); errors.Is(err, unix.EPERM) {
		return errors.New("the process lacks the capability CAP_NET_ADMIN: see docs/devices.md")
	}
	if path := ipv6Settings + i.Name; k.prefix.Addr().Is6() && isReadOnly(path) {
		return fmt.Errorf("%s is read-only, so the address can't be announced: see docs/devices.md", path)
	}
	return nil
}

func isReadOnly(path string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Flags&unix.ST_RDONLY != 0
}

const ipv6Settings = "/proc/sys/net/ipv6/conf/"

// advertiseTime limits the wait until the kernel has made a new IPv6 address usable. That usually takes a millisecond.
const advertiseTime = 200 * time.Millisecond

// addAdvertised adds an IPv6 address so that the kernel sends an unsolicited neighbour advertisement. The kernel does that when
// a tentative address becomes usable. Duplicate address detection would take up to 2 s, and an address with IFA_F_NODAD is never
// tentative. So the interface has other settings for a moment.
func (k *kernel) addAdvertised() error {
	for setting, value := range map[string]string{"ndisc_notify": "1", "accept_dad": "0"} {
		path := ipv6Settings + k.foundName + "/" + setting
		former, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path, []byte(value), 0)
		}
		if err != nil {
			return err
		}
		defer func() { _ = os.WriteFile(path, former, 0) }() // it has just been written
	}
	if err := changeAddress(unix.RTM_NEWADDR, k.held, k.alone(), unix.RT_SCOPE_UNIVERSE, 0); err != nil {
		return err
	}
	for end := time.Now().Add(advertiseTime); time.Now().Before(end); time.Sleep(time.Millisecond) {
		all, err := listAddresses(k.prefix.Addr())
		if err != nil {
			return err
		}
		if slices.ContainsFunc(all, func(a ownAddress) bool { return a.prefix == k.alone() && a.flags&unix.IFA_F_TENTATIVE == 0 }) {
			return k.renew() // it waits for a lock that the kernel holds until it has read ndisc_notify
		}
	}
	return errors.New("it stays tentative: set net.ipv6.conf.all.accept_dad to 0, which is the default")
}

// probe lets the kernel send an ARP request or a neighbour solicitation for the address.
func (k *kernel) probe() error {
	k.forgetNeighbour()
	if err := changeNeighbour(unix.RTM_NEWNEIGH, k.found, k.prefix.Addr()); err != nil {
		return fmt.Errorf("can't ask the network for %s: %w", k.prefix.Addr(), err)
	}
	return nil
}

func (k *kernel) forgetNeighbour() {
	_ = changeNeighbour(unix.RTM_DELNEIGH, k.found, k.prefix.Addr()) // there may be none
}

func (k *kernel) owner() (string, error) {
	hardware, err := findNeighbour(k.found, k.prefix.Addr())
	if err != nil {
		return "", fmt.Errorf("can't list the neighbours of this machine: %w", err)
	}
	return hardware.String(), nil
}

// hearsWhileHolding implements network. The neighbor table keeps only the first answer to an ARP request, so the holder asks: it does
// not answer itself. With IPv6 the kernel drops advertisements for its own addresses. But each one replaces the previous one in the
// table, so another gateway hears both machines.
func (k *kernel) hearsWhileHolding() bool { return k.prefix.Addr().Is4() }

func (k *kernel) listen() (err error) {
	k.answers() // ends a previous probe
	k.forgetNeighbour()
	if k.watch, err = watchNeighbor(k.found, k.prefix.Addr()); err != nil {
		return err
	}
	if err = k.probe(); err != nil {
		k.answers()
	}
	return err
}

func (k *kernel) answers() []string {
	if k.watch == nil {
		return nil
	}
	heard := k.watch.end()
	k.watch = nil
	k.forgetNeighbour() // otherwise the kernel repeats the probe
	return heard
}

func (k *kernel) isOwn(hardware string) bool {
	all, _ := net.Interfaces() // after an error, check fails too
	return slices.ContainsFunc(all, func(i net.Interface) bool { return i.HardwareAddr.String() == hardware })
}

// alone returns the address as a network of its own. So it is neither primary nor secondary to another address.
func (k *kernel) alone() netip.Prefix {
	return netip.PrefixFrom(k.prefix.Addr(), k.prefix.Addr().BitLen())
}

// renew adds the address, or gives it a new lifetime.
func (k *kernel) renew() error {
	return changeAddress(unix.RTM_NEWADDR, k.held, k.alone(), unix.RT_SCOPE_UNIVERSE, unix.IFA_F_NODAD)
}

func (k *kernel) hold() error {
	if k.held != k.found {
		if err := k.drop(); err != nil {
			return err
		}
		k.forgetNeighbour()
		k.held, k.renewals = k.found, 0
	}
	var err error
	if k.prefix.Addr().Is6() && k.renewals == 0 {
		err = k.addAdvertised()
	} else {
		err = k.renew()
	}
	if err == nil && k.prefix.Addr().Is4() && (k.renewals < 4 || k.renewals%announceEvery == 0) {
		err = k.announce()
	}
	k.renewals++
	if err != nil {
		return fmt.Errorf("can't add %s to its interface: %w", k.prefix.Addr(), err)
	}
	return nil
}

// announce lets the kernel send a gratuitous ARP: a request for the address, from the address. The kernel takes the sender of a
// request from the first address whose network has the target, and addresses with link scope come first. So the address
// gets such a twin for a moment. The twin can't stay, since it would become the source of multicasts.
func (k *kernel) announce() error {
	twin := netip.PrefixFrom(k.prefix.Addr(), 31)
	if err := changeAddress(unix.RTM_NEWADDR, k.held, twin, unix.RT_SCOPE_LINK, 0); err != nil {
		return err
	}
	defer k.forgetNeighbour() // otherwise the kernel repeats the request
	return errors.Join(k.probe(), changeAddress(unix.RTM_DELADDR, k.held, twin, unix.RT_SCOPE_LINK, 0))
}

func (k *kernel) drop() error {
	if k.held == 0 {
		return nil
	}
	if k.endResets != nil {
		k.endResets()
	}
	err := changeAddress(unix.RTM_DELADDR, k.held, k.alone(), unix.RT_SCOPE_UNIVERSE, 0)
	k.held = 0
	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) && !errors.Is(err, unix.ENODEV) { // it has expired, or its interface is gone
		return fmt.Errorf("can't remove %s from its interface: %w", k.prefix.Addr(), err)
	}
	return nil
}
