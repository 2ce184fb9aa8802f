package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/operator"
	"cistern/bridge/mqtt"
)

// Site configures site membership. Without a KeyFile the gateway is standalone and the other fields have no
// effect.
type Site struct {
	KeyFile         string   `toml:"key_file"`
	Operators       []string `toml:"operators"`  // see OperatorKeys
	Gossip          string   `toml:"gossip"`     // host:port for UDP and TCP
	Listen          string   `toml:"listen"`     // host:port for TCP
	Advertise       string   `toml:"advertise"`  // may be empty, see AdvertiseHost
	Address         string   `toml:"virtual_ip"` // for devices; may be empty, see VIP
	Join            []string `toml:"join"`
	MDNS            bool     `toml:"mdns"`
	Zone            string   `toml:"zone"`
	BootstrapExpect int      `toml:"bootstrap_expect"`
}

// SitePort is the default port of listen in [site]. Operator commands use it too.
const SitePort = "7611"

// IsSite reports whether this gateway belongs to a site.
func (c *Config) IsSite() bool { return c.Site.KeyFile != "" }

// OperatorKeys returns the public keys of the site's operators.
func (s *Site) OperatorKeys() operator.PublicKeys {
	all, err := operator.ParseAll(s.Operators)
	if err != nil {
		panic("config: " + err.Error()) // unreachable: Load validated them. An empty result would let anyone in
	}
	return all
}

// VIP returns the site's virtual IP with its network's prefix length, or the zero value if there is none.
func (s *Site) VIP() netip.Prefix {
	p, _ := netip.ParsePrefix(s.Address) // validated by Load
	return p
}

// notInHostName matches what a site's name may contain, but a host name may not.
var notInHostName = regexp.MustCompile(`[^a-z0-9]+`)

// VIPName returns the mDNS name of the site's virtual IP, such as plant-7-vip.local. It is known before the address
// is chosen, so that a certificate can have it from the start.
func (c *Config) VIPName() string {
	const maxSiteBytes = 63 - len("-vip") // the limit of a DNS label
	site := notInHostName.ReplaceAllString(strings.ToLower(c.Gateway.Site), "-")
	site = site[:min(len(site), maxSiteBytes)]
	return strings.TrimLeft(site+"-vip.local", "-")
}

// ListensOnAll reports whether an MQTT listener binds to the wildcard address of the virtual IP's address
// family.
func (c *Config) ListensOnAll() bool {
	otherVersion := "tcp6"
	if c.Site.VIP().Addr().Is6() {
		otherVersion = "tcp4"
	}
	return slices.ContainsFunc(c.MQTT.Listeners, func(l mqtt.Listener) bool { return isWildcard(hostOf(l.Address)) && l.Network() != otherVersion })
}

// hostOf returns the host of an address, which may have a port.
func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}

// validateVIP checks virtual_ip in [site]. No other option may use that address, because a gateway only holds
// it some of the time.
func (d *document) validateVIP(c *Config) {
	if c.Site.Address == "" {
		return
	}
	p := c.Site.VIP()
	a := p.Addr()
	isBroadcast := a.Is4() && !p.Contains(a.Next())
	unicast := a.IsGlobalUnicast() && !a.Is4In6()
	hostAddress := a != p.Masked().Addr() && !isBroadcast
	validLength := p.Bits() != 0 && p.Bits() <= a.BitLen()-2
	if !unicast || !hostAddress || !validLength {
		d.fail("site.virtual_ip", `write it like "10.0.0.10/24" or "fd00::10/64"`, "is %q; must be a free address of the devices' network, with its prefix length", c.Site.Address)
		return
	}
	reject := func(key, value, hint string) {
		own, _ := netip.ParseAddr(hostOf(value))
		d.require(own != a, key, hint, "is %q; that is virtual_ip in [site], which moves between the gateways", value)
	}
	const listenOnAll = "omit the host to listen on all addresses"
	for i, l := range c.MQTT.Listeners {
		reject(fmt.Sprintf("mqtt.listener[%d].address", i), l.Address, listenOnAll)
	}
	reject("kafka.listen", c.Kafka.Address, listenOnAll)
	reject("status.http", c.Status.HTTP, listenOnAll)
	const nameOwn = "use one of this gateway's own addresses"
	reject("site.gossip", c.Site.Gossip, nameOwn)
	reject("site.listen", c.Site.Listen, nameOwn)
	reject("site.advertise", c.Site.Advertise, nameOwn)
	reject("kafka.advertise", c.Kafka.Advertise, nameOwn)
}

