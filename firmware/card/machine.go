package card

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"strings"
)

// dhcp is the Address of a host without a static IP address.
const dhcp = "dhcp"

// Machine holds the operating system options that the setup script applies. It is the [machine] section of
// the configuration.
type Machine struct {
	Hostname    string   `toml:"hostname"`
	Address     string   `toml:"address"` // "dhcp", or an IPv4 address with its prefix length
	Router      string   `toml:"router"`
	DNS         []string `toml:"dns"`
	NTP         []string `toml:"ntp"`
	Interface   string   `toml:"interface"`
	WiFiCountry string   `toml:"wifi_country"`
}

const label = `[0-9A-Za-z]([0-9A-Za-z-]{0,61}[0-9A-Za-z])?`

var (
	validHostname  = regexp.MustCompile(`^(` + label + `)?$`)
	validServer    = regexp.MustCompile(`^` + label + `(\.` + label + `)*\.?$`)
	validCountry   = regexp.MustCompile(`^([A-Z]{2})?$`)
	validInterface = regexp.MustCompile(`^([0-9A-Za-z][0-9A-Za-z_.-]{0,14})?$`)
)

// Check calls fail for each option with an invalid value. Valid values contain no shell metacharacters.
func (m *Machine) Check(fail func(option, problem string)) {
	require := func(ok bool, option, value, rule string) {
		if !ok {
			fail(option, fmt.Sprintf("has %.80q; %s", value, rule))
		}
	}
	require(validHostname.MatchString(m.Hostname), "hostname", m.Hostname, "must be at most 63 letters, digits and hyphens, and not start or end with a hyphen")
	require(validInterface.MatchString(m.Interface), "interface", m.Interface, `must be a name like "eth0"`)
	require(validCountry.MatchString(m.WiFiCountry), "wifi_country", m.WiFiCountry, `must be a code like "DE"`)
	network, err := netip.ParsePrefix(m.Address)
	static := err == nil && isHostAddress(network)
	require(static || m.Address == dhcp, "address", m.Address, `must be "dhcp", or an IPv4 host address with its prefix length: "10.0.0.5/24"`)
	if m.Router != "" {
		router, _ := netip.ParseAddr(m.Router)
		require(m.Address != dhcp, "router", m.Router, "is only allowed with a static address, since DHCP sets its own router")
		require(!static || (network.Contains(router) && router != network.Addr()), "router", m.Router, "must be a different address in "+network.Masked().String())
	}
	for _, server := range m.DNS {
		a, _ := netip.ParseAddr(server)
		require(a.Is4() && !a.IsUnspecified() && !a.IsMulticast(), "dns", server, `must be IPv4 addresses like "10.0.0.1"`)
	}
	for _, server := range m.NTP {
		a, err := netip.ParseAddr(server)
		require((err == nil && a.Zone() == "") || validServer.MatchString(server), "ntp", server, `must be names or addresses like "ntp.example.org"`)
	}
}

// isHostAddress reports whether p can be assigned to a host. In particular, it must not be the network or
// broadcast address.
func isHostAddress(p netip.Prefix) bool {
	a := p.Addr()
	special := a.IsLoopback() || a.IsMulticast() || a.IsUnspecified()
	if !a.Is4() || p.Bits() < 8 || special {
		return false
	}
	hostMask := uint32(math.MaxUint32) >> p.Bits()
	host := binary.BigEndian.Uint32(a.AsSlice()) & hostMask
	return p.Bits() >= 31 || (host != 0 && host != hostMask)
}

// Variables returns the options as shell assignments for the setup script. They must have passed Check. If
// usesGPIO is set, the service is given access to the board's GPIO lines and LEDs.
func (m *Machine) Variables(usesGPIO bool) string {
	text := fmt.Sprintf("hostname='%s'\naddress='%s'\nrouter='%s'\ndns='%s'\nntp='%s'\ninterface='%s'\nwifi_country='%s'",
		m.Hostname, strings.TrimPrefix(m.Address, dhcp), m.Router, strings.Join(m.DNS, " "), strings.Join(m.NTP, " "), m.Interface, m.WiFiCountry)
	if usesGPIO {
		text += "\ngpio=yes"
	}
	return text
}
