package gossip

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestChoose(t *testing.T) {
	sysfs := t.TempDir()
	for _, dir := range []string{"br0/bridge", "br0/lower_eth0/device", "mybridge/bridge", "radio/wireless", "hub"} {
		if err := os.MkdirAll(filepath.Join(sysfs, dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(sysfs, "hub/uevent"), []byte("DEVTYPE=wireguard\nINTERFACE=hub\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	// An asterisk marks the address that has the default route.
	for _, test := range []struct{ own, peer, want string }{
		{"eth0=10.0.0.5/24 eth0=fd00::5/64", "", "10.0.0.5 (eth0)"},
		{"eth0=fd00::5/64 docker0=172.17.0.1/16", "", "fd00::5 (eth0)"},
		{"docker0=172.17.0.1/16 br-1f=172.18.0.1/16 mybridge=10.9.0.1/24 veth1=10.8.0.1/24 eth0=10.0.0.5/24", "", "10.0.0.5 (eth0)"},
		{"mybridge=10.9.0.1/24 veth1=10.0.0.5/24", "", "10.0.0.5 (veth1)"},
		{"mybridge=10.9.0.1/24 br0=10.0.0.5/24", "", "10.0.0.5 (br0)"},
		{"*br-lan=10.0.0.5/24 radio=10.1.0.5/24", "", "10.0.0.5 (br-lan)"},
		{"*wg0=10.7.0.2/24 radio=10.0.0.5/24", "", "10.0.0.5 (radio)"},
		{"*wwan0=100.64.0.2/30 eth0=10.0.0.5/24", "", "10.0.0.5 (eth0)"},
		{"*radio=10.1.0.5/24 eth0=10.0.0.5/24", "", "10.0.0.5 (eth0)"},
		{"*radio=10.1.0.5/24 eth0=10.0.0.5/24", "10.1.0.6", "10.1.0.5 (radio)"},
		{"*radio=10.1.0.5/24 eth0=10.0.0.5/24", "10.5.0.6", "10.0.0.5 (eth0)"},
		{"*eth0=10.0.0.5/24 wg0=10.7.0.2/24", "10.7.0.3", "10.7.0.2 (wg0)"},
		{"eth0=10.0.0.5/24 *eth1=10.1.0.5/24", "", "10.1.0.5 (eth1)"},
		{"eth0=10.0.0.5/24 eth0=10.3.0.99/24", "", "10.0.0.5 (eth0)"},
		{"eth0=10.0.0.5/24 eth1=10.0.0.6/24", "", "10.0.0.5 (eth0)"},
		{"eth0=10.0.0.5/24 eth1=10.1.0.5/24", "10.1.0.6", "10.1.0.5 (eth1)"},
		{"eth0=10.0.0.5/24 eth1=10.1.0.5/24", "", "this host has several addresses: 10.0.0.5 (eth0), 10.1.0.5 (eth1); set advertise"},
		{"docker0=172.17.0.1/16", "", "this host has no address that others can reach"}, // at boot, before DHCP
		{"wg0=10.99.12.1/32", "", "this host has no address that others can reach"},
		{"hub=10.99.12.1/32", "10.0.0.6", "this host has no address that others can reach"},
		{"wg0=10.99.12.1/32 eth0=fd00::5/64", "", "fd00::5 (eth0)"},
		{"wg0=10.99.12.1/32 *wwan0=100.64.0.2/30", "", "100.64.0.2 (wwan0)"},
		{"*wg0=10.7.0.2/24", "", "10.7.0.2 (wg0)"},
	} {
		var all []candidate
		var routed netip.Addr
		for word := range strings.FieldsSeq(test.own) {
			name, prefix, _ := strings.Cut(strings.TrimPrefix(word, "*"), "=")
			all = append(all, candidate{netip.MustParsePrefix(prefix), name, linkKindOf(sysfs, &net.Interface{Name: name, HardwareAddr: []byte{1}, Flags: net.FlagRunning})})
			if word[0] == '*' {
				routed = netip.MustParsePrefix(prefix).Addr()
			}
		}
		var peers []netip.Addr
		if test.peer != "" {
			peers = append(peers, netip.MustParseAddr(test.peer))
		}
		c, err := choose(all, peers, func(to netip.Addr) netip.Addr {
			for _, c := range all {
				if c.prefix.Contains(to) {
					return c.prefix.Addr()
				}
			}
			return routed
		})
		got := c.String()
		if err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, test.want) {
			t.Errorf("%s, peer %q: got %s, want %s", test.own, test.peer, got, test.want)
		}
	}
}
