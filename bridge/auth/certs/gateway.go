package certs

import (
	"crypto/x509"
	"slices"
)

// GatewayRequest returns the request for a certificate that belongs to one gateway, such as that of an SD card. Devices
// also reach the gateway by the names and addresses in more.
func GatewayRequest(gateway string, more ...string) Request {
	r := Request{CommonName: gateway}
	for _, host := range slices.Concat([]string{gateway, gateway + ".local"}, more, []string{"localhost"}) {
		if !slices.Contains(r.Hosts, host) {
			r.Hosts = append(r.Hosts, host)
		}
	}
	return r
}

// IsOfOneGateway reports whether cert came from a [GatewayRequest], so that its key must not go to other gateways.
// docs/guides/join-cards.md has an openssl command that imitates one.
func IsOfOneGateway(cert *x509.Certificate) bool {
	return slices.Equal(cert.Subject.Organization, []string{organization}) && slices.Contains(cert.DNSNames, cert.Subject.CommonName+".local")
}

// IsStandIn reports whether a gateway has signed cert itself, because it joined a site in which each gateway has its
// own. Devices that know the site's CA reject it.
func IsStandIn(cert *x509.Certificate) bool { return IsOfOneGateway(cert) && IsRoot(cert) }
