package mosquitto

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"cistern/bridge/auth/certs"
)

var (
	clientCertificateDirectives = []string{"crlfile", "disable_client_cert_date_checks", "require_certificate", "use_identity_as_username", "use_subject_as_username"}
	tlsDirectives               = slices.Concat(clientCertificateDirectives,
		[]string{"cafile", "capath", "certfile", "ciphers", "ciphers_tls1.3", "keyfile", "tls_keyform", "tls_version"})
)

// convertTLS converts a listener's TLS directives. It reports whether clients' user names come from their
// certificates.
func (c *converter) convertTLS(l *listener) (certificatesNameUsers bool) {
	namesUsers := l.find("use_identity_as_username").isTrue() || l.find("use_subject_as_username").isTrue()
	if !slices.ContainsFunc([]string{"cafile", "capath", "certfile", "keyfile", "psk_hint"}, func(name string) bool { return l.find(name) != nil }) {
		c.ignoreAll(l.section, "Mosquitto ignores it too, because this listener has no TLS (certfile and keyfile)", tlsDirectives...)
		return false
	}
	for _, name := range tlsDirectives {
		if name != "disable_client_cert_date_checks" {
			c.use(l.section, name)
		}
	}
	chain := c.convertCertificate(l)
	if chain == nil {
		return namesUsers
	}
	c.convertCiphers(l, chain[0])
	cas, ok := c.readCAs(l)
	if len(chain) == 1 {
		c.convertChain(l, chain[0], cas)
	}
	switch {
	case l.find("require_certificate").isTrue():
		if ok {
			c.convertClientCertificates(l, cas)
		}
	case namesUsers:
		c.close(l, cmp.Or(l.find("use_identity_as_username"), l.find("use_subject_as_username")),
			"nobody can log in here, because Mosquitto only asks for a certificate with require_certificate true: add that, or remove this line")
	default:
		c.ignoreAll(l.section, "clients of this listener have no certificates", "crlfile", "disable_client_cert_date_checks")
	}
	return namesUsers
}

// convertCertificate converts the listener's own certificate, and returns the content of certfile. If the
// gateway can't serve the listener's TLS, it closes the listener and returns nil.
func (c *converter) convertCertificate(l *listener) []*x509.Certificate {
	certFile := l.find("certfile")
	keyFile := l.find("keyfile")
	if d := l.find("psk_hint"); d != nil {
		c.use(c.security(l), "psk_file")
		c.close(l, d, "the gateway does not support pre-shared keys: give the clients certificates, or passwords over TLS, and remove this line")
		return nil
	}
	if certFile == nil || keyFile == nil {
		c.close(l, cmp.Or(certFile, keyFile, l.find("cafile"), l.find("capath")),
			"TLS needs both certfile and keyfile. Without them Mosquitto does not start, or in older versions does not encrypt: add them, or remove this line")
		return nil
	}
	if d := l.find("tls_keyform"); d.text() == "engine" {
		c.close(l, d, "the gateway can't use keys from an OpenSSL engine: export the key to keyfile, and remove this line")
		return nil
	}
	cert, certErr := c.readFile(certFile)
	if certErr != nil {
		c.closeForFile(l, certFile, certErr)
	}
	key, keyErr := c.readFile(keyFile)
	if keyErr != nil {
		c.closeForFile(l, keyFile, keyErr)
	}
	if certErr != nil || keyErr != nil {
		return nil
	}
	if _, err := tls.X509KeyPair(cert.content, key.content); err != nil {
		c.close(l, keyFile, "the gateway needs a key in PEM that matches certfile: %s", cmp.Or(certs.CheckUnencrypted(key.path, key.content), err))
		return nil
	}
	l.set("cert_file", c.refer(cert, ""))
	l.set("key_file", c.refer(key, ""))
	return certs.ParseCertificates(cert.content)
}

// caFile is a file of CA certificates: either cafile or a file in capath.
type caFile struct {
	namedFile
	from         *directive
	certificates []*x509.Certificate
}

func certificatesOf(files []caFile) (all []*x509.Certificate) {
	for _, f := range files {
		all = append(all, f.certificates...)
	}
	return all
}

// hashedName matches the names that `openssl rehash` gives certificates. OpenSSL ignores all other files in
// the directory.
var hashedName = regexp.MustCompile(`^[0-9a-f]{8}\.[0-9]+$`)

