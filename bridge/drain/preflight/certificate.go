package preflight

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

// CertificateHint describes what is wrong with a certificate and how to fix it. It returns "" for other
// errors.
func CertificateHint(err error) string {
	if e, ok := errors.AsType[x509.HostnameError](err); ok {
		return nameHint(e)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "the upstream's certificate is signed by a CA that this gateway does not know: save the CA certificate (or the certificate itself, if it is self-signed) to a file, and set that as ca_file in the uplink's tls section"
	}
	if e, ok := errors.AsType[x509.CertificateInvalidError](err); ok && e.Reason == x509.Expired {
		return fmt.Sprintf("the upstream's certificate is valid from %s to %s, but this gateway's clock shows %s: correct the clock, or renew the certificate",
			e.Cert.NotBefore.Format(time.DateOnly), e.Cert.NotAfter.Format(time.DateOnly), time.Now().UTC().Format(time.DateTime))
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return "the upstream does not use TLS on this port: use its TLS port, or turn TLS off"
	}
	if strings.Contains(err.Error(), "remote error: tls: ") {
		return "the upstream rejected the TLS connection: check cert_file and key_file in the uplink's tls section"
	}
	return ""
}

// nameHint implements CertificateHint for a certificate that does not cover the dialed name or address.
func nameHint(e x509.HostnameError) string {
	names := slices.Clone(e.Certificate.DNSNames)
	for _, ip := range e.Certificate.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) > 0 {
		return fmt.Sprintf("the upstream's certificate is for %s, not for %s: use one of its names in the address, or as server_name in the uplink's tls section",
			strings.Join(names, ", "), e.Host)
	}
	kind := "DNS:"
	if net.ParseIP(e.Host) != nil {
		kind = "IP:"
	}
	return fmt.Sprintf("the upstream's certificate has no subjectAltName for a host, only the common name %q: use that name in the address or as server_name, "+
		"which works if the uplink's tls section has ca_file; or create a new one: "+
		"`openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=%s -addext subjectAltName=%s%s -keyout key.pem -out certificate.pem`",
		e.Certificate.Subject.CommonName, e.Host, kind, e.Host)
}
