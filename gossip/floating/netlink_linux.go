package floating

import (
	"encoding/binary"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

var native = binary.NativeEndian

func familyOf(a netip.Addr) uint8 {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

// changeAddress adds or renews (RTM_NEWADDR), or removes (RTM_DELADDR) an address of an interface. It gets its lifetime, and no route.
// It is deprecated from the beginning, so IPv6 does not choose it as a source.
func changeAddress(operation uint16, index int, p netip.Prefix, scope uint8, flags uint32) error {
	b, _ := binary.Append(nil, native, unix.IfAddrmsg{Family: familyOf(p.Addr()), Prefixlen: uint8(p.Bits()), Scope: scope, Index: uint32(index)})
	b = appendAttribute(b, unix.IFA_LOCAL, p.Addr().AsSlice())
	b = appendAttribute(b, unix.IFA_ADDRESS, p.Addr().AsSlice()) // with it, a removal also compares the prefix length
	if operation == unix.RTM_NEWADDR {
		b = appendAttribute(b, unix.IFA_FLAGS, unix.IFA_F_NOPREFIXROUTE|flags)
		b = appendAttribute(b, unix.IFA_CACHEINFO, unix.IfaCacheinfo{Valid: uint32(lifetime / time.Second)})
	}
	return call(operation, b)
}

// changeNeighbour lets the kernel resolve a neighbour (RTM_NEWNEIGH), or forget it (RTM_DELNEIGH).
func changeNeighbour(operation uint16, index int, a netip.Addr) error {
	b, _ := binary.Append(nil, native, unix.NdMsg{Family: familyOf(a), Ifindex: int32(index), Flags: unix.NTF_USE})
	return call(operation, appendAttribute(b, unix.NDA_DST, a.AsSlice()))
}

// appendAttribute appends a value whose size is a multiple of 4 bytes.
func appendAttribute(b []byte, kind uint16, value any) []byte {
	b, _ = binary.Append(b, native, unix.RtAttr{Len: uint16(unix.SizeofRtAttr + binary.Size(value)), Type: kind})
	b, _ = binary.Append(b, native, value)
	return b
}

// call sends a request to the kernel, and returns its error number.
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
	var answer [unix.SizeofNlMsghdr + 4]byte // the rest repeats the request
	if _, err := unix.Read(fd, answer[:]); err != nil {
		return err
	}
	if number := int32(native.Uint32(answer[unix.SizeofNlMsghdr:])); number != 0 {
		return unix.Errno(-number)
	}
	return nil
}

// list calls visit for each entry of a kernel table, with its header and its attributes by type.
func list[Header any](operation int, family uint8, visit func(Header, map[uint16][]byte)) error {
	b, err := syscall.NetlinkRIB(operation, int(family))
	if err != nil {
		return err
	}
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

// ownAddress is an address of this machine.
type ownAddress struct {
	prefix netip.Prefix
	index  int   // of its interface
	flags  uint8 // such as IFA_F_PERMANENT
}

// listAddresses returns the addresses of this machine that have the family of like.
func listAddresses(like netip.Addr) (all []ownAddress, err error) {
	err = list(unix.RTM_GETADDR, familyOf(like), func(h unix.IfAddrmsg, attributes map[uint16][]byte) {
		a, ok := netip.AddrFromSlice(attributes[unix.IFA_LOCAL])
		if !ok { // IPv6 has IFA_LOCAL only on a point-to-point link
			a, _ = netip.AddrFromSlice(attributes[unix.IFA_ADDRESS])
		}
		all = append(all, ownAddress{netip.PrefixFrom(a, int(h.Prefixlen)), int(h.Index), h.Flags})
	})
	return all, err
}

// findNeighbour returns the hardware address of a neighbour, or nil if it has not answered.
func findNeighbour(index int, a netip.Addr) (hardware net.HardwareAddr, err error) {
	err = list(unix.RTM_GETNEIGH, familyOf(a), func(h unix.NdMsg, attributes map[uint16][]byte) {
		if to, _ := netip.AddrFromSlice(attributes[unix.NDA_DST]); to == a && int(h.Ifindex) == index && h.State != unix.NUD_NOARP {
			hardware = attributes[unix.NDA_LLADDR]
		}
	})
	return hardware, err
}
