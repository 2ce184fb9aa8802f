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

// portUser is the program that listens on an address.
type portUser struct {
	uid  int    // -1 if it is not known
	pid  int    // 0 if it is not known: only root can see the files of other users' processes
	name string // of the process
}

// overflowUID stands for unknown users in a sandbox.
const overflowUID = 65534

// String returns the name of the program, or that of its user. It is the subject of a sentence, so a relative
// clause ends with a comma.
func (p *portUser) String() string {
	switch {
	case p.pid != 0:
		return fmt.Sprintf("%s (process %d)", p.name, p.pid)
	case p.uid >= 0 && p.uid != overflowUID:
		return "a program of the user " + privdrop.Name(p.uid)
	}
	return "another program, which `sudo ss -lntup` names,"
}

// hasOpen reports whether the program has a file open. If its process is not known, it reports whether its user owns the file.
func (p *portUser) hasOpen(file string) bool {
	if uid, ok := privdrop.Of(file); p.pid == 0 {
		return ok && uid == p.uid
	}
	info, err := os.Stat(file)
	all, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.pid))
	return err == nil && slices.ContainsFunc(all, func(open string) bool {
		other, err := os.Stat(open)
		return err == nil && os.SameFile(info, other)
	})
}

// dataFlag returns the flag with the data folder of a gateway, or "" if that is not known.
func (p *portUser) dataFlag() string {
	all, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.pid))
	for _, open := range all {
		if to, err := os.Readlink(open); err == nil && filepath.Base(to) == "lock" {
			return " --data " + filepath.Dir(to)
		}
	}
	return ""
}

// find finds the program that listens on an address. It reports whether the kernel has such a socket.
func (p *portUser) find(at net.Addr) bool {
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

// findSocket searches a table of the kernel for a socket with this address, or with one that includes it. It returns
// the socket's inode.
func (p *portUser) findSocket(table string, at netip.AddrPort) string {
	f, err := os.Open(table)
	if err != nil {
		return ""
	}
	defer f.Close()
	const listening, unconnected = "0A", "07" // TCP, UDP
	for lines := bufio.NewScanner(f); lines.Scan(); {
		// sl local remote state queues timer retransmits uid timeout inode
		fields := strings.Fields(lines.Text())
		if len(fields) < 10 || fields[3] != listening && fields[3] != unconnected {
			continue
		}
		host, port, _ := strings.Cut(fields[1], ":")
		if port != fmt.Sprintf("%04X", at.Port()) ||
			!at.Addr().IsUnspecified() && strings.Trim(host, "0") != "" && !strings.HasSuffix(host, kernelHost(at.Addr())) {
			continue
		}
		if uid, err := strconv.Atoi(fields[7]); err == nil {
			p.uid = uid
		}
		return fields[9]
	}
	return ""
}

// kernelHost returns an address as in the kernel's tables: words of four bytes in the processor's byte order.
func kernelHost(a netip.Addr) (text string) {
	for word := range slices.Chunk(a.Unmap().AsSlice(), 4) {
		text += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(word))
	}
	return text
}

// findProcess finds the process that has a socket open.
func (p *portUser) findProcess(socket string) {
	all, _ := filepath.Glob("/proc/[0-9]*/fd/*") // none where there is no /proc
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
