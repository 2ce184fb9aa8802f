package mosquitto

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The unit and config file of Debian's Mosquitto package.
const (
	Unit       = "mosquitto.service"
	ConfigFile = "/etc/mosquitto/mosquitto.conf"
)

// IsEnabled reports whether systemd starts Unit at boot. It only reads files under root, so it works in a
// sandbox and without systemd.
func IsEnabled(root string) bool {
	units := filepath.Join(root, "etc/systemd/system")
	if to, _ := os.Readlink(filepath.Join(units, Unit)); to == os.DevNull { // masked
		return false
	}
	links, _ := filepath.Glob(filepath.Join(units, "*.wants", Unit))
	return slices.ContainsFunc(links, isFile) // a removed package leaves a dangling link
}

// Addresses returns the HOST:PORT of each listener in a mosquitto.conf. If a file cannot be read or is
// invalid, the result includes the default port.
func Addresses(path string) (all []string) {
	c, err := readConf(path)
	if err != nil || len(c.invalid) > 0 {
		all = []string{":1883"}
	}
	for _, l := range c.allListeners() {
		if l.port != "0" {
			all = append(all, l.address())
		}
	}
	return all
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// Overlaps reports whether listening on hostPort would conflict with another process that listens on
// addresses. A host name counts as all addresses.
func Overlaps(addresses []string, hostPort string) bool {
	split := func(address string) (ip net.IP, port string) {
		host, port, _ := net.SplitHostPort(address)
		if ip = net.ParseIP(strings.Replace(host, "localhost", "127.0.0.1", 1)); ip.IsUnspecified() {
			return nil, port
		}
		return ip, port
	}
	ip, port := split(hostPort)
	return slices.ContainsFunc(addresses, func(other string) bool {
		otherIP, otherPort := split(other)
		wildcard := ip == nil || otherIP == nil
		return port == otherPort && (wildcard || ip.Equal(otherIP))
	})
}