// readCAs reads cafile and capath. If that fails, it records a difference and returns false.
func (c *converter) readCAs(l *listener) (files []caFile, ok bool) {
	ok = true
	fail := func(d *directive, err error) {
		ok = false
		if l.find("require_certificate").isTrue() {
			c.closeForFile(l, d, err)
		} else {
			c.addDifference(d, "%s: if it has the intermediate certificates of certfile, clients need it; correct the path, or remove this line", err)
		}
	}
	if d := l.find("cafile"); d != nil {
		f, err := c.readFile(d)
		all := certs.ParseCertificates(f.content)
		if err == nil && len(all) == 0 {
			err = fmt.Errorf("%s has no certificate in PEM", f.path)
		}
		if err != nil {
			fail(d, err)
		} else {
			files = append(files, caFile{f, d, all})
		}
	}
	if d := l.find("capath"); d != nil {
		more, err := c.readCADirectory(d, certificatesOf(files))
		if err != nil {
			fail(d, err)
		}
		files = append(files, more...)
	}
	return files, ok
}

// readCADirectory returns the files in a capath that contain certificates not in known.
func (c *converter) readCADirectory(d *directive, known []*x509.Certificate) (files []caFile, err error) {
	dir, err := c.locate(d.value)
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if !hashedName.MatchString(e.Name()) {
			continue
		}
		f, err := readNamedFile(filepath.Join(dir, e.Name()))
		if err != nil && !errors.Is(err, os.ErrNotExist) { // links to removed certificates are common
			return nil, err
		}
		all := certs.ParseCertificates(f.content)
		if slices.ContainsFunc(all, func(c *x509.Certificate) bool { return !slices.ContainsFunc(known, c.Equal) }) {
			files = append(files, caFile{f, d, all})
		}
	}
	return files, err
}

// referAll returns the TOML string for a single file with the certificates of all files. Files can only be
// joined in a copy, so without Options.Copy it uses the first and reports the rest as a difference.
func (c *converter) referAll(files []caFile) string {
	joined := files[0].namedFile
	if len(files) == 1 {
		return c.refer(joined, "")
	}
	if c.Copy == nil {
		c.addDifference(files[1].from, "the gateway reads CA certificates from one file, and gets only %s: join them in cafile and remove this line, or use --install, which joins them", joined.path)
		return c.refer(joined, "")
	}
	for _, f := range files[1:] {
		joined.content = slices.Concat(joined.content, []byte("\n"), f.content)
	}
	return c.refer(joined, "ca.pem")
}

// convertChain reproduces what OpenSSL does when certfile holds a single certificate: it completes the chain
// from cafile and capath. Let's Encrypt guides rely on this.
func (c *converter) convertChain(l *listener, leaf *x509.Certificate, cas []caFile) {
	needed := certs.Intermediates(leaf, certificatesOf(cas))
	files := slices.DeleteFunc(slices.Clone(cas), func(f caFile) bool {
		// Keep cafile even if it holds no intermediate now, since it may after the next renewal.
		return f.from.name != "cafile" && !slices.ContainsFunc(f.certificates, func(c *x509.Certificate) bool { return slices.Contains(needed, c) })
	})
	if len(files) > 0 {
		l.set("chain_file", c.referAll(files))
	}
}

// convertClientCertificates converts require_certificate true.
func (c *converter) convertClientCertificates(l *listener, cas []caFile) {
	if len(cas) == 0 {
		c.close(l, l.find("require_certificate"), "nobody can log in here without the CA of the clients' certificates: add cafile, or run `openssl rehash` on capath")
		return
	}
	// OpenSSL only trusts chains that end at a root. The gateway trusts every certificate in ca_file.
	all := certificatesOf(cas)
	for _, f := range cas {
		if i := slices.IndexFunc(f.certificates, func(c *x509.Certificate) bool { return certs.Issuer(c, all) == nil }); i >= 0 {
			c.close(l, f.from, "the issuer of %q is missing, so Mosquitto rejects the clients that it has signed, and the gateway would not: add the issuer, or remove that certificate", f.certificates[i].Subject)
		}
	}
	l.set("ca_file", c.referAll(cas))
	switch {
	case l.find("use_identity_as_username").isTrue():
	case l.find("use_subject_as_username").isTrue():
		l.set("certificate_user", quote(certs.Subject))
	default:
		l.set("certificate_user", quote(certs.NoUser))
	}
	if d := l.find("crlfile"); d != nil {
		c.convertRevocations(l, d, all)
	}
}

