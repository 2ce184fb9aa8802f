package mqtt

import (
	"net"
	"sync/atomic"

	"golang.org/x/crypto/cryptobyte"
)

// helloReader is the connection below TLS. It reads along the ClientHello to learn how large a record the client can receive.
//
// A microcontroller with a small TLS buffer says so with max_fragment_length (RFC 6066, section 4) or record_size_limit (RFC 8449).
// crypto/tls ignores both, and does not show their values. So the server can't confirm the extension, but it can keep to the limit,
// which is all that BearSSL needs. The limit applies to application data: crypto/tls writes the handshake by itself.
type helloReader struct {
	net.Conn
	seen        []byte // the first bytes of the connection, until the ClientHello is complete
	done        bool
	recordLimit atomic.Uint32 // in bytes of plaintext; 0 for none
}

// maxHelloSize limits the bytes that a helloReader keeps. The hello of a client with a small buffer is far smaller.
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
		h.seen, h.done = nil, true
	}
	return n, err
}

// firstHandshakeMessage returns the body of the first message in a sequence of TLS records (RFC 8446, sections 4 and 5.1).
// It may span several of them.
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

// recordLimit returns the largest plaintext of a record that a ClientHello asks for, or 0 if there is no limit below that of TLS.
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
		case kind == recordSizeLimit && data.ReadUint16(&size): // it overrides the older extension
			if size >= maxPlaintext {
				return 0
			}
			return uint32(max(size, minSizeLimit)) - 1 // TLS 1.3 counts the byte with the record's type
		case kind == maxFragmentLength && data.ReadUint8(&code):
			if 1 <= code && code <= 4 {
				limit = 256 << code
			}
		}
	}
	return limit
}

// extensionsOf returns the extensions of a ClientHello (RFC 8446, section 4.1.2), or nil if it has none or is malformed.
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
