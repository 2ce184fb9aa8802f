package certs

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"cistern/gossip/textfile"
)

// Server is the TLS configuration for connections that the gateway accepts. The tags are the keys
// in the configuration file.
type Server struct {
	CertFile string `toml:"cert_file"` // PEM, followed by the certificates of its authorities; "" for no encryption
	KeyFile  string `toml:"key_file"`  // PEM
	CAFile   string `toml:"ca_file"`   // PEM, the authorities of client certificates; "" if clients need none
	CRLFile  string `toml:"crl_file"`  // PEM, their lists of revoked certificates; "" for none

	ClientCertificate string `toml:"client_certificate"` // Required or Optional, if there is a CAFile
	CertificateUser   string `toml:"certificate_user"`   // the certificate field with the user name, such as CommonName
}

// Values of client_certificate in [[mqtt.listener]] and [kafka].
const (
	Required = "required"
	Optional = "optional"
)

// Values of certificate_user in [[mqtt.listener]] and [kafka].
const (
	CommonName = "common_name"
	DNSName    = "dns"
	Email      = "email"
	URI        = "uri"
	NoUser     = "none" // the client logs in with a password, too
)

const fileBytesMax = 1 << 20

// NeedsCertificate reports whether every client needs a certificate with its user name.
func (s Server) NeedsCertificate() bool {
	return s.CAFile != "" && s.ClientCertificate != Optional && s.CertificateUser != NoUser
}

// User returns the user name in a client's certificate. It returns "" if there is no certificate,
// or if CertificateUser is NoUser.
func (s *Server) User(c *tls.ConnectionState) (string, error) {
	if len(c.PeerCertificates) == 0 || s.CertificateUser == NoUser {
		return "", nil
	}
	cert := c.PeerCertificates[0]
	names := []string{cert.Subject.CommonName}
	switch s.CertificateUser {
	case DNSName:
		names = cert.DNSNames
	case Email:
		names = cert.EmailAddresses
	case URI:
		names = nil
		for _, u := range cert.URIs {
			names = append(names, u.String())
		}
	}
	if len(names) == 0 || names[0] == "" {
		return "", fmt.Errorf("its certificate (%s) has no user name: certificate_user = %q", cert.Subject, s.CertificateUser)
	}
	return names[0], nil
}

// Keeper has the current certificate of a listener. It reads the files again when they have
// changed. If the new ones have errors, the former certificate stays in force.
type Keeper struct {
	files Server
	value *textfile.Value[loaded]
}

// loaded is the content of a listener's files.
type loaded struct {
	config *tls.Config // nil until the files have been read successfully
	leaf   *x509.Certificate
	trust  trust  // of config
	loads  uint64 // successful readings of the files
}

// Open reads the files and returns a Keeper for them.
func (s Server) Open() *Keeper {
	k := &Keeper{files: s, value: textfile.NewValue(s.load, s.CertFile, s.KeyFile, s.CAFile, s.CRLFile)}
	_, _ = k.value.Get() // Certificate returns the error
	return k
}

// Config returns the listener's configuration. Each new connection gets the current certificate.
func (k *Keeper) Config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		l, err := k.value.Get()
		if l.config == nil {
			return nil, err
		}
		return l.config, nil
	}}
}

// Certificate returns the certificate in use, or nil if no file could be loaded. The error is that of the
// current files; the certificate may come from former ones.
func (k *Keeper) Certificate() (*x509.Certificate, error) {
	l, err := k.value.Get()
	if err != nil && l.leaf != nil {
		err = fmt.Errorf("%w; the certificate that was read before stays in force until the gateway is started again", err)
	}
	return l.leaf, err
}

// Revision returns a number that increases when the result of Peer.Check may have changed.
func (k *Keeper) Revision() uint64 {
	l, _ := k.value.Get()
	return l.loads
}

func (k *Keeper) currentTrust() trust {
	l, _ := k.value.Get()
	return l.trust
}

// User calls Server.User.
func (k *Keeper) User(c *tls.ConnectionState) (string, error) { return k.files.User(c) }

// load reads the files. former is their last content without errors.
func (s Server) load(former loaded) (loaded, error) {
	pair, err := readPair(s.CertFile, s.KeyFile)
	if err != nil {
		return loaded{}, err
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}}
	l := loaded{config: c, leaf: pair.Leaf, loads: former.loads + 1}
	if s.CAFile == "" {
		return l, nil
	}
	if l.trust, err = s.readTrust(); err != nil {
		return loaded{}, err
	}
	if l.trust.roots.Equal(former.trust.roots) {
		l.trust.roots = former.trust.roots // Peer.Check compares the pointers
	}
	c.ClientCAs, c.ClientAuth = l.trust.roots, tls.RequireAnyClientCert // verify checks it
	if s.ClientCertificate == Optional {
		c.ClientAuth = tls.RequestClientCert
	}
	// Unlike VerifyPeerCertificate, VerifyConnection is also called when a TLS session is resumed.
	c.VerifyConnection = func(state tls.ConnectionState) error { return l.trust.verify(state.PeerCertificates) }
	return l, nil
}

func readCAs(file string) (all []*x509.Certificate, err error) {
	text, err := textfile.Read(file, fileBytesMax)
	if err != nil {
		return nil, fmt.Errorf("ca_file: %w", err)
	}
	for _, der := range pemBlocks(text, "CERTIFICATE") {
		if c, err := x509.ParseCertificate(der); err == nil {
			all = append(all, c)
		}
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("ca_file: %s has no PEM certificate", file)
	}
	return all, nil
}

func poolOf(all []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range all {
		pool.AddCert(c)
	}
	return pool
}

// ClientError is the error for a refused client certificate.
type ClientError struct {
	Certificate *x509.Certificate
	Err         error
}

func (e *ClientError) Error() string { return e.Err.Error() }
func (e *ClientError) Unwrap() error { return e.Err }

// verify checks a client's certificate, if there is one. It accepts certificates that are not valid
// yet, since the clock of a gateway without a time service may show 1970.
func (t trust) verify(chain []*x509.Certificate) error {
	if len(chain) == 0 {
		return nil
	}
	o := x509.VerifyOptions{Roots: t.roots, Intermediates: x509.NewCertPool(), CurrentTime: time.Now(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	if begin := chain[0].NotBefore; o.CurrentTime.Before(begin) {
		o.CurrentTime = begin
	}
	for _, c := range chain[1:] {
		o.Intermediates.AddCert(c)
	}
	if _, err := chain[0].Verify(o); err != nil {
		return &ClientError{chain[0], err}
	}
	return t.checkRevoked(chain)
}
