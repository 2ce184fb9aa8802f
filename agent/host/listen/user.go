package listen

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"cistern/agent/host/privdrop"
)

// portOwner is the process that listens on an address.
type portOwner struct {
	uid  int    // -1 if unknown
	pid  int    // 0 if unknown: only root can see the open files of other users' processes
	name string // process name
}

// overflowUID stands for unknown users in a sandbox.
const overflowUID = 65534

// String returns the name of the process, or else that of its user. The result is used as the subject of a
// sentence, so a relative clause ends with a comma.
func (p *portOwner) String() string {
	switch {
	case p.pid != 0:
		return fmt.Sprintf("%s (process %d)", p.name, p.pid)
	case p.uid >= 0 && p.uid != overflowUID:
		return "a process of the user " + privdrop.Name(p.uid)
	}
	return "another process, which `sudo ss -lntup` shows,"
}

// hasOpen reports whether the process has file open. If the PID is unknown, it reports whether the process's
// user owns the file.
func (p *portOwner) hasOpen(file string) bool {
	if p.pid == 0 {
		uid, ok := privdrop.OwnerOf(file)
		return ok && uid == p.uid
	}
	info, err := os.Stat(file)
	all, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.pid))
	return err == nil && slices.ContainsFunc(all, func(open string) bool {
		other, err := os.Stat(open)
		return err == nil && os.SameFile(info, other)
	})
}

// dataFlag returns the --data flag for the gateway that this process runs, or "" if its data directory is
// unknown.
func (p *portOwner) dataFlag() string {
	all, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.pid))
	for _, open := range all {
		if to, err := os.Readlink(open); err == nil && filepath.Base(to) == "lock" {
			return " --data " + filepath.Dir(to)
		}
	}
	return ""
}

// find looks up the process that listens on an address. It reports whether the kernel has such a socket.
func (p *portOwner) find(at net.Addr) bool {
	p.uid = -1
	text := at.String()
	if strings.HasPrefix(text, ":") {
		text = "0.0.0.0" + text
	}
	port, err := netip.ParseAddrPort(text)
	if err != nil {
		return false
	}
	for _, table := range []string{at.Network(), at.Network() + "6"} {
		if inode := p.findSocket("/proc/net/"+table, port); inode != "" {
			p.findProcess("socket:[" + inode + "]")
			return true
		}
	}
	return false
}

// findSocket searches a kernel socket table for a socket that is bound to this address, or to a wildcard that
// includes it. It returns the socket's inode.
func (p *portOwner) findSocket(table string, at netip.AddrPort) string {
	f, err := os.Open(table)
	if err != nil {
		return ""
	}
	defer f.Close()
	const listening, unconnected = "0A", "07" // TCP, UDP
	for lines := bufio.NewScanner(f); lines.Scan(); {
		// sl local remote state queues timer retransmits uid timeout inode
		fields := strings.Fields(lines.Text())
		if len(fields) < 10 || (fields[3] != listening && fields[3] != unconnected) {
			continue
		}
		host, port, _ := strings.Cut(fields[1], ":")
		if port != fmt.Sprintf("%04X", at.Port()) ||
			(!at.Addr().IsUnspecified() && strings.Trim(host, "0") != "" && !strings.HasSuffix(host, kernelHost(at.Addr()))) {
			continue
		}
		if uid, err := strconv.Atoi(fields[7]); err == nil {
			p.uid = uid
		}
		return fields[9]
	}
	return ""
}

// kernelHost formats an address as the kernel's tables do: as 4-byte words in native byte order.
func kernelHost(a netip.Addr) (text string) {
	for word := range slices.Chunk(a.Unmap().AsSlice(), 4) {
		text += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(word))
	}
	return text
}

// findProcess finds the process that has a socket open.
func (p *portOwner) findProcess(socket string) {
	all, _ := filepath.Glob("/proc/[0-9]*/fd/*") // empty if there is no /proc
	for _, file := range all {
		if to, err := os.Readlink(file); err != nil || to != socket {
			continue
		}
		process := filepath.Dir(filepath.Dir(file))
		name, err := os.ReadFile(process + "/comm")
		if err != nil {
			continue
		}
		p.pid, _ = strconv.Atoi(filepath.Base(process))
		p.name = strings.TrimSpace(string(name))
		return
	}
}