func (c *converter) convertRevocations(l *listener, d *directive, cas []*x509.Certificate) {
	f, err := c.readFile(d)
	if err != nil {
		c.closeForFile(l, d, err)
		return
	}
	switch expiry, err := certs.CheckRevocations(f.path, f.content, cas); {
	case err != nil:
		c.close(l, d, "%s", err)
	case !expiry.IsZero() && expiry.Before(time.Now()):
		c.close(l, d, "a list expired on %s, so Mosquitto rejects all clients of its CA, and the gateway would not: issue a new list", expiry.Format(time.DateOnly))
	}
	l.set("crl_file", c.refer(f, ""))
}

// convertCiphers converts tls_version, ciphers and ciphers_tls1.3. The listener gets the versions and cipher
// suites that both Mosquitto and the gateway allow.
func (c *converter) convertCiphers(l *listener, leaf *x509.Certificate) {
	hasTLS12 := true
	hasTLS13 := true
	switch d := l.find("tls_version"); d.text() { // the minimum version, as of Mosquitto 2.0
	case "", "tlsv1.2":
	case "tlsv1.3":
		hasTLS12 = false
	case "tlsv1.1", "tlsv1":
		c.addDifference(d, "the gateway needs TLS 1.2 or later: check that no client is older")
	default:
		c.reject(d, "the versions are tlsv1.1, tlsv1.2 and tlsv1.3, with nothing after them")
	}
	if c.security(l).find("psk_file") != nil { // Mosquitto disables TLS 1.3 in this case
		hasTLS13 = false
	}
	if d := l.find("ciphers_tls1.3"); d != nil && hasTLS13 && !allowsAllTLS13Suites(d.value) {
		hasTLS13 = false
		c.addDifference(d, "the gateway can't restrict the cipher suites of TLS 1.3, so it turns that version off: remove this line, or check that all clients support TLS 1.2")
	}
	ciphers := l.find("ciphers")
	suites, err := selectSuites(cmp.Or(ciphers.text(), "DEFAULT"))
	switch {
	case !hasTLS12:
	case err != nil:
		hasTLS12 = false
		c.addDifference(ciphers, "%s, so the gateway turns TLS 1.2 off: write the names of the cipher suites instead", err)
	case !slices.ContainsFunc(suites, func(id uint16) bool { return certs.SuiteMatchesKey(id, leaf) }):
		hasTLS12 = false
		c.addDifference(ciphers, "the gateway has none of these cipher suites for its %s certificate, so it turns TLS 1.2 off: add one from docs/guides/secure.md that the clients support", leaf.PublicKeyAlgorithm)
	}
	switch {
	case !hasTLS12 && !hasTLS13:
		c.close(l, cmp.Or(l.find("ciphers_tls1.3"), ciphers, l.find("tls_version")), "this leaves the gateway no version of TLS: allow more")
	case !hasTLS12:
		l.set("tls_versions", quoteAll([]string{certs.TLS13}))
		return
	case !hasTLS13:
		l.set("tls_versions", quoteAll([]string{certs.TLS12}))
	}
	names := certs.SuiteNames(suites)
	if slices.Contains(names, certs.LegacySuites) {
		l.explain(`Mosquitto also allowed old cipher suites without forward secrecy. Remove "legacy" if no device needs them.`)
	} else if ciphers != nil {
		l.explain("The cipher suites of %s, as far as the gateway supports them.", ciphers.position())
	}
	l.set("cipher_suites", quoteAll(names))
}

// allowsAllTLS13Suites reports whether a ciphers_tls1.3 value includes every TLS 1.3 suite of crypto/tls,
// which cannot disable them individually.
func allowsAllTLS13Suites(list string) bool {
	names := strings.Split(list, ":")
	return !slices.ContainsFunc([]uint16{tls.TLS_AES_128_GCM_SHA256, tls.TLS_AES_256_GCM_SHA384, tls.TLS_CHACHA20_POLY1305_SHA256},
		func(id uint16) bool { return !slices.Contains(names, tls.CipherSuiteName(id)) })
}
