package auth

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"strings"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
)

// expiryWarning is how long before its expiry a certificate is reported as expiring. For short-lived
// certificates, a sixth of their lifetime is used if that is shorter.
const expiryWarning = 30 * 24 * time.Hour

// CertificateProblems returns any problems with a listener's certificate.
func CertificateProblems(address string, reloader *certs.Reloader, now time.Time) (list []problem.Problem) {
	add := func(kind, reason string, args ...any) {
		list = append(list, problem.Problem{Kind: kind, Reason: fmt.Sprintf(reason, args...)})
	}
	cert, err := reloader.Certificate()
	if cert == nil {
		add(problem.CertificateUnusable, "the listener %s has no certificate: %s", address, err)
		return list
	}
	if err != nil {
		add(problem.FileInvalid, "the listener %s: %s", address, err)
	}
	remaining := cert.NotAfter.Sub(now)
	end := cert.NotAfter.UTC().Format("2006-01-02 15:04")
	switch {
	case remaining <= 0:
		add(problem.CertificateUnusable, "the certificate of the listener %s was valid until %s", address, end)
	case remaining < min(expiryWarning, cert.NotAfter.Sub(cert.NotBefore)/6):
		add(problem.CertificateExpiring, "the certificate of the listener %s is valid until %s", address, end)
	}
	return list
}

// HandshakeProblem explains why a TLS handshake failed. It returns "" if the cause was a network error.
func HandshakeProblem(err error, reloader *certs.Reloader) string {
	var header tls.RecordHeaderError
	var client *certs.ClientError
	var network *net.OpError
	cert, certErr := reloader.Certificate()
	reason := ""
	switch {
	case cert == nil:
		reason = "this listener has no certificate: " + certErr.Error()
	case errors.As(err, &header):
		reason = "it does not speak TLS, but this listener needs it"
		if protocol := plainProtocol(header.RecordHeader[0]); protocol != "" {
			reason = "it speaks " + protocol + " without encryption, but this listener needs TLS"
		}
	case errors.As(err, &client):
		reason = clientCertificateProblem(client)
	case errors.As(err, &network) && network.Op == "remote error":
		reason = alertText(network.Err, cert)
	case strings.Contains(err.Error(), "bad record MAC"):
		// OpenSSL rejects a certificate with an unencrypted alert, even in TLS 1.3. Go reports that as a
		// corrupt record and drops the alert code.
		reason = certificateRejected(cert)
	case errors.As(err, &network) && network.Op != "local error", errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return ""
	case strings.Contains(err.Error(), "unsupported versions"):
		reason = "it does not support TLS " + strings.Join(reloader.Versions(), " or ") + ", which this listener needs"
	case strings.Contains(err.Error(), "no cipher suite"):
		reason = reloader.CipherProblem(cert)
	case strings.Contains(err.Error(), "didn't provide a certificate"):
		reason = "it has no client certificate, but this listener needs one (client_certificate)"
	default:
		reason = "TLS: " + strings.TrimPrefix(err.Error(), "tls: ")
	}
	return reason
}

// plainProtocol guesses the name of an unencrypted protocol from its first byte. It returns "" if the byte is
// not recognized.
func plainProtocol(first byte) string {
	switch first {
	case byte(packet.TypeConnect) << 4:
		return "MQTT"
	case 'G', 'P', 'H', 'O': // GET, POST, PUT, HEAD, OPTIONS
		return "HTTP or WebSocket"
	case 0: // the high byte of the request size
		return "Kafka"
	}
	return ""
}

// clientCertificateProblem explains why a client certificate was rejected.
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

// TLS alerts that clients send when they abort a handshake (RFC 8446, section 6.2).
const (
	alertBadCertificate     = 42
	alertCertificateExpired = 45
	alertCertificateUnknown = 46
	alertUnknownCA          = 48
	alertProtocolVersion    = 70
)

// alertText explains a TLS alert received from a client. The alert has an integer type that crypto/tls does
// not export.
func alertText(alert error, cert *x509.Certificate) string {
	code := uint64(0)
	if v := reflect.ValueOf(alert); v.CanUint() {
		code = v.Uint()
	}
	switch code {
	case alertCertificateExpired:
		return "it reports that this listener's certificate has expired; the certificate is " + validity(cert) + ": is the device's clock right?"
	case alertBadCertificate, alertCertificateUnknown:
		return certificateRejected(cert)
	case alertUnknownCA:
		return fmt.Sprintf("it does not trust this listener's certificate: give the device the certificate of the CA %q", cert.Issuer)
	case alertProtocolVersion:
		return "it accepts neither TLS 1.2 nor 1.3"
	}
	return "it aborted the TLS handshake: " + strings.TrimPrefix(alert.Error(), "tls: ")
}

// certificateRejected lists the possible reasons why a client rejected cert.
func certificateRejected(cert *x509.Certificate) string {
	names := strings.Join(cert.DNSNames, ", ")
	for _, ip := range cert.IPAddresses {
		names += " " + ip.String()
	}
	return fmt.Sprintf("it rejected this listener's certificate, which is %s: the device's clock may be wrong, it may not know the CA %q, "+
		"or it may be connecting to a name that is not in the certificate (%s)", validity(cert), cert.Issuer, strings.TrimSpace(names))
}

func validity(cert *x509.Certificate) string {
	return fmt.Sprintf("valid from %s to %s", cert.NotBefore.UTC().Format("2006-01-02"), cert.NotAfter.UTC().Format("2006-01-02"))
}
