// Package certs builds TLS configurations from certificate files and reads password files. Renewed files are
// picked up without a restart. [Client] configures outgoing connections and [Server] incoming ones.
package certs

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"unicode/utf8"

	"cistern/gossip/base/sys"

	"cistern/gossip/base/textfile"
)

// Client is the TLS configuration for outgoing connections. The struct tags are the option names in the local
// config.
type Client struct {
	Enabled    bool   `toml:"enabled"`
	CAFile     string `toml:"ca_file"`     // PEM; "" for the system roots
	CertFile   string `toml:"cert_file"`   // PEM, client certificate; "" for none
	KeyFile    string `toml:"key_file"`    // PEM, private key for CertFile
	ServerName string `toml:"server_name"` // expected in the server's certificate; "" for the host name in the address

	MinVersion string `toml:"min_version"` // "1.3"; any other value means TLS 1.2
	// SkipHostnameCheck accepts a certificate for any name, as long as a trusted CA signed it.
	SkipHostnameCheck bool `toml:"skip_hostname_check"`
}

// Credentials holds the current TLS configuration and password for connections to one server. It reloads their
// files when they change. While a file is missing or invalid, its previous contents stay in use.
type Credentials struct {
	tls      *textfile.Value[*tls.Config]
	password *textfile.Value[string]
	secrets  []string // paths of the secret files; each may be ""
}

// Open reads the files named in c, and the password or token in passwordFile unless that is "". It returns an
// error if a file is invalid. Other errors come from the file system.
func (c Client) Open(passwordFile string) (*Credentials, error) {
	if !c.Enabled {
		c = Client{}
	}
	l := &Credentials{
		tls:      textfile.NewValue(func(*tls.Config) (*tls.Config, error) { return c.Load() }, c.CAFile, c.CertFile, c.KeyFile),
		password: textfile.NewValue(func(previous string) (string, error) { return readPassword(passwordFile, previous) }, passwordFile),
		secrets:  []string{c.KeyFile, passwordFile},
	}
	if err := l.readError(); err != nil {
		return nil, err
	}
	return l, nil
}

// TLS returns the configuration for the next connection, or nil if TLS is disabled. The caller must not
// modify it.
func (creds *Credentials) TLS() *tls.Config {
	c, _ := creds.tls.Get() // Problem returns the error
	return c
}

// Password returns the password for the next connection, or "" if there is no password file.
func (creds *Credentials) Password() string {
	password, _ := creds.password.Get() // Problem returns the error
	return password
}

func (creds *Credentials) readError() error {
	_, tlsErr := creds.tls.Get()
	_, passwordErr := creds.password.Get()
	return cmp.Or(tlsErr, passwordErr)
}

// Problem returns an error if the gateway would fail to start with the current files, because one is
// unreadable or invalid, or because other users can read a secret.
func (creds *Credentials) Problem() error {
	if err := creds.readError(); err != nil {
		return fmt.Errorf("%w; the previous contents stay in use until the gateway is restarted", err)
	}
	for _, path := range creds.secrets {
		if info, err := os.Stat(path); err == nil && sys.IsExposed(info) {
			return fmt.Errorf("%s may read %s, so the gateway will not start again: `%s`", sys.ExposedTo(info), path, sys.ProtectCommand(path))
		}
	}
	return nil
}

// maxPasswordBytes is the maximum size of a password file. Tokens can be several kilobytes long.
const maxPasswordBytes = 32 << 10

// readPassword returns the password in a file, without trailing newlines. It is an error if a file that used
// to hold a password is now empty: the file is still being written, or its writer failed.
func readPassword(path, previous string) (string, error) {
	if path == "" {
		return "", nil
	}
	b, err := textfile.Read(path, maxPasswordBytes)
	password := strings.TrimRight(string(b), "\r\n")
	if err == nil && password == "" && previous != "" {
		err = fmt.Errorf("%s is empty", path)
	}
	return password, err
}

// SecretFault describes a mistake in the file of a password or a token that nobody sees in an editor, and that the
// server only reports as a wrong password. It returns "" if there is none, or the file can't be read. The secret is
// still used as it is, since a password may be like that.
func SecretFault(path string) string {
	secret, _ := readPassword(path, "") // Client.Open returns the error
	visible := strings.TrimSpace(secret)
	switch {
	case !utf8.ValidString(secret):
		return fmt.Sprintf("the secret in %s is not in UTF-8, but in another encoding such as Windows-1252: save the file as UTF-8", path)
	case secret == visible:
		return ""
	case strings.HasPrefix(secret, visible):
		return fmt.Sprintf("the secret in %s ends with a space, as `echo SECRET > FILE` writes it on Windows: remove the space", path)
	}
	return fmt.Sprintf("the secret in %s starts with a space or an empty line: remove that", path)
}

