package admin

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"time"

	"cistern/agent/admin/basicauth"
	"cistern/agent/config"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/transport/sitekey"
)

// The web UI's self-signed certificate and its key, in the data directory.
const (
	selfSignedCertFile = "web-ui.pem"
	selfSignedKeyFile  = "web-ui.key"
)

// selfSignedGuard returns a guard with the gateway's self-signed certificate, which it creates if necessary.
func selfSignedGuard(g *config.Gateway, v *users.Verifier) (*basicauth.Guard, error) {
	certFile := filepath.Join(g.Data, selfSignedCertFile)
	keyFile := filepath.Join(g.Data, selfSignedKeyFile)
	if err := ensureCertificate(certFile, keyFile, g.Name); err != nil {
		return nil, fmt.Errorf("its certificate can't be stored: %w", err)
	}
	return basicauth.NewGuard(v, certFile, keyFile)
}

// ensureCertificate writes a self-signed certificate for the gateway's name, unless the files already hold a
// valid pair. Browsers remember the certificate that their user has accepted, so it must survive restarts.
func ensureCertificate(certFile, keyFile, name string) error {
	if _, err := tls.LoadX509KeyPair(certFile, keyFile); err == nil {
		return nil
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader) // browsers do not accept Ed25519
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{Organization: []string{"Cistern"}, CommonName: name},
		DNSNames:    []string{"localhost"},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		// The clock may be wrong. RFC 5280, section 4.1.2.5, defines this date for "does not expire".
		NotBefore: time.Unix(0, 0),
		NotAfter:  time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	if sitekey.CheckName(name) == nil { // a standalone gateway's name need not be a host name
		template.DNSNames = append(template.DNSNames, name, name+".local")
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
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