// MQTTHasUsers reports whether MQTT clients authenticate as a user. They do unless there is no password file
// and every listener is loopback-only, anonymous or certificate-only.
func (c *Config) MQTTHasUsers() bool {
	return c.MQTT.PasswordFile != "" || slices.ContainsFunc(c.MQTT.Listeners, func(l mqtt.Listener) bool {
		return l.Passwords != mqtt.RejectPasswords && needsUser(l.Anonymous, l.Loopback(), &l.Server)
	})
}

// KafkaHasUsers reports whether Kafka clients authenticate as a user. On a loopback address they only have to
// if MQTT clients do.
func (c *Config) KafkaHasUsers() bool {
	k := &c.Kafka
	return c.MQTTHasUsers() || (k.Address != "" && needsUser(k.Anonymous, k.Loopback(), &k.Server))
}

// NeedsAuthentication reports whether the gateway's messages are not meant for everyone on its host: some
// clients need a password or a certificate, or there is no MQTT listener at all.
func (c *Config) NeedsAuthentication() bool {
	hasUsers := c.MQTTHasUsers()
	isClosed := func(l mqtt.Listener) bool {
		localWithoutUsers := l.Loopback() && !hasUsers && l.Passwords != mqtt.RejectPasswords
		return l.VerifiesAllClients() || (!l.Anonymous && !localWithoutUsers)
	}
	if len(c.MQTT.Listeners) == 0 || slices.ContainsFunc(c.MQTT.Listeners, isClosed) {
		return true
	}
	k := &c.Kafka
	needsPassword := !k.Anonymous && c.KafkaHasUsers()
	return k.Address != "" && (needsPassword || k.VerifiesAllClients())
}

// WebUIACLs returns the ACL files for the users of the web UI. These are the ACLs of the listeners at which a
// password is enough to log in, one of which must allow an access. Listeners without an ACL are left out,
// since they are usually meant for one trusted service.
//
// If there is no listener for passwords, nothing says which ACL fits. Then it returns all of them, and
// needsAll is true: each must allow the access.
//
// The path "" stands for the ACL of [mqtt], which has the users' own topics even if there is no file.
func (m *MQTT) WebUIACLs() (paths []string, needsAll bool) {
	needsAll = true
	for _, l := range m.Listeners {
		if cmp.Or(l.Passwords, mqtt.VerifyPasswords) != mqtt.VerifyPasswords || l.VerifiesAllClients() {
			continue
		}
		needsAll = false
		if !l.SkipACL {
			paths = append(paths, l.ACLFile)
		}
	}
	if needsAll {
		paths = []string{""}
		for _, l := range m.Listeners {
			paths = append(paths, l.ACLFile)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths), needsAll
}

// needsUser reports whether a listener's clients need a user name and password.
func needsUser(anonymous, loopback bool, s *certs.Server) bool {
	return !anonymous && !loopback && !s.NeedsCertificate()
}

// AdvertiseHost returns the host at which other gateways reach this one: Advertise, or else the host in
// Gossip or Listen. It returns "" if all are wildcards, in which case the gateway picks one of the host's
// addresses.
func (s *Site) AdvertiseHost() string {
	gossip, _, _ := net.SplitHostPort(s.Gossip) // validated by Load
	listen, _, _ := net.SplitHostPort(s.Listen)
	for _, host := range []string{s.Advertise, gossip, listen} {
		if !isWildcard(host) {
			return host
		}
	}
	return ""
}

// completeSite fills in the [site] defaults that depend on other options.
func (d *document) completeSite(s *Site) {
	withHostOf := func(address, other string) string {
		host, _, _ := net.SplitHostPort(other) // validateSite reports the error
		_, port, _ := net.SplitHostPort(address)
		return net.JoinHostPort(host, port)
	}
	if !d.isSet("site.listen") {
		s.Listen = withHostOf(s.Listen, s.Gossip)
	}
	if !d.isSet("site.gossip") {
		s.Gossip = withHostOf(s.Gossip, s.Listen)
	}
	if !d.isSet("site.mdns") {
		s.MDNS = len(s.Join) == 0
	}
}

func isWildcard(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "" || (err == nil && ip.IsUnspecified())
}
