package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"time"

	"cistern/gossip/base/atomicfile"
)

// Request describes a certificate to issue, for a server or for a CA.
type Request struct {
	CommonName string
	Hosts      []string         // the server's names and IP addresses
	IsCA       bool             // it may sign other certificates
	Issuer     *tls.Certificate // nil for a self-signed certificate
}

// Issue writes a new key, and a certificate for it that never expires, as PEM. Its errors come from the file system,
// or mean that the request is invalid.
func (r Request) Issue(certFile, keyFile string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader) // browsers do not accept Ed25519
	if err != nil {
		return err
	}
	template := r.template()
	parent := template
	var signer crypto.PrivateKey = key
	if r.Issuer != nil {
		parent = r.Issuer.Leaf
		signer = r.Issuer.PrivateKey
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		return err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	if err := atomicfile.WriteBytes(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})); err != nil {
		return err
	}
	return atomicfile.WriteBytes(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}))
}

func (r Request) template() *x509.Certificate {
	c := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{"Cistern"}, CommonName: r.CommonName},
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
		IsCA:                  r.IsCA,
		// The clocks of gateways and devices may be wrong. RFC 5280, section 4.1.2.5, defines this date for "does not expire".
		NotBefore: time.Unix(0, 0),
		NotAfter:  time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	if r.IsCA {
		c.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
		c.ExtKeyUsage = nil // an operator may also sign the certificates of devices with it
	}
	for _, host := range r.Hosts {
		if ip := net.ParseIP(host); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, host)
		}
	}
	return c
}
