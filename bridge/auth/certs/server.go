package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"cistern/gossip/base/textfile"
)

// Server is the TLS configuration for incoming connections. The struct tags are the option names in the local
// config.
type Server struct {
	CertFile string `toml:"cert_file"` // PEM, followed by its CA certificates; "" to disable TLS
	KeyFile  string `toml:"key_file"`  // PEM
	CAFile   string `toml:"ca_file"`   // PEM, the CAs for client certificates; "" if clients need none
	CRLFile  string `toml:"crl_file"`  // PEM, the revocation lists of those CAs; "" for none

	// ChainFile contains CA certificates in PEM format. If CertFile holds a single certificate, its issuers
	// from this file are sent along with it.
	ChainFile string `toml:"chain_file"`

	Versions     []string `toml:"tls_versions"`  // "1.2" and "1.3"; empty for both
	CipherSuites []string `toml:"cipher_suites"` // for TLS 1.2, see Suites; empty for DefaultSuites

	ClientCertificate string `toml:"client_certificate"` // Required or Optional; applies only with a CAFile
	CertificateUser   string `toml:"certificate_user"`   // the certificate field that holds the user name, such as CommonName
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
	Subject    = "subject" // the whole distinguished name, see subjectName
	NoUser     = "none"    // the client also authenticates with a password
)

const maxFileBytes = 1 << 20

// NeedsCertificate reports whether every client must present a certificate that contains its user name.
func (s Server) NeedsCertificate() bool {
	return s.VerifiesAllClients() && s.CertificateUser != NoUser
}

// VerifiesAllClients reports whether clients without a certificate are rejected, whether or not the
// certificate names their user.
func (s Server) VerifiesAllClients() bool { return s.CAFile != "" && s.ClientCertificate != Optional }

// User returns the user name in a client's certificate. It returns "" if there is no certificate or
// CertificateUser is [NoUser], and an error if the certificate lacks the configured field.
func (s *Server) User(c *tls.ConnectionState) (string, error) {
	if len(c.PeerCertificates) == 0 || s.CertificateUser == NoUser {
		return "", nil
	}
	cert := c.PeerCertificates[0]
	names := commonNames(cert)
	switch s.CertificateUser {
	case Subject:
		names = []string{subjectName(cert)}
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

// Reloader holds the current certificate of a listener and reloads its files when they change. If the new files
// are invalid, the previous certificate stays in use.
type Reloader struct {
	files   Server
	current atomic.Pointer[watchedFiles]
}

type watchedFiles struct {
	value    *textfile.Value[serverState]
	fallback serverState
}

// serverState is the parsed contents of a listener's files.
type serverState struct {
	config *tls.Config // nil until the files have been read successfully
	leaf   *x509.Certificate
	trust  trustStore // used by config
	loads  uint64     // number of successful loads
}

// Open reads the files and returns a [Reloader] for them. Errors are reported by [Reloader.Certificate].
func (s Server) Open() *Reloader {
	r := &Reloader{files: s}
	r.watch(s, serverState{})
	return r
}

// SetCRLFile replaces the CRLFile, which may be "", and reads all files again. It is not for concurrent calls.
func (r *Reloader) SetCRLFile(path string) {
	s := r.files
	s.CRLFile = path
	previous, _ := r.get()
	r.watch(s, previous)
}

// watch reads and follows the files of s. Until they are valid, fallback stays in use.
func (r *Reloader) watch(s Server, fallback serverState) {
	load := func(previous serverState) (serverState, error) {
		if previous.config == nil {
			previous = fallback
		}
		return s.load(previous)
	}
	files := &watchedFiles{textfile.NewValue(load, s.CertFile, s.KeyFile, s.CAFile, s.CRLFile, s.ChainFile), fallback}
	_, _ = files.value.Get() // Certificate returns the error
	r.current.Store(files)
}

// get returns the state in use, and the error of the current files.
func (r *Reloader) get() (serverState, error) {
	files := r.current.Load()
	state, err := files.value.Get()
	if state.config == nil {
		state = files.fallback
	}
	return state, err
}

// Config returns the listener's TLS configuration. Each new connection uses the current certificate.
func (r *Reloader) Config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		l, err := r.get()
		if l.config == nil {
			return nil, err
		}
		return l.config, nil
	}}
}

// Certificate returns the certificate in use, or nil if none has been loaded yet. The error means that the
// current files are unreadable or invalid, in which case the certificate may come from an earlier version of
// them.
func (r *Reloader) Certificate() (*x509.Certificate, error) {
	l, err := r.get()
	if err != nil && l.leaf != nil {
		err = fmt.Errorf("%w; the previous certificate stays in use until the gateway is restarted", err)
	}
	return l.leaf, err
}

// Revision returns a number that increases whenever the result of [Peer.Check] may have changed.
func (r *Reloader) Revision() uint64 {
	l, _ := r.get()
	return l.loads
}

func (r *Reloader) currentTrust() trustStore {
	l, _ := r.get()
	return l.trust
}

// User is like [Server.User] and returns the same errors.
func (r *Reloader) User(c *tls.ConnectionState) (string, error) { return r.files.User(c) }

