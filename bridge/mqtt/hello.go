package mqtt

import (
	"net"
	"sync/atomic"

	"golang.org/x/crypto/cryptobyte"
)

// helloReader is the connection underneath TLS. It inspects the ClientHello to learn the largest record that
// the client can receive.
//
// A microcontroller with a small TLS buffer announces it with max_fragment_length (RFC 6066, section 4) or
// record_size_limit (RFC 8449). crypto/tls ignores both and does not expose their values. The server
// therefore cannot acknowledge the extension, but it can respect the limit, which is all that BearSSL needs.
// The limit applies only to application data, since crypto/tls writes the handshake itself.
type helloReader struct {
	net.Conn
	seen        []byte // the first bytes of the connection, until the ClientHello is complete
	done        bool
	recordLimit atomic.Uint32 // in bytes of plaintext; 0 for none
}

// maxHelloSize limits how many bytes a helloReader buffers. A client with a small buffer sends a much smaller
// hello.
const maxHelloSize = 4 << 10

func (h *helloReader) Read(p []byte) (int, error) {
	n, err := h.Conn.Read(p)
	if h.done || n == 0 {
		return n, err
	}
	h.seen = append(h.seen, p[:min(n, maxHelloSize-len(h.seen))]...)
	hello, complete := firstHandshakeMessage(h.seen)
	if complete {
		h.recordLimit.Store(recordLimit(hello))
	}
	if complete || len(h.seen) == maxHelloSize {
		h.seen = nil
		h.done = true
	}
	return n, err
}

// firstHandshakeMessage returns the body of the first message in a sequence of TLS records (RFC 8446,
// sections 4 and 5.1). The message may span several records.
func firstHandshakeMessage(records cryptobyte.String) (body cryptobyte.String, complete bool) {
	const typeAndVersion, messageType = 3, 1
	var joined []byte
	var fragment cryptobyte.String
	for records.Skip(typeAndVersion) && records.ReadUint16LengthPrefixed(&fragment) {
		joined = append(joined, fragment...)
	}
	message := cryptobyte.String(joined)
	complete = message.Skip(messageType) && message.ReadUint24LengthPrefixed(&body)
	return body, complete
}

// recordLimit returns the maximum plaintext size per record that a ClientHello requests, or 0 if it sets no
// limit below the TLS maximum.
func recordLimit(hello cryptobyte.String) (limit uint32) {
	const (
		maxFragmentLength = 1
		recordSizeLimit   = 28
		minSizeLimit      = 64
		maxPlaintext      = 1 << 14
	)
	extensions := extensionsOf(hello)
	var kind uint16
	var data cryptobyte.String
	for extensions.ReadUint16(&kind) && extensions.ReadUint16LengthPrefixed(&data) {
		var code uint8
		var size uint16
		switch {
		case kind == recordSizeLimit && data.ReadUint16(&size): // overrides the older extension
			if size >= maxPlaintext {
				return 0
			}
			return uint32(max(size, minSizeLimit)) - 1 // TLS 1.3 counts the content type byte
		case kind == maxFragmentLength && data.ReadUint8(&code):
			if 1 <= code && code <= 4 {
				limit = 256 << code
			}
		}
	}
	return limit
}

// extensionsOf returns the extensions of a ClientHello (RFC 8446, section 4.1.2), or nil if it has none or is
// malformed.
func extensionsOf(hello cryptobyte.String) (extensions cryptobyte.String) {
	const versionAndRandom = 2 + 32
	var sessionID, suites, compressions cryptobyte.String
	if !hello.Skip(versionAndRandom) || !hello.ReadUint8LengthPrefixed(&sessionID) {
		return nil
	}
	if !hello.ReadUint16LengthPrefixed(&suites) || !hello.ReadUint8LengthPrefixed(&compressions) {
		return nil
	}
	hello.ReadUint16LengthPrefixed(&extensions)
	return extensions
}
