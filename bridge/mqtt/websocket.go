package mqtt

import (
	"bufio"
	"crypto/sha1"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/netutil/progress"
)

// webSocket carries MQTT in the binary messages of a WebSocket connection (RFC 6455). The first Read performs
// the handshake.
//
// We don't use gorilla/websocket, which would save about 120 lines, because its connections cannot be read after a
// read deadline has expired. Here an expired deadline is a signal rather than a failure: it is how a connection
// learns that it should go idle or check its keep alive (see conn.checkDeadline), and it can come after any byte of
// a frame. So all decoding state is in this struct, and the next Read continues where the last one timed out.
// Frames are decoded in place in the caller's buffer, whereas gorilla has 8 KiB of buffers per connection.
//
// The full-stack simulator has no WebSocket clients. TestWebSocketPausesOutlastReads and
// TestWebSocketPausesWhileIdle cover the timeouts, TestWebSocketFrames the decoding, and TestPaho a real client.
type webSocket struct {
	net.Conn // carries the frames
	listener *Listener
	ready    bool // the handshake is done

	header  []byte // the part of the current frame header read so far
	frame   frame
	control []byte // payload of a control frame
	started bool   // the current message has more frames
	err     error  // returned by all further reads
}

// frame is the header of a frame.
type frame struct {
	opcode    byte
	final     bool
	mask      [4]byte
	remaining int64 // remaining payload bytes
	pos       int   // index into mask, modulo 4
}

// Frame opcodes.
const (
	opContinuation = 0
	opBinary       = 2
	opClose        = 8
	opPing         = 9
	opPong         = 10
)

const (
	maxUpgradeBytes = 8 << 10          // size of the HTTP request
	maxControlBytes = 125              // size of a control frame's payload
	pongTimeout     = 30 * time.Second // same as the default of Limits.WriteTimeout
)

// NetConn returns the connection that carries the frames.
func (w *webSocket) NetConn() net.Conn { return w.Conn }

func (w *webSocket) Read(p []byte) (int, error) {
	if !w.ready {
		if err := w.upgrade(); err != nil {
			return 0, err
		}
		w.ready = true
	}
	for w.err == nil {
		n, err := w.Conn.Read(p)
		n, w.err = w.decode(p[:n])
		if n > 0 || err != nil {
			return n, err
		}
	}
	return 0, w.err
}

// decode replaces the frames in b with their payload, which is the MQTT byte stream, and returns the
// payload's size.
func (w *webSocket) decode(b []byte) (n int, err error) {
	out := b
	for len(b) > 0 && err == nil {
		if w.frame.remaining == 0 {
			w.header = append(w.header, b[0])
			b = b[1:]
			if len(w.header) < frameHeaderSize(w.header) {
				continue
			}
			err = w.beginFrame()
			w.header = w.header[:0]
		} else {
			payload := b[:min(int64(len(b)), w.frame.remaining)]
			b = b[len(payload):]
			w.frame.unmask(payload)
			if w.frame.isControl() {
				w.control = append(w.control, payload...)
			} else {
				n += copy(out[n:], payload)
			}
		}
		if err == nil && w.frame.remaining == 0 && w.frame.isControl() {
			err = w.handleControl()
		}
	}
	return n, err
}

// frameHeaderSize returns the size of the frame header that starts with the given bytes.
func frameHeaderSize(header []byte) int {
	if len(header) < 2 {
		return 2
	}
	size := 2
	if header[1]&0x80 != 0 {
		size += 4
	}
	switch header[1] & 0x7f {
	case 126:
		size += 2
	case 127:
		size += 8
	}
	return size
}

