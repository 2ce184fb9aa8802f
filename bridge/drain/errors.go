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

// ErrorKind is a kind of failure. It determines how the drain continues.
type ErrorKind uint8

const (
	Retry     ErrorKind = iota // the batch may be taken later
	Misplaced                  // the centre expects another sequence number
	Forgotten                  // the centre does not know the producer any more
	Rejected                   // the centre will never take this batch
	Corrupt                    // the centre reports that the bytes are damaged
	Denied                     // an operator has to change something
	Recode                     // the centre does not read the batch's codec: Sender.Traits has other codecs now
)

var errorKindNames = [...]string{"retry", "misplaced", "forgotten", "rejected", "corrupt", "denied", "recode"}

// String returns the name of the kind.
func (k ErrorKind) String() string {
	if int(k) < len(errorKindNames) {
		return errorKindNames[k]
	}
	return "unknown"
}

// Error is a failure with its kind.
type Error struct {
	Kind   ErrorKind
	Reason string // short and stable, such as the name of Kafka's error
	// Records are the offsets of the refused records, if the centre reports them; zero: the whole batch.
	Records Range
	// TimeLimits are upstream's limits, if it has rejected timestamps and reports them; otherwise nil.
	TimeLimits *TimeLimits
	// Own: the reason is a record's own size, topic or content. Other records may be fine. See MaxRejectedRun.
	Own bool
	Err error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// PartialError is the failure of a batch whose first records upstream has acknowledged. Only a sender with
// Traits.Unbatched returns it, and Err is of kind Retry.
type PartialError struct {
	Next int64 // offset of the first record that was not acknowledged; it is in the batch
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

// reasonText returns the text of an error for the status. If a certificate is the cause, it begins with the
// solution.
func reasonText(err error) string {
	if err == nil {
		return ""
	}
	if hint := CertificateHint(err); hint != "" {
		return fmt.Sprintf("%s (%s)", hint, human.OneLine(err.Error()))
	}
	return human.OneLine(err.Error())
}

// CertificateHint describes a certificate's fault and how to correct it. It returns "" for other errors.
func CertificateHint(err error) string {
	if e, ok := errors.AsType[x509.HostnameError](err); ok {
		return nameHint(e)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "the centre's certificate is signed by an authority that this gateway does not know: write the authority's certificate, or this one if it is signed by itself, to a file, and name that as ca_file in the uplink's tls section"
	}
	if e, ok := errors.AsType[x509.CertificateInvalidError](err); ok && e.Reason == x509.Expired {
		return fmt.Sprintf("the centre's certificate is valid from %s to %s, and this gateway's clock shows %s: correct the clock, or renew the certificate",
			e.Cert.NotBefore.Format(time.DateOnly), e.Cert.NotAfter.Format(time.DateOnly), time.Now().UTC().Format(time.DateTime))
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return "the centre does not use TLS at this port: use its port for TLS, or turn TLS off"
	}
	if strings.Contains(err.Error(), "remote error: tls: ") {
		return "the centre refuses the TLS connection: check cert_file and key_file in the uplink's tls section"
	}
	return ""
}

// nameHint is CertificateHint for a certificate that lacks the dialed name or address.
func nameHint(e x509.HostnameError) string {
	names := slices.Clone(e.Certificate.DNSNames)
	for _, ip := range e.Certificate.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) > 0 {
		return fmt.Sprintf("the centre's certificate is for %s, not for %s: use a name that it has in the address, or as server_name in the uplink's tls section",
			strings.Join(names, ", "), e.Host)
	}
	kind := "DNS:"
	if net.ParseIP(e.Host) != nil {
		kind = "IP:"
	}
	return fmt.Sprintf("the centre's certificate has no subjectAltName, so it is for no host; make one that has: "+
		"`openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=%s -addext subjectAltName=%s%s -keyout key.pem -out certificate.pem`", e.Host, kind, e.Host)
}
