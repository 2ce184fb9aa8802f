package certs

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
)

// Cipher suite groups that can be used in Server.CipherSuites.
const (
	DefaultSuites = "default" // ECDHE with AES-GCM, ChaCha20, or AES-CBC with SHA-1, as in crypto/tls
	LegacySuites  = "legacy"  // RSA key exchange, which has no forward secrecy, and AES-CBC with SHA-256
)

// suiteGroups lists all TLS 1.2 cipher suites that a listener can enable. It omits RC4 and 3DES, which
// crypto/tls supports but which are broken.
var suiteGroups = map[string][]uint16{
	DefaultSuites: {
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA, tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA,
	},
	LegacySuites: {
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256,
		tls.TLS_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_RSA_WITH_AES_128_CBC_SHA256, tls.TLS_RSA_WITH_AES_128_CBC_SHA, tls.TLS_RSA_WITH_AES_256_CBC_SHA,
	},
}

// Suites resolves names to cipher suite IDs. Each name is a group or an IANA name such as
// TLS_RSA_WITH_AES_128_CBC_SHA. An empty list means [DefaultSuites]. It returns an error for an unknown name.
func Suites(names []string) (ids []uint16, err error) {
	if len(names) == 0 {
		names = []string{DefaultSuites}
	}
	all := slices.Concat(suiteGroups[DefaultSuites], suiteGroups[LegacySuites])
	for _, name := range names {
		if group, ok := suiteGroups[name]; ok {
			ids = append(ids, group...)
			continue
		}
		i := slices.IndexFunc(all, func(id uint16) bool { return tls.CipherSuiteName(id) == name })
		if i < 0 {
			return nil, fmt.Errorf("%q is not %q, %q, or the IANA name of a supported TLS 1.2 cipher suite", name, DefaultSuites, LegacySuites)
		}
		ids = append(ids, all[i])
	}
	return ids, nil
}

// SuiteNames is the inverse of [Suites]. It uses a group's name if ids contains all of its suites, and omits
// suites that are in no group.
func SuiteNames(ids []uint16) (names []string) {
	for _, group := range []string{DefaultSuites, LegacySuites} {
		var members []string
		for _, id := range suiteGroups[group] {
			if slices.Contains(ids, id) {
				members = append(members, tls.CipherSuiteName(id))
			}
		}
		if len(members) == len(suiteGroups[group]) {
			members = []string{group}
		}
		names = append(names, members...)
	}
	return names
}

// SuiteMatchesKey reports whether a TLS 1.2 cipher suite can be used with the key in a server's certificate.
func SuiteMatchesKey(id uint16, cert *x509.Certificate) bool {
	return strings.Contains(tls.CipherSuiteName(id), "_RSA_") == (cert.PublicKeyAlgorithm == x509.RSA)
}

// Values of Server.Versions.
const (
	TLS12 = "1.2"
	TLS13 = "1.3"
)

// VersionRange returns the minimum and maximum version for a [tls.Config]. An empty list means both [TLS12]
// and [TLS13]. It returns an error for any other name.
func VersionRange(names []string) (low, high uint16, err error) {
	low, high = tls.VersionTLS12, tls.VersionTLS13
	for _, name := range names {
		if name != TLS12 && name != TLS13 {
			return 0, 0, fmt.Errorf("%q is not %q or %q", name, TLS12, TLS13)
		}
	}
	switch {
	case len(names) == 0:
	case !slices.Contains(names, TLS12):
		low = tls.VersionTLS13
	case !slices.Contains(names, TLS13):
		high = tls.VersionTLS12
	}
	return low, high, nil
}

// setProtocol sets the versions and the cipher suites of c.
func (s *Server) setProtocol(c *tls.Config) (err error) {
	if c.MinVersion, c.MaxVersion, err = VersionRange(s.Versions); err != nil {
		return fmt.Errorf("tls_versions: %w", err)
	}
	if c.CipherSuites, err = Suites(s.CipherSuites); err != nil {
		return fmt.Errorf("cipher_suites: %w", err)
	}
	return nil
}

// Versions returns the TLS versions that the listener allows.
func (r *Reloader) Versions() []string {
	if len(r.files.Versions) == 0 {
		return []string{TLS12, TLS13}
	}
	return r.files.Versions
}

// CipherProblem explains that a client supports none of the listener's cipher suites, and suggests a fix.
// cert is the listener's certificate.
func (r *Reloader) CipherProblem(cert *x509.Certificate) string {
	problem := fmt.Sprintf("it has no cipher suite that this listener allows with its %s certificate", cert.PublicKeyAlgorithm)
	allowed, _ := Suites(r.files.CipherSuites)
	if !slices.Equal(SuiteNames(allowed), []string{DefaultSuites, LegacySuites}) {
		problem += `: for an old device, set cipher_suites = ["default", "legacy"] in the listener`
	} else {
		problem += ", although cipher_suites includes every suite that the gateway supports"
	}
	if cert.PublicKeyAlgorithm != x509.RSA {
		problem += "; many old devices also need an RSA certificate"
	}
	return problem
}
