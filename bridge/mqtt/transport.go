package mqtt

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"slices"
	"strings"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/packet"
)

// open adds TLS and WebSocket to a connection, if the listener uses them.
func (l *listener) open(nc net.Conn) net.Conn {
	nc = newTCPConn(nc)
	limitUnsent(nc)
	if l.certs != nil {
		e := &encrypted{below: helloReader{Conn: nc}, certs: l.certs, peer: l.certs.NewPeer()}
		e.Conn = tls.Server(&e.below, l.tls)
		nc = e
	}
	if l.config.WebSocket {
		nc = &webSocket{Conn: nc, listener: &l.config}
	}
	return nc
}

// copiesOf returns how often the bytes of a write are in memory. TLS and WebSocket each make a copy.
func copiesOf(nc net.Conn) int {
	if upper, ok := nc.(interface{ NetConn() net.Conn }); ok {
		return 1 + copiesOf(upper.NetConn())
	}
	return 1
}

// encrypted is a connection with TLS. The first Read makes the handshake, with the deadline of the CONNECT.
type encrypted struct {
	*tls.Conn
	below  helloReader
	certs  *certs.Keeper
	peer   certs.Peer
	ready  bool // the handshake is done
	failed bool // the handshake has failed, perhaps because of a read deadline; nothing more can be read
}

func (e *encrypted) Read(p []byte) (int, error) {
	if !e.ready {
		e.SetWriteDeadline(time.Now().Add(loginTime)) // the deadline of the caller is for reads only
		if err := e.Handshake(); err != nil {
			e.failed = true
			return 0, handshakeError(err, e.certs)
		}
		e.SetWriteDeadline(time.Time{})
		e.ready = true
	}
	return e.Conn.Read(p)
}

// Write writes p in records that fit the client's buffer.
func (e *encrypted) Write(p []byte) (n int, err error) {
	limit := int(e.below.recordLimit.Load())
	if limit == 0 {
		return e.Conn.Write(p)
	}
	for record := range slices.Chunk(p, limit) {
		written, err := e.Conn.Write(record)
		if n += written; err != nil {
			return n, err
		}
	}
	return n, nil
}

// NetConn returns the TCP connection.
func (e *encrypted) NetConn() net.Conn { return e.below.Conn }

// Close closes the TCP connection, and never waits for the client. CloseWrite has already sent the TLS alert.
func (e *encrypted) Close() error { return e.NetConn().Close() }

// encryptedOf returns the TLS connection of a client, or nil if the client has no encryption.
func encryptedOf(nc net.Conn) *encrypted {
	if w, ok := nc.(*webSocket); ok {
		nc = w.Conn
	}
	e, _ := nc.(*encrypted)
	return e
}

// readCertificate adds the client's certificate to its login. It returns the user name in the certificate, or "".
func (c *conn) readCertificate() (user string, err error) {
	e := encryptedOf(c.net)
	if e == nil {
		return "", nil
	}
	state := e.ConnectionState()
	e.peer.Chain, c.login.Peer = state.PeerCertificates, &e.peer
	return e.certs.User(&state)
}

// handshakeError returns the reason for a failed TLS handshake as a *packet.Error. It returns network errors unchanged.
func handshakeError(err error, keeper *certs.Keeper) error {
	var header tls.RecordHeaderError
	var client *certs.ClientError
	var network *net.OpError
	cert, certErr := keeper.Certificate()
	reason := ""
	switch {
	case cert == nil:
		reason = "this listener has no certificate: " + certErr.Error()
	case errors.As(err, &header):
		reason = "it does not speak TLS, but this listener needs it"
		if foreign := plainProtocol(header.RecordHeader[0]); foreign != "" {
			reason = "it speaks " + foreign + " without encryption, but this listener needs TLS"
		}
	case errors.As(err, &client):
		reason = clientCertificateProblem(client)
	case errors.As(err, &network) && network.Op == "remote error":
		reason = alertText(network.Err, cert)
	case strings.Contains(err.Error(), "bad record MAC"):
		// OpenSSL refuses a certificate with an unencrypted alert, also in TLS 1.3. Go reports that as a damaged record,
		// without the code of the alert.
		reason = certificateRefused(cert)
	case errors.As(err, &network) && network.Op != "local error", errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return err
	case strings.Contains(err.Error(), "unsupported versions"):
		reason = "it does not support TLS " + strings.Join(keeper.Versions(), " or ") + ", which this listener needs"
	case strings.Contains(err.Error(), "no cipher suite"):
		reason = keeper.CipherProblem(cert)
	case strings.Contains(err.Error(), "didn't provide a certificate"):
		reason = "it has no client certificate, but this listener needs one (client_certificate)"
	default:
		reason = "TLS: " + strings.TrimPrefix(err.Error(), "tls: ")
	}
	return &packet.Error{Reason: packet.ProtocolError, Detail: reason}
}

