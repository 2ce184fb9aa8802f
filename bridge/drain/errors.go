package drain

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"cistern/gossip/base/human"
)

// ErrorKind classifies a failure and determines how the drain proceeds.
type ErrorKind uint8

const (
	Retry           ErrorKind = iota // the batch may be accepted later
	OutOfSequence                    // the upstream expects a different sequence number
	UnknownProducer                  // the upstream no longer knows the producer
	Rejected                         // the upstream will never accept this batch
	Corrupt                          // the upstream reports that the batch is damaged
	Denied                           // an operator must intervene
	Recode                           // the upstream does not support the batch's codec; Sender.Traits now lists others
)

var errorKindNames = [...]string{"retry", "out_of_sequence", "unknown_producer", "rejected", "corrupt", "denied", "recode"}

// String returns the name of the kind.
func (k ErrorKind) String() string {
	if int(k) < len(errorKindNames) {
		return errorKindNames[k]
	}
	return "unknown"
}

// Error is a failure annotated with its [ErrorKind].
type Error struct {
	Kind   ErrorKind
	Reason string // short, stable identifier, such as the name of a Kafka error code
	// Records holds the offsets of the rejected records, if the upstream reports them. The zero value means
	// the whole batch.
	Records Range
	// TimeLimits holds the upstream's timestamp limits if it rejected a timestamp and reported them.
	// Otherwise it is nil.
	TimeLimits *TimeLimits
	// RecordSpecific is true if the failure is due to a record's own size, topic or content, so that other records may
	// well be accepted. See MaxRejectedRun.
	RecordSpecific bool
	Err            error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// PartialError reports that a batch failed after the upstream had acknowledged its first records. Only
// senders with Traits.Unbatched return it, and Err is always of kind [Retry].
type PartialError struct {
	Next int64 // offset of the first unacknowledged record; always within the batch
	Err  error
}

func (e *PartialError) Error() string { return e.Err.Error() }
func (e *PartialError) Unwrap() error { return e.Err }

// KindOf returns the kind of err, or Retry if it has none.
func KindOf(err error) ErrorKind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return Retry
}

func reasonOf(err error) string {
	if e, ok := errors.AsType[*Error](err); ok && e.Reason != "" {
		return e.Reason
	}
	return KindOf(err).String()
}

// reasonText formats an error for the status. For certificate errors, the text starts with a hint on how to
// fix the problem.
func reasonText(err error) string {
	if err == nil {
		return ""
	}
	if hint := CertificateHint(err); hint != "" {
		return fmt.Sprintf("%s (%s)", hint, human.OneLine(err.Error()))
	}
	return human.OneLine(err.Error())
}

// CertificateHint describes what is wrong with a certificate and how to fix it. It returns "" for other
// errors.
func CertificateHint(err error) string {
	if e, ok := errors.AsType[x509.HostnameError](err); ok {
		return nameHint(e)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "the upstream's certificate is signed by a CA that this gateway does not know: save the CA certificate (or the certificate itself, if it is self-signed) to a file, and set that as ca_file in the uplink's tls section"
	}
	if e, ok := errors.AsType[x509.CertificateInvalidError](err); ok && e.Reason == x509.Expired {
		return fmt.Sprintf("the upstream's certificate is valid from %s to %s, but this gateway's clock shows %s: correct the clock, or renew the certificate",
			e.Cert.NotBefore.Format(time.DateOnly), e.Cert.NotAfter.Format(time.DateOnly), time.Now().UTC().Format(time.DateTime))
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return "the upstream does not use TLS on this port: use its TLS port, or turn TLS off"
	}
	if strings.Contains(err.Error(), "remote error: tls: ") {
		return "the upstream rejected the TLS connection: check cert_file and key_file in the uplink's tls section"
	}
	return ""
}

// nameHint implements CertificateHint for a certificate that does not cover the dialed name or address.
func nameHint(e x509.HostnameError) string {
	names := slices.Clone(e.Certificate.DNSNames)
	for _, ip := range e.Certificate.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) > 0 {
		return fmt.Sprintf("the upstream's certificate is for %s, not for %s: use one of its names in the address, or as server_name in the uplink's tls section",
			strings.Join(names, ", "), e.Host)
	}
	kind := "DNS:"
	if net.ParseIP(e.Host) != nil {
		kind = "IP:"
	}
	return fmt.Sprintf("the upstream's certificate has no subjectAltName, so it is not valid for any host; create one that has it: "+
		"`openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=%s -addext subjectAltName=%s%s -keyout key.pem -out certificate.pem`", e.Host, kind, e.Host)
}