// Load reads the files once and returns the configuration, or nil if TLS is disabled. It returns an error if
// a file is invalid. Other errors come from the file system.
func (c Client) Load() (*tls.Config, error) {
	if !c.Enabled {
		return nil, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: c.ServerName}
	if c.CAFile != "" {
		cas, err := readCAs(c.CAFile)
		if err != nil {
			return nil, err
		}
		config.RootCAs = newCertPool(cas)
	}
	if c.MinVersion == "1.3" {
		config.MinVersion = tls.VersionTLS13
	}
	if c.SkipHostnameCheck {
		checkNameWith(config, func(*x509.Certificate) bool { return true })
	}
	if c.CertFile == "" {
		return config, nil
	}
	pair, err := ReadPair(c.CertFile, c.KeyFile)
	if err != nil {
		return nil, err
	}
	config.Certificates = []tls.Certificate{pair}
	// Without this callback, Go sends no certificate if the server asks for one from a different CA.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return config, nil
}

// AcceptCommonName makes config accept a server certificate that has config.ServerName only as its common name, provided
// that ca_file is set. Go rejects such certificates, but Mosquitto, Java and librdkafka accept them, and most guides to
// setting up a private CA produce them. Public CAs do not. The certificate chain is still verified.
//
// Call it on a copy of the config for each connection, once ServerName is set.
func AcceptCommonName(config *tls.Config) {
	host := config.ServerName
	checksName := host != "" && !config.InsecureSkipVerify
	if config.RootCAs == nil || !checksName {
		return
	}
	checkNameWith(config, func(leaf *x509.Certificate) bool {
		if len(leaf.DNSNames)+len(leaf.IPAddresses) > 0 {
			return leaf.VerifyHostname(host) == nil
		}
		name := leaf.Subject.CommonName // it may be an IP address, or have a wildcard
		return name == host || (&x509.Certificate{DNSNames: []string{name}}).VerifyHostname(host) == nil
	})
}

// checkNameWith replaces the server name check in config with expected. The certificate chain is still
// verified. The handshake fails with a [*tls.CertificateVerificationError] if either check fails.
func checkNameWith(config *tls.Config, expected func(leaf *x509.Certificate) bool) {
	roots := config.RootCAs
	next := config.VerifyConnection
	config.InsecureSkipVerify = true // crypto/tls has no way to skip only the name check
	config.VerifyConnection = func(s tls.ConnectionState) error {
		leaf := s.PeerCertificates[0] // never empty on a client
		options := x509.VerifyOptions{Roots: roots, Intermediates: newCertPool(s.PeerCertificates[1:])}
		if config.Time != nil {
			options.CurrentTime = config.Time()
		}
		_, err := leaf.Verify(options)
		if err == nil && !expected(leaf) {
			err = x509.HostnameError{Certificate: leaf, Host: config.ServerName}
		}
		if err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		if next != nil {
			return next(s)
		}
		return nil
	}
}

// CheckUnencrypted returns an error with the fix if key, the content of keyFile, is encrypted in the format of
// PKCS #8 or of RFC 1421.
func CheckUnencrypted(keyFile string, key []byte) error {
	if !bytes.Contains(key, []byte("BEGIN ENCRYPTED PRIVATE KEY")) && !bytes.Contains(key, []byte("Proc-Type: 4,ENCRYPTED")) {
		return nil
	}
	return fmt.Errorf("the private key %s is encrypted with a passphrase: run `openssl pkey -in %s -out %s`, and use that file instead",
		keyFile, sys.ShellQuote(keyFile), sys.ShellQuote(keyFile+".decrypted"))
}

// ReadPair reads a certificate and its key. It returns an error if they are invalid or don't match. Other errors
// come from the file system.
func ReadPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, certErr := readPEM(certFile)
	key, keyErr := readPEM(keyFile)
	if certFile == keyFile {
		keyErr = nil // it is the same error
	}
	if err := errors.Join(certErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return pair, cmp.Or(CheckUnencrypted(keyFile, key), fmt.Errorf("%s with %s: %w", certFile, keyFile, err))
	}
	return pair, nil
}
