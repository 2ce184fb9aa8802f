package vip

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

var native = binary.NativeEndian

func addressFamily(a netip.Addr) uint8 {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

// changeAddress adds or renews (RTM_NEWADDR) or removes (RTM_DELADDR) an address on an interface. An added
// address has a limited lifetime and no route. It is deprecated from the start, so that IPv6 does not pick it
// as a source address.
func changeAddress(operation uint16, index int, p netip.Prefix, scope uint8, flags uint32) error {
	b, _ := binary.Append(nil, native, unix.IfAddrmsg{Family: addressFamily(p.Addr()), Prefixlen: uint8(p.Bits()), Scope: scope, Index: uint32(index)})
	b = appendAttribute(b, unix.IFA_LOCAL, p.Addr().AsSlice())
	b = appendAttribute(b, unix.IFA_ADDRESS, p.Addr().AsSlice()) // makes a removal compare the prefix length too
	if operation == unix.RTM_NEWADDR {
		b = appendAttribute(b, unix.IFA_FLAGS, unix.IFA_F_NOPREFIXROUTE|flags)
		b = appendAttribute(b, unix.IFA_CACHEINFO, unix.IfaCacheinfo{Valid: uint32(lifetime / time.Second)})
	}
	return call(operation, b)
}

// changeNeighbor makes the kernel resolve (RTM_NEWNEIGH) or forget (RTM_DELNEIGH) a neighbor.
func changeNeighbor(operation uint16, index int, a netip.Addr) error {
	b, _ := binary.Append(nil, native, unix.NdMsg{Family: addressFamily(a), Ifindex: int32(index), Flags: unix.NTF_USE})
	return call(operation, appendAttribute(b, unix.NDA_DST, a.AsSlice()))
}

// appendAttribute appends a value whose size is a multiple of 4 bytes.
func appendAttribute(b []byte, kind uint16, value any) []byte {
	b, _ = binary.Append(b, native, unix.RtAttr{Len: uint16(unix.SizeofRtAttr + binary.Size(value)), Type: kind})
	b, _ = binary.Append(b, native, value)
	return b
}

// call sends a netlink request to the kernel and returns the errno in the response, if any.
func call(operation uint16, body []byte) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	header := unix.NlMsghdr{Len: uint32(unix.SizeofNlMsghdr + len(body)), Type: operation, Flags: unix.NLM_F_REQUEST | unix.NLM_F_ACK}
	if operation == unix.RTM_NEWADDR || operation == unix.RTM_NEWNEIGH {
		header.Flags |= unix.NLM_F_CREATE | unix.NLM_F_REPLACE
	}
	b, _ := binary.Append(nil, native, header)
	if _, err := unix.Write(fd, append(b, body...)); err != nil {
		return err
	}
	var response [unix.SizeofNlMsghdr + 4]byte // the rest of the response echoes the request
	if _, err := unix.Read(fd, response[:]); err != nil {
		return err
	}
	if number := int32(native.Uint32(response[unix.SizeofNlMsghdr:])); number != 0 {
		return unix.Errno(-number)
	}
	return nil
}

// list calls visit for each entry in a kernel table, passing its header and its attributes keyed by type.
func list[Header any](operation int, family uint8, visit func(Header, map[uint16][]byte)) error {
	b, err := syscall.NetlinkRIB(operation, int(family))
	if err != nil {
		return err
	}
	return parse(b, family, visit)
}

// parse calls visit for each netlink message in b that has this family.
func parse[Header any](b []byte, family uint8, visit func(Header, map[uint16][]byte)) error {
	messages, err := syscall.ParseNetlinkMessage(b)
	for _, m := range messages {
		var header Header
		n, err := binary.Decode(m.Data, native, &header)
		if m.Header.Type == unix.NLMSG_DONE || err != nil || m.Data[0] != family {
			continue
		}
		attributes := map[uint16][]byte{}
		for rest := m.Data[n:]; len(rest) >= unix.SizeofRtAttr; {
			size := min(max(int(native.Uint16(rest)), unix.SizeofRtAttr), len(rest))
			attributes[native.Uint16(rest[2:])] = rest[unix.SizeofRtAttr:size]
			rest = rest[min((size+3)&^3, len(rest)):]
		}
		visit(header, attributes)
	}
	return err
}

// localAddress is an address assigned to this host.
type localAddress struct {
	prefix netip.Prefix
	index  int   // interface index
	flags  uint8 // such as IFA_F_PERMANENT
}

// listAddresses returns this host's addresses that are in the same family as like.
func listAddresses(like netip.Addr) (all []localAddress, err error) {
	err = list(unix.RTM_GETADDR, addressFamily(like), func(h unix.IfAddrmsg, attributes map[uint16][]byte) {
		a, ok := netip.AddrFromSlice(attributes[unix.IFA_LOCAL])
		if !ok { // IPv6 has IFA_LOCAL only on a point-to-point link
			a, _ = netip.AddrFromSlice(attributes[unix.IFA_ADDRESS])
		}
		all = append(all, localAddress{netip.PrefixFrom(a, int(h.Prefixlen)), int(h.Index), h.Flags})
	})
	return all, err
}

// findNeighbor returns the hardware address of a neighbor, or nil if it has not responded.
func findNeighbor(index int, a netip.Addr) (hardware net.HardwareAddr, err error) {
	err = list(unix.RTM_GETNEIGH, addressFamily(a), func(h unix.NdMsg, attributes map[uint16][]byte) {
		if isNeighbor(h, attributes, index, a) {
			hardware = attributes[unix.NDA_LLADDR]
		}
	})
	return hardware, err
}

// isNeighbor reports whether a neighbor table entry is the one for address a on the given interface.
func isNeighbor(h unix.NdMsg, attributes map[uint16][]byte, index int, a netip.Addr) bool {
	to, _ := netip.AddrFromSlice(attributes[unix.NDA_DST])
	return to == a && int(h.Ifindex) == index && h.State != unix.NUD_NOARP
}

// neighborWatch collects the hardware addresses that one neighbor table entry takes on over time.
type neighborWatch struct {
	fd      int // receives the kernel's notifications
	index   int
	address netip.Addr
}

// Limits that bound a neighborWatch no matter what the network sends.
const (
	maxNotifications = 4096
	maxResponses     = 8
)

// watchNeighbor starts a watch. The caller must stop it.
func watchNeighbor(index int, a netip.Addr) (*neighborWatch, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: unix.RTMGRP_NEIGH}); err != nil {
		unix.Close(fd)
		return nil, err
	}
	return &neighborWatch{fd, index, a}, nil
}

// stop stops the watch and returns the distinct hardware addresses that it saw.
func (w *neighborWatch) stop() (all []string) {
	defer unix.Close(w.fd)
	b := make([]byte, 4<<10)
	for range maxNotifications {
		n, err := unix.Read(w.fd, b)
		if err == unix.ENOBUFS { // the kernel dropped later notifications, but the earlier ones can still be read
			continue
		}
		if err != nil {
			break
		}
		_ = parse(b[:n], addressFamily(w.address), func(h unix.NdMsg, attributes map[uint16][]byte) { // the kernel's messages are well-formed
			hardware := net.HardwareAddr(attributes[unix.NDA_LLADDR]).String()
			isNew := hardware != "" && !slices.Contains(all, hardware)
			if isNew && isNeighbor(h, attributes, w.index, w.address) {
				all = append(all, hardware)
			}
		})
	}
	return all[:min(len(all), maxResponses)]
}
