package mosquitto

import (
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
)

// openSSLSuite describes a cipher suite that the gateway supports in OpenSSL's terms.
type openSSLSuite struct {
	id       uint16
	name     string
	keywords string // the ciphers(1) keywords that select it, separated by spaces
}

const (
	ecdheECDSA = "ECDH ECDHE EECDH kECDHE kEECDH ECDSA aECDSA "
	ecdheRSA   = "ECDH ECDHE EECDH kECDHE kEECDH aRSA "
	plainRSA   = "RSA kRSA aRSA "
	aes128GCM  = "FIPS AES AES128 AESGCM TLSv1.2"
	aes256GCM  = "FIPS AES AES256 AESGCM TLSv1.2"
	chaCha20   = "CHACHA20 TLSv1.2"
	aes128SHA  = "FIPS AES AES128 CBC SHA SHA1 "
	aes256SHA  = "FIPS AES AES256 CBC SHA SHA1 "
	aes128SHA2 = "FIPS AES AES128 CBC SHA256 TLSv1.2"
)

var openSSLSuites = []openSSLSuite{
	{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256", ecdheECDSA + aes128GCM},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384", ecdheECDSA + aes256GCM},
	{tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305", ecdheECDSA + chaCha20},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, "ECDHE-ECDSA-AES128-SHA", ecdheECDSA + aes128SHA + "TLSv1 TLSv1.0"},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA, "ECDHE-ECDSA-AES256-SHA", ecdheECDSA + aes256SHA + "TLSv1 TLSv1.0"},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256, "ECDHE-ECDSA-AES128-SHA256", ecdheECDSA + aes128SHA2},
	{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256", ecdheRSA + aes128GCM},
	{tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384", ecdheRSA + aes256GCM},
	{tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305", ecdheRSA + chaCha20},
	{tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA, "ECDHE-RSA-AES128-SHA", ecdheRSA + aes128SHA + "TLSv1 TLSv1.0"},
	{tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA, "ECDHE-RSA-AES256-SHA", ecdheRSA + aes256SHA + "TLSv1 TLSv1.0"},
	{tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256, "ECDHE-RSA-AES128-SHA256", ecdheRSA + aes128SHA2},
	{tls.TLS_RSA_WITH_AES_128_GCM_SHA256, "AES128-GCM-SHA256", plainRSA + aes128GCM},
	{tls.TLS_RSA_WITH_AES_256_GCM_SHA384, "AES256-GCM-SHA384", plainRSA + aes256GCM},
	{tls.TLS_RSA_WITH_AES_128_CBC_SHA, "AES128-SHA", plainRSA + aes128SHA + "SSLv3"},
	{tls.TLS_RSA_WITH_AES_256_CBC_SHA, "AES256-SHA", plainRSA + aes256SHA + "SSLv3"},
	{tls.TLS_RSA_WITH_AES_128_CBC_SHA256, "AES128-SHA256", plainRSA + aes128SHA2},
}

// matches reports whether the suite matches every keyword or name in a +-separated selector.
func (s openSSLSuite) matches(selector string) bool {
	keywords := append(strings.Fields(s.keywords), s.name, "ALL", "HIGH")
	return !slices.ContainsFunc(strings.Split(selector, "+"), func(k string) bool { return !slices.Contains(keywords, k) })
}

// selectSuites returns the TLS 1.2 cipher suites that both an OpenSSL cipher list and the gateway allow; see
// ciphers(1). As in OpenSSL, an unknown keyword selects nothing. It returns an error if it cannot evaluate
// the list.
func selectSuites(list string) (ids []uint16, err error) {
	selected := map[uint16]bool{}
	banned := map[uint16]bool{}
	for i, item := range strings.FieldsFunc(list, func(r rune) bool { return strings.ContainsRune(": ,;", r) }) {
		switch {
		case item == "DEFAULT" && i == 0:
			item = "ALL"
		case slices.Contains([]string{"@STRENGTH", "@SECLEVEL=0", "@SECLEVEL=1", "@SECLEVEL=2"}, item): // these levels exclude none of ours
			continue
		case strings.Contains(item, "@"), strings.HasPrefix(item, "SUITEB"), strings.ContainsAny(item[1:], "!\"'#"):
			return nil, fmt.Errorf("the importer can't evaluate %q", item)
		}
		selector := strings.TrimLeft(item, "!-+")
		for _, s := range openSSLSuites {
			// Only OpenSSL 3.2 and later know the IANA names, so an IANA name may remove a suite here but
			// never add one.
			removedByName := strings.ContainsAny(item[:1], "!-") && selector == tls.CipherSuiteName(s.id)
			if !s.matches(selector) && !removedByName {
				continue
			}
			switch item[0] {
			case '!':
				banned[s.id] = true
			case '-':
				selected[s.id] = false
			case '+': // only changes the order, which crypto/tls chooses itself
			default:
				selected[s.id] = true
			}
		}
	}
	for _, s := range openSSLSuites {
		if selected[s.id] && !banned[s.id] {
			ids = append(ids, s.id)
		}
	}
	return ids, nil
}
