package mosquitto

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"cistern/bridge/auth/certs"
	"cistern/gossip/base/sys"
)

// systemCAs lists the CA files and directories that the gateway trusts when it has no ca_file.
var systemCAs = []string{"/etc/ssl/certs", "/usr/lib/ssl/certs", "/etc/pki/tls/certs", "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"}

func isSystemCA(d *directive) bool {
	return d != nil && slices.Contains(systemCAs, filepath.Clean(d.value))
}

// usesTLS reports whether Mosquitto encrypts the bridge. A client certificate or TLS version alone does not
// enable TLS.
func (b *bridge) usesTLS() bool {
	return b.find("bridge_cafile") != nil || b.find("bridge_capath") != nil || b.find("bridge_tls_use_os_certs").isTrue()
}

// convertBridgeTLS converts a bridge's TLS directives. It returns false if the gateway cannot secure the
// connection as well as Mosquitto does. It writes dotted "tls." keys, because a [tls] table would swallow the
// options that follow.
func (c *converter) convertBridgeTLS(b *bridge) (protected bool) {
	if d := cmp.Or(b.find("bridge_psk"), b.find("bridge_identity")); d != nil {
		c.addDifference(d, "this bridge is left out, because %s", noPSK)
		return false
	}
	c.use(b.section, "bridge_tls_use_os_certs")
	if !b.usesTLS() {
		c.ignoreAll(b.section, "Mosquitto ignores it too, because this bridge has no TLS (bridge_cafile or bridge_capath)", "bridge_alpn", "bridge_certfile",
			"bridge_ciphers", "bridge_ciphers_tls1.3", "bridge_insecure", "bridge_keyfile", "bridge_require_ocsp", "bridge_tls_version")
		return true
	}
	if d := b.find("bridge_require_ocsp"); d.isTrue() {
		c.addDifference(d, "this bridge is left out, because the gateway does not check OCSP responses: remove this line to connect without that check")
		return false
	}
	if d := c.use(b.section, "bridge_alpn"); d != nil {
		b.set("alpn", quote(d.value))
	}
	if c.use(b.section, "bridge_insecure").isTrue() { // Mosquitto still verifies the chain
		b.set("tls.skip_hostname_check", true)
	}
	switch d := c.use(b.section, "bridge_tls_version"); d.text() { // the minimum version, as of Mosquitto 2.0
	case "", "tlsv1.2":
	case "tlsv1.3":
		b.set("tls.min_version", quote("1.3"))
	case "tlsv1.1", "tlsv1":
		c.addDifference(d, "the gateway needs TLS 1.2 or later: check that the broker supports it")
	default:
		c.addDifference(d, "this bridge is left out, because Mosquitto can't connect with this version either: write tlsv1.2 or tlsv1.3, with nothing after it")
		return false
	}
	return c.convertBridgeCAs(b) && c.convertBridgeCertificate(b)
}

// convertBridgeCAs converts the CAs that the bridge trusts. It returns false if they cannot be read, since
// the gateway would otherwise trust the system CAs.
func (c *converter) convertBridgeCAs(b *bridge) bool {
	file := c.use(b.section, "bridge_cafile")
	dir := c.use(b.section, "bridge_capath")
	trustsSystem := isSystemCA(file) || isSystemCA(dir) || b.find("bridge_tls_use_os_certs").isTrue()
	fail := func(d *directive, err error) bool {
		c.addDifference(d, "this bridge is left out, because its CAs can't be used (%s): correct that, or run the import where they can be read", err)
		return false
	}
	var files []caFile
	if file != nil && !isSystemCA(file) {
		f, err := c.readFile(file)
		all := certs.ParseCertificates(f.content)
		if err == nil && len(all) == 0 {
			err = errors.New("the file has no certificate in PEM")
		}
		if err != nil {
			return fail(file, err)
		}
		files = append(files, caFile{f, file, all})
	}
	if dir != nil && !isSystemCA(dir) {
		more, err := c.readCADirectory(dir, certificatesOf(files))
		if files = append(files, more...); err == nil && len(files) == 0 && !trustsSystem {
			err = errors.New("the directory has no certificate with a name from `openssl rehash`")
		}
		if err != nil {
			return fail(dir, err)
		}
	}
	if len(files) == 0 {
		return true
	}
	// OpenSSL only trusts chains that end at a root. The gateway trusts every certificate in ca_file.
	if !trustsSystem && !slices.ContainsFunc(certificatesOf(files), certs.IsRoot) {
		c.addDifference(files[0].from, "this bridge is left out, because Mosquitto can't connect without a root certificate either: add the one that signed the broker's chain")
		return false
	}
	if len(files) == 1 && !trustsSystem {
		b.set("tls.ca_file", c.refer(files[0].namedFile, ""))
		return true
	}
	var joined []byte
	for _, f := range files {
		joined = slices.Concat(joined, f.content, []byte("\n"))
	}
	for _, path := range systemCAs {
		if bundle, err := readNamedFile(path); trustsSystem && err == nil {
			joined = append(joined, bundle.content...)
			break
		}
	}
	name, err := c.save("bridge-ca.pem", joined)
	if err != nil {
		return fail(files[0].from, err)
	}
	b.set("tls.ca_file", quote(name))
	return true
}

// convertBridgeCertificate converts the client certificate. It returns false if the certificate cannot be
// used.
func (c *converter) convertBridgeCertificate(b *bridge) bool {
	certFile := c.use(b.section, "bridge_certfile")
	keyFile := c.use(b.section, "bridge_keyfile")
	if (certFile == nil) != (keyFile == nil) {
		c.addDifference(cmp.Or(certFile, keyFile), "this bridge is left out, because a client certificate needs both bridge_certfile and bridge_keyfile: add the other one")
		return false
	}
	if certFile == nil {
		return true
	}
	var files []namedFile
	for _, d := range []*directive{certFile, keyFile} {
		f, err := c.readFile(d)
		if err != nil {
			c.addDifference(d, "this bridge is left out, because %s: run the import where the file can be read", err)
			return false
		}
		files = append(files, f)
	}
	cert := files[0]
	key := files[1]
	b.set("tls.cert_file", c.refer(cert, ""))
	if info, err := os.Stat(key.path); c.Copy == nil && err == nil && sys.IsExposed(info) { // the gateway would not start with it
		if key.path, err = c.save("bridge-key.pem", key.content); err != nil {
			c.addDifference(keyFile, "this bridge is left out, because other users can read its key: run `%s`", sys.ProtectCommand(files[1].path))
			return false
		}
	}
	b.set("tls.key_file", c.refer(key, ""))
	return true
}
