package textfile

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"

	"cistern/gossip/base/sys"
)

// ErrNotText means that a file has zero bytes. The error that wraps it says what the file seems to be, and how to
// convert it.
var ErrNotText = errors.New("is not UTF-8 text")

// notText names the binary formats in which Windows exports certificates and keys. It only chooses the message.
func notText(path string, content []byte) error {
	convert := func(what, command string) error {
		return fmt.Errorf("%s %w, but %s: convert it to PEM with `openssl %s -in %s -out %s`, and use that file instead",
			path, ErrNotText, what, command, sys.ShellQuote(path), sys.ShellQuote(path+".pem"))
	}
	const integer, objectID, sequence = "\x02", "\x06", "\x30" // the tags of ASN.1
	fields := sequenceFields(content)
	startsWith := func(prefix string) bool { return bytes.HasPrefix(fields, []byte(prefix)) }
	_, notCertificate := x509.ParseCertificate(content)
	switch {
	case notCertificate == nil:
		return convert("a certificate in DER", "x509 -inform DER")
	case startsWith(integer + "\x01\x03"): // version 3
		return convert("a PFX (PKCS #12) archive", "pkcs12 -nodes")
	case startsWith(integer):
		return convert("a private key in DER", "pkey -inform DER")
	case startsWith(objectID):
		return convert("a P7B (PKCS #7) bundle in DER", "pkcs7 -print_certs -inform DER")
	case startsWith(sequence) && bytes.HasPrefix(sequenceFields(fields), []byte(objectID)): // the cipher
		return convert("an encrypted private key in DER", "pkey -inform DER")
	case startsWith(sequence):
		return convert("a revocation list in DER", "crl -inform DER")
	}
	return fmt.Errorf("%s %w: it has zero bytes, as UTF-16 without a byte order mark has. Save all of it as UTF-8", path, ErrNotText)
}

// sequenceFields returns what follows the tag and the length of an ASN.1 sequence, or nil. Unlike encoding/asn1, it
// accepts an indefinite length, which PFX files may have.
func sequenceFields(b []byte) []byte {
	if len(b) < 2 || b[0] != 0x30 || b[1] == 0 { // "0" in UTF-16 is no empty sequence
		return nil
	}
	header := 2
	if b[1] > 0x80 {
		header += int(b[1] - 0x80)
	}
	return b[min(header, len(b)):]
}