// beginFrame starts a new frame once its header is complete.
func (w *webSocket) beginFrame() error {
	h := w.header
	f := frame{opcode: h[0] & 0xf, final: h[0]&0x80 != 0, remaining: int64(h[1] & 0x7f)}
	switch f.remaining {
	case 126:
		f.remaining = int64(binary.BigEndian.Uint16(h[2:]))
	case 127:
		f.remaining = int64(binary.BigEndian.Uint64(h[2:]))
	}
	violation := ""
	switch {
	case h[0]&0x70 != 0:
		violation = "a frame with reserved bits"
	case h[1]&0x80 == 0:
		violation = "a frame without a mask"
	case f.remaining < 0:
		violation = "a frame of more than 2^63 bytes"
	case f.isControl():
		if f.opcode > opPong || !f.final || f.remaining > maxControlBytes {
			violation = "an invalid control frame"
		}
	case f.opcode != opBinary && f.opcode != opContinuation:
		violation = "a message that is not binary"
	case (f.opcode == opContinuation) != w.started:
		violation = "frames in the wrong order"
	default:
		w.started = !f.final
	}
	if violation != "" {
		return &packet.Error{Reason: packet.ProtocolError, Detail: "WebSocket: " + violation}
	}
	copy(f.mask[:], h[len(h)-4:])
	w.frame = f
	return nil
}

func (f *frame) isControl() bool { return f.opcode >= opClose }

// unmask decodes the next bytes of the payload.
func (f *frame) unmask(payload []byte) {
	for i := range payload {
		payload[i] ^= f.mask[f.pos&3]
		f.pos++
	}
	f.remaining -= int64(len(payload))
}

// handleControl handles a complete control frame.
func (w *webSocket) handleControl() error {
	payload := w.control
	w.control = w.control[:0]
	switch w.frame.opcode {
	case opPing:
		err := progress.Watch(w.Conn, pongTimeout, func() error { return w.write(opPong, payload) })
		if errors.Is(err, progress.ErrStalled) {
			return &packet.Error{Reason: packet.KeepAliveTimeout, Detail: "WebSocket: " + err.Error()}
		}
		if err != nil {
			return io.EOF // not the timeout error, because the connection survives a read timeout
		}
	case opClose:
		w.Conn.SetWriteDeadline(time.Now().Add(pongTimeout))
		_ = w.write(opClose, payload[:min(len(payload), 2)]) // the client closes the connection anyway
		return io.EOF
	}
	return nil
}

