package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"slices"
	"time"

	"cistern/gossip/base/atomicfile"
)

// organization is in the subject of every certificate that a Request describes.
const organization = "Cistern"

// Request describes a certificate to issue, for a server or for a CA.
type Request struct {
	CommonName string
	Hosts      []string         // the server's names and IP addresses
	IsCA       bool             // it may sign other certificates
	Issuer     *tls.Certificate // nil for a self-signed certificate
	Key        crypto.Signer    // nil for a new ECDSA key
}

// Issue writes the results of [Request.Create] to files. Its errors come from there, or from the file system.
func (r Request) Issue(certFile, keyFile string) error {
	cert, key, err := r.Create()
	if err != nil {
		return err
	}
	if err := atomicfile.WriteBytes(keyFile, key); err != nil {
		return err
	}
	return atomicfile.WriteBytes(certFile, cert)
}

// Create returns a certificate that never expires, and its key, as PEM. An error means that the request is invalid.
func (r Request) Create() (cert, key []byte, err error) {
	if r.Key == nil {
		if r.Key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil { // browsers do not accept Ed25519
			return nil, nil, err
		}
	}
	template := r.template()
	parent := template
	var signer crypto.PrivateKey = r.Key
	if r.Issuer != nil {
		parent = r.Issuer.Leaf
		signer = r.Issuer.PrivateKey
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, parent, r.Key.Public(), signer)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(r.Key)
	if err != nil {
		return nil, nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), nil
}

// HasHostsIn reports whether cert has each of r.Hosts, in every form that Create would write.
func (r Request) HasHostsIn(cert *x509.Certificate) bool {
	want := r.template()
	lacksName := func(name string) bool { return !slices.Contains(cert.DNSNames, name) }
	lacksIP := func(ip net.IP) bool { return !slices.ContainsFunc(cert.IPAddresses, ip.Equal) }
	return !slices.ContainsFunc(want.DNSNames, lacksName) && !slices.ContainsFunc(want.IPAddresses, lacksIP)
}

func (r Request) template() *x509.Certificate {
	c := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{organization}, CommonName: r.CommonName},
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
		IsCA:                  r.IsCA,
		// The clocks of gateways and devices may be wrong. RFC 5280, section 4.1.2.5, defines this date for "does not expire".
		NotBefore: time.Unix(0, 0),
		NotAfter:  time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	if _, isRSA := r.Key.(*rsa.PrivateKey); isRSA {
		c.KeyUsage |= x509.KeyUsageKeyEncipherment // for LegacySuites
	}
	if r.IsCA {
		c.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
		c.ExtKeyUsage = nil // an operator may also sign the certificates of devices with it
	}
	for _, host := range r.Hosts {
		ip := net.ParseIP(host)
		if ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		}
		// BearSSL and mbedTLS 2 compare an address only with the DNS names. The colons of IPv6 are invalid there.
		if ip == nil || ip.To4() != nil {
			c.DNSNames = append(c.DNSNames, host)
		}
	}
	return c
}