// HandshakeProblem returns the reason for a failed TLS handshake, or "" if the network has failed.
func HandshakeProblem(err error, keeper *certs.Keeper) string {
	if refusal, ok := errors.AsType[*packet.Error](handshakeError(err, keeper)); ok {
		return refusal.Detail
	}
	return ""
}

// plainProtocol returns the name of the unencrypted protocol that begins with the byte first, or "".
func plainProtocol(first byte) string {
	switch first {
	case byte(packet.TypeConnect) << 4:
		return "MQTT"
	case 'G', 'P', 'H', 'O': // GET, POST, PUT, HEAD, OPTIONS
		return "HTTP or WebSocket"
	case 0: // the size of a request
		return "Kafka"
	}
	return ""
}

// clientCertificateProblem returns the reason why a client certificate is refused.
func clientCertificateProblem(e *certs.ClientError) string {
	name := e.Certificate.Subject
	var invalid x509.CertificateInvalidError
	var unknown x509.UnknownAuthorityError
	switch {
	case errors.As(e.Err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Sprintf("its certificate (%s) was valid until %s", name, e.Certificate.NotAfter.UTC().Format("2006-01-02 15:04"))
	case errors.As(e.Err, &unknown):
		return fmt.Sprintf("its certificate (%s) is signed by %q, which is not in ca_file", name, e.Certificate.Issuer)
	}
	return fmt.Sprintf("its certificate (%s): %s", name, strings.TrimPrefix(e.Err.Error(), "x509: "))
}

// Alerts with which clients refuse a certificate (RFC 8446, 6.2).
const (
	alertBadCertificate     = 42
	alertCertificateExpired = 45
	alertCertificateUnknown = 46
	alertUnknownCA          = 48
	alertProtocolVersion    = 70
)

// alertText returns the reason for a TLS alert from a client. The type of alert is a number, and not exported by crypto/tls.
func alertText(alert error, cert *x509.Certificate) string {
	code := uint64(0)
	if v := reflect.ValueOf(alert); v.CanUint() {
		code = v.Uint()
	}
	switch code {
	case alertCertificateExpired:
		return "it reports that this listener's certificate has expired; the certificate is " + validity(cert) + ": is the device's clock right?"
	case alertBadCertificate, alertCertificateUnknown:
		return certificateRefused(cert)
	case alertUnknownCA:
		return fmt.Sprintf("it does not trust this listener's certificate: give the device the certificate of the authority %q", cert.Issuer)
	case alertProtocolVersion:
		return "it accepts neither TLS 1.2 nor 1.3"
	}
	return "it ends the TLS handshake: " + strings.TrimPrefix(alert.Error(), "tls: ")
}

// certificateRefused returns the possible reasons why a client refuses cert.
func certificateRefused(cert *x509.Certificate) string {
	names := strings.Join(cert.DNSNames, ", ")
	for _, ip := range cert.IPAddresses {
		names += " " + ip.String()
	}
	return fmt.Sprintf("it refuses this listener's certificate, which is %s: the device's clock may be wrong, it may not know the authority %q, "+
		"or it connects to a name that is not in the certificate (%s)", validity(cert), cert.Issuer, strings.TrimSpace(names))
}

func validity(cert *x509.Certificate) string {
	return fmt.Sprintf("valid from %s to %s", cert.NotBefore.UTC().Format("2006-01-02"), cert.NotAfter.UTC().Format("2006-01-02"))
}