func (w *webSocket) Write(p []byte) (int, error) {
	if err := w.write(opBinary, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// write sends a frame in a single Write call, so that frames from different goroutines are not interleaved.
func (w *webSocket) write(opcode byte, payload []byte) error {
	b := buffers.Get().(*buffer)
	defer b.free()
	b.b = append(b.b, 0x80|opcode)
	switch n := len(payload); {
	case n < 126:
		b.b = append(b.b, byte(n))
	case n <= 0xffff:
		b.b = binary.BigEndian.AppendUint16(append(b.b, 126), uint16(n))
	default:
		b.b = binary.BigEndian.AppendUint64(append(b.b, 127), uint64(n))
	}
	b.b = append(b.b, payload...)
	_, err := w.Conn.Write(b.b)
	return err
}

// CloseWrite sends a close frame and shuts down the sending side.
func (w *webSocket) CloseWrite() error {
	const normal = 1000
	if err := w.write(opClose, binary.BigEndian.AppendUint16(nil, normal)); err != nil {
		return err
	}
	half, ok := w.Conn.(interface{ CloseWrite() error })
	if !ok {
		return nil
	}
	return half.CloseWrite()
}

// upgrade performs the WebSocket handshake.
func (w *webSocket) upgrade() error {
	in := bufio.NewReaderSize(io.LimitReader(w.Conn, maxUpgradeBytes), 1024)
	first, err := in.Peek(1)
	if err != nil {
		return err
	}
	switch first[0] {
	case byte(packet.TypeConnect) << 4:
		return &packet.Error{Reason: packet.ProtocolError, Detail: "it speaks MQTT over TCP, but this listener expects WebSocket"}
	case tlsHandshake:
		return &packet.Error{Reason: packet.ProtocolError, Detail: "it speaks TLS, but this listener expects WebSocket without encryption"}
	}
	r, err := http.ReadRequest(in)
	var network net.Error
	if errors.As(err, &network) || errors.Is(err, io.EOF) {
		return err
	}
	status := http.StatusBadRequest
	rejection := "its HTTP request can't be read"
	if err == nil && in.Buffered() == 0 {
		status, rejection = w.checkRequest(r)
	}
	w.Conn.SetWriteDeadline(time.Now().Add(pongTimeout))
	defer w.Conn.SetWriteDeadline(time.Time{})
	if rejection != "" {
		fmt.Fprintf(w.Conn, "HTTP/1.1 %d %s\r\nConnection: close\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nContent-Length: %d\r\n\r\n%s\n",
			status, http.StatusText(status), len(rejection)+1, rejection)
		return &packet.Error{Reason: packet.ProtocolError, Detail: rejection}
	}
	sum := sha1.Sum([]byte(r.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	response := "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: " + base64.StdEncoding.EncodeToString(sum[:]) + "\r\n"
	if p := subprotocol(r); p != "" {
		response += "Sec-WebSocket-Protocol: " + p + "\r\n"
	}
	_, err = io.WriteString(w.Conn, response+"\r\n")
	return err
}

// tlsHandshake is the first byte of a TLS connection.
const tlsHandshake = 0x16

// checkRequest validates a WebSocket upgrade request. It returns an HTTP status and a reason if the request
// is rejected, and an empty reason otherwise.
func (w *webSocket) checkRequest(r *http.Request) (status int, rejection string) {
	key, err := base64.StdEncoding.DecodeString(r.Header.Get("Sec-WebSocket-Key"))
	validKey := err == nil && len(key) == 16
	switch {
	case !hasToken(r, "Connection", "upgrade") || !hasToken(r, "Upgrade", "websocket"):
		return http.StatusUpgradeRequired, "it speaks HTTP, but this listener expects MQTT over WebSocket"
	case r.Method != http.MethodGet || r.Header.Get("Sec-WebSocket-Version") != "13" || !validKey:
		return http.StatusBadRequest, "its WebSocket request is not valid for version 13"
	case !w.allows(r):
		return http.StatusForbidden, fmt.Sprintf("web pages from %.100q may not connect: to allow them, add that to origins in [[mqtt.listener]]", r.Header.Get("Origin"))
	case subprotocol(r) == "" && r.Header.Get("Sec-WebSocket-Protocol") != "":
		return http.StatusBadRequest, fmt.Sprintf("it offers the WebSocket subprotocol %.100q instead of mqtt", r.Header.Get("Sec-WebSocket-Protocol"))
	}
	return 0, ""
}

// allows reports whether the request's origin may connect. Only browsers send an Origin header; requests
// without one are allowed.
func (w *webSocket) allows(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	origins := w.listener.Origins
	if origin == "" || slices.Contains(origins, "*") || slices.ContainsFunc(origins, func(o string) bool { return strings.EqualFold(o, origin) }) {
		return true
	}
	if tlsConnOf(w) == nil && !(admission.Hosts{Address: w.listener.Address}).Allows(r.Host) {
		return false
	}
	originURL, err := url.Parse(origin)
	hostURL, hostErr := url.Parse("//" + r.Host)
	if err != nil || hostErr != nil {
		return false
	}
	return originURL.Hostname() != "" && strings.EqualFold(originURL.Hostname(), hostURL.Hostname())
}

// subprotocol returns the MQTT subprotocol that the client offers, or "". Old libraries use mqttv3.1.
func subprotocol(r *http.Request) string {
	for _, name := range []string{"mqtt", "mqttv3.1"} {
		if hasToken(r, "Sec-WebSocket-Protocol", name) {
			return name
		}
	}
	return ""
}

// hasToken reports whether a comma-separated header contains the given token.
func hasToken(r *http.Request, header, word string) bool {
	for _, line := range r.Header.Values(header) {
		for token := range strings.SplitSeq(line, ",") {
			if strings.EqualFold(strings.TrimSpace(token), word) {
				return true
			}
		}
	}
	return false
}