// load reads the files. previous is the result of the last successful load.
func (s Server) load(previous serverState) (serverState, error) {
	pair, err := ReadPair(s.CertFile, s.KeyFile)
	if err != nil {
		return serverState{}, err
	}
	if err := s.addChain(&pair); err != nil {
		return serverState{}, err
	}
	c := &tls.Config{Certificates: []tls.Certificate{pair}}
	if err := s.setProtocol(c); err != nil {
		return serverState{}, err
	}
	l := serverState{config: c, leaf: pair.Leaf, loads: previous.loads + 1}
	if s.CAFile == "" {
		return l, nil
	}
	if l.trust, err = s.readTrust(); err != nil {
		return serverState{}, err
	}
	if l.trust.roots.Equal(previous.trust.roots) {
		l.trust.roots = previous.trust.roots // Peer.Check compares the pointers
	}
	c.ClientCAs = l.trust.roots
	c.ClientAuth = tls.RequireAnyClientCert // verified by VerifyConnection below
	if s.ClientCertificate == Optional {
		c.ClientAuth = tls.RequestClientCert
	}
	// Unlike VerifyPeerCertificate, VerifyConnection is also called when a TLS session is resumed.
	c.VerifyConnection = func(state tls.ConnectionState) error { return l.trust.verify(state.PeerCertificates) }
	return l, nil
}

// addChain appends the issuers from ChainFile to a certificate that has no chain of its own.
func (s *Server) addChain(pair *tls.Certificate) error {
	if s.ChainFile == "" {
		return nil
	}
	candidates, err := readCertificates("chain_file", s.ChainFile)
	if err != nil || len(pair.Certificate) > 1 {
		return err
	}
	for _, c := range Intermediates(pair.Leaf, candidates) {
		pair.Certificate = append(pair.Certificate, c.Raw)
	}
	return nil
}

// Intermediates returns the certificates among candidates that lead from leaf toward a root, in TLS handshake
// order. It omits a self-signed root, which the client must already have.
func Intermediates(leaf *x509.Certificate, candidates []*x509.Certificate) (chain []*x509.Certificate) {
	for issuer := Issuer(leaf, candidates); issuer != nil && !IsRoot(issuer); issuer = Issuer(issuer, candidates) {
		if slices.Contains(chain, issuer) { // two CAs have signed each other
			break
		}
		chain = append(chain, issuer)
	}
	return chain
}

// Issuer returns the certificate among candidates that issued c, or nil. If there are several, it returns the
// one that expires last. Like OpenSSL, it compares only names and key IDs; signatures are checked when the
// chain is verified.
func Issuer(c *x509.Certificate, candidates []*x509.Certificate) (found *x509.Certificate) {
	for _, candidate := range candidates {
		if hasIssued(candidate, c) && (found == nil || candidate.NotAfter.After(found.NotAfter)) {
			found = candidate
		}
	}
	return found
}

// IsRoot reports whether a certificate is its own issuer.
func IsRoot(c *x509.Certificate) bool { return hasIssued(c, c) }

func hasIssued(issuer, c *x509.Certificate) bool {
	if issuer.Subject.String() != c.Issuer.String() {
		return false
	}
	hasKeyIDs := len(issuer.SubjectKeyId) > 0 && len(c.AuthorityKeyId) > 0
	return !hasKeyIDs || bytes.Equal(issuer.SubjectKeyId, c.AuthorityKeyId)
}

// ParseCertificates returns the certificates in PEM-encoded text, skipping any that it cannot parse.
func ParseCertificates(text []byte) (all []*x509.Certificate) {
	for _, der := range pemBlocks(text, "CERTIFICATE") {
		if c, err := x509.ParseCertificate(der); err == nil {
			all = append(all, c)
		}
	}
	return all
}

func readCAs(file string) ([]*x509.Certificate, error) { return readCertificates("ca_file", file) }

// readCertificates reads the certificates in file. option is the name of the config option, for error
// messages.
func readCertificates(option, file string) ([]*x509.Certificate, error) {
	text, err := readPEM(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", option, err)
	}
	all := ParseCertificates(text)
	if len(all) == 0 {
		return nil, fmt.Errorf("%s: %s has no PEM certificate", option, file)
	}
	return all, nil
}

func newCertPool(all []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range all {
		pool.AddCert(c)
	}
	return pool
}

// ClientError reports that a client certificate was rejected.
type ClientError struct {
	Certificate *x509.Certificate
	Err         error
}

func (e *ClientError) Error() string { return e.Err.Error() }
func (e *ClientError) Unwrap() error { return e.Err }

// verify checks a client's certificate, if there is one. It accepts certificates that are not yet valid,
// because the clock of a gateway without time synchronization may be set to 1970.
func (t trustStore) verify(chain []*x509.Certificate) error {
	if len(chain) == 0 {
		return nil
	}
	o := x509.VerifyOptions{Roots: t.roots, Intermediates: x509.NewCertPool(), CurrentTime: time.Now(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	if notBefore := chain[0].NotBefore; o.CurrentTime.Before(notBefore) {
		o.CurrentTime = notBefore
	}
	for _, c := range chain[1:] {
		o.Intermediates.AddCert(c)
	}
	if _, err := chain[0].Verify(o); err != nil {
		return &ClientError{chain[0], err}
	}
	if err := checkClientCert(chain[0]); err != nil {
		return &ClientError{chain[0], err}
	}
	return t.checkRevoked(chain)
}
