package certs

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
)

// attributeNames maps the attribute OIDs of a distinguished name to OpenSSL's short names.
var attributeNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.4": "SN", "2.5.4.5": "serialNumber", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "street",
	"2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.12": "title", "2.5.4.13": "description", "2.5.4.15": "businessCategory",
	"2.5.4.17": "postalCode", "2.5.4.41": "name", "2.5.4.42": "GN", "2.5.4.43": "initials", "2.5.4.46": "dnQualifier",
	"2.5.4.65": "pseudonym", "1.2.840.113549.1.9.1": "emailAddress", "1.2.840.113549.1.9.2": "unstructuredName",
	"0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

// subjectName returns the subject of a certificate as printed by `openssl x509 -subject -nameopt RFC2253`,
// such as "CN=press-7,O=Acme,C=DE". This is the user name that Mosquitto's use_subject_as_username produces.
// pkix.Name.String cannot be used, because it reorders the attributes and names some of them differently. The
// result is "" if the subject has an attribute that is not in attributeNames.
func subjectName(c *x509.Certificate) string {
	var sequence pkix.RDNSequence
	if _, err := asn1.Unmarshal(c.RawSubject, &sequence); err != nil {
		return ""
	}
	var parts []string
	for _, set := range slices.Backward(sequence) {
		var attributes []string
		for _, a := range slices.Backward(set) {
			name, known := attributeNames[a.Type.String()]
			value, isText := a.Value.(string)
			if !known || !isText {
				return ""
			}
			attributes = append(attributes, name+"="+escapeAttribute(value))
		}
		parts = append(parts, strings.Join(attributes, "+"))
	}
	return strings.Join(parts, ",")
}

// escapeAttribute escapes a value (RFC 2253, section 2.4). Like OpenSSL, it also escapes all bytes that are
// not printable ASCII.
func escapeAttribute(value string) string {
	var b strings.Builder
	for i, c := range []byte(value) {
		isSpecialFirst := i == 0 && (c == '#' || c == ' ')
		isSpecialLast := i == len(value)-1 && c == ' '
		switch {
		case c < ' ' || c > '~':
			fmt.Fprintf(&b, `\%02X`, c)
		case isSpecialFirst, isSpecialLast, strings.IndexByte(`,+"\<>;`, c) >= 0:
			b.Write([]byte{'\\', c})
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}
