// Package certstest creates certificates for tests.
package certstest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"cistern/gossip/base/atomicfile"
)

// CA is a certificate authority. It writes certificates and keys to Dir.
type CA struct {
	Dir  string
	File string // path of the CA's own certificate
	Pool *x509.CertPool

	t    testing.TB
	pair tls.Certificate
}

// New returns a new root CA with the given common name.
func New(t testing.TB, name string) *CA {
	t.Helper()
	a := &CA{Dir: t.TempDir(), Pool: x509.NewCertPool(), t: t}
	var key string
	a.File, key = a.Issue(name, makeCA)
	a.pair = Load(t, a.File, key)
	a.Pool.AddCert(a.pair.Leaf)
	return a
}

// Intermediate returns a new CA signed by a. It shares a's Pool.
func (ca *CA) Intermediate(name string) *CA {
	ca.t.Helper()
	file, key := ca.Issue(name, makeCA)
	return &CA{Dir: ca.t.TempDir(), File: file, Pool: ca.Pool, t: ca.t, pair: Load(ca.t, file, key)}
}

func makeCA(c *x509.Certificate) {
	c.IsCA = true
	c.BasicConstraintsValid = true
	c.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
}

// Issue writes a certificate for localhost and its key, replacing any existing files with that name. The
// certificate is valid for a year. The change functions can modify it before it is signed.
func (ca *CA) Issue(name string, change ...func(*x509.Certificate)) (certFile, keyFile string) {
	ca.t.Helper()
	serial, serialErr := rand.Int(rand.Reader, big.NewInt(1<<62))
	c := &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, f := range change {
		f(c)
	}
	key, keyErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err := errors.Join(serialErr, keyErr); err != nil {
		ca.t.Fatal(err)
	}
	signer := c
	signerKey := any(key)
	if ca.pair.Leaf != nil {
		signer = ca.pair.Leaf
		signerKey = ca.pair.PrivateKey
	}
	cert, certErr := x509.CreateCertificate(rand.Reader, c, signer, &key.PublicKey, signerKey)
	private, privateErr := x509.MarshalPKCS8PrivateKey(key)
	certFile = filepath.Join(ca.Dir, name+".pem")
	keyFile = filepath.Join(ca.Dir, name+".key")
	if err := errors.Join(certErr, privateErr,
		os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600),
		os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600)); err != nil {
		ca.t.Fatal(err)
	}
	return certFile, keyFile
}

// Revoke writes a revocation list that contains the given certificates and returns its path. The list is
// already past its next update time.
func (ca *CA) Revoke(all ...tls.Certificate) (crlFile string) {
	ca.t.Helper()
	return ca.RevokeUntil(time.Unix(1, 0), all...)
}

// RevokeUntil is like [CA.Revoke], but sets the time of the list's next update.
func (ca *CA) RevokeUntil(nextUpdate time.Time, all ...tls.Certificate) (crlFile string) {
	ca.t.Helper()
	list := &x509.RevocationList{Number: big.NewInt(1), NextUpdate: nextUpdate}
	for _, c := range all {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: c.Leaf.SerialNumber, RevocationTime: time.Now()})
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, ca.pair.Leaf, ca.pair.PrivateKey.(crypto.Signer))
	crlFile = filepath.Join(ca.Dir, "crl.pem")
	if err == nil {
		err = atomicfile.WriteBytes(crlFile, pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}))
	}
	if err != nil {
		ca.t.Fatal(err)
	}
	return crlFile
}

// Load reads a certificate and its key.
func Load(t testing.TB, certFile, keyFile string) tls.Certificate {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	return pair
}
