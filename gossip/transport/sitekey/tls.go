package sitekey

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"strings"
	"time"
)

// MaxNameBytes is the maximum length of a gateway name, which appears in the gateway's certificate.
const MaxNameBytes = 63

// serverName appears in every certificate alongside the gateway's name. Gateways are dialed by address, so
// TLS verifies the certificate against this name.
const serverName = "gateway.cistern.internal"

var (
	validFrom = time.Unix(0, 0).UTC()
	validTo   = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
	// checkedAt is the time at which certificates are verified, in place of the system clock.
	checkedAt = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
)

// CheckName returns an error if name is not a valid gateway name.
func CheckName(name string) error {
	badLength := name == "" || len(name) > MaxNameBytes
	badPunctuation := strings.Contains(name, "..") || strings.Trim(name, ".-") != name
	bad := badLength || badPunctuation || name == serverName
	for _, r := range name {
		bad = bad || !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-", r)
	}
	if bad {
		return fmt.Errorf("gateway name %q: must be 1 to %d characters from A-Z a-z 0-9 . _ - and must not start or end with a dot or dash", name, MaxNameBytes)
	}
	return nil
}

// TLS returns the client and server configuration for the gateway with the given name. It requires TLS 1.3
// with certificates from this site on both sides. TLS fails if [CheckName] rejects the name.
func (k Key) TLS(name string) (*tls.Config, error) {
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	return k.TLSWithKey(name, private)
}

// TLSWithKey is like [Key.TLS] but issues the certificate for the given private key. Every handshake is signed
// with that key, which proves on each connection that this side holds it. The peer obtains the public key
// from [PeerKey].
func (k Key) TLSWithKey(name string, private ed25519.PrivateKey) (*tls.Config, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	ca, caKey, err := k.deriveCA()
	if err != nil {
		return nil, fmt.Errorf("site key: certificate authority: %w", err)
	}
	cert, err := issue(name, private, ca, caKey)
	if err != nil {
		return nil, fmt.Errorf("site key: certificate for %s: %w", name, err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(ca)
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{*cert},
		ServerName:   serverName,
		RootCAs:      pool,
		ClientCAs:    pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		Time:         func() time.Time { return checkedAt },
		// A resumed session would remain valid after a key rotation.
		SessionTicketsDisabled: true,
	}, nil
}

// deriveCA returns the site's CA. Ed25519 signatures are deterministic, so all gateways derive the same
// bytes.
func (k Key) deriveCA() (*x509.Certificate, ed25519.PrivateKey, error) {
	private := ed25519.NewKeyFromSeed(k.derive("certificate authority", ed25519.SeedSize))
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "cistern site"},
		NotBefore:             validFrom,
		NotAfter:              validTo,
		IsCA:                  true,
		MaxPathLenZero:        true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(nil, template, template, private.Public(), private)
	if err != nil {
		return nil, nil, err
	}
	ca, err := x509.ParseCertificate(der)
	return ca, private, err
}

// issue returns a new certificate for the given private key.
func issue(name string, private ed25519.PrivateKey, ca *x509.Certificate, caKey ed25519.PrivateKey) (*tls.Certificate, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: serial.Add(serial, big.NewInt(2)), // serial number 1 belongs to the CA
		Subject:      pkix.Name{CommonName: name},
		DNSNames:     []string{name, serverName},
		NotBefore:    validFrom,
		NotAfter:     validTo,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca, private.Public(), caKey)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf}, err
}

// PeerName returns the gateway name in the peer's certificate, or "" if there is no certificate.
func PeerName(s tls.ConnectionState) string {
	if len(s.VerifiedChains) == 0 || len(s.PeerCertificates[0].DNSNames) == 0 {
		return ""
	}
	return s.PeerCertificates[0].DNSNames[0]
}

// PeerKey returns the public key in the peer's certificate, or nil if the peer has no valid certificate. The
// handshake has proved that the peer holds the matching private key.
func PeerKey(s tls.ConnectionState) ed25519.PublicKey {
	if len(s.VerifiedChains) == 0 {
		return nil
	}
	key, _ := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
	return key
}

// Explain returns [ErrKeyMismatch] if err is a handshake failure caused by different site keys. Otherwise it
// returns err.
func Explain(err error) error {
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown || rejectedByPeer(err) {
		return ErrKeyMismatch
	}
	return err
}

// rejectedByPeer reports whether err is the TLS alert from a peer that rejected our certificate. It matches
// the text because crypto/tls does not export the type.
func rejectedByPeer(err error) bool {
	var op *net.OpError
	if !errors.As(err, &op) || op.Op != "remote error" {
		return false
	}
	text := op.Err.Error()
	return strings.HasSuffix(text, "bad certificate") || strings.HasSuffix(text, "unknown certificate authority")
}
