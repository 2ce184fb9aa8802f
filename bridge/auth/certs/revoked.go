package certs

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/base/textfile"
)

// ErrRevoked means that a client certificate, or the CA that issued it, is listed in crl_file.
var ErrRevoked = errors.New("it is revoked (crl_file)")

// ErrNoRevocationList means that crl_file contains no list from the issuer of a client certificate, so the
// gateway cannot tell whether the certificate is revoked. OpenSSL, and therefore Mosquitto, rejects such
// certificates too.
var ErrNoRevocationList = errors.New("crl_file has no list from its issuer: add one, even if it is empty")

// revocations is the set of revoked certificates. It also has an entry without a serial number for each
// issuer that has a list.
type revocations map[revocation]bool

type revocation struct{ issuer, serial string }

func (r revocations) has(c *x509.Certificate) bool {
	return len(r) > 0 && r[revocation{c.Issuer.String(), c.SerialNumber.String()}]
}

// readRevocations reads a PEM file of certificate revocation lists (CRLs), each of which must be signed by
// one of cas. The dates of a list are ignored, because the clock may be wrong and an outdated list is no
// reason to reject every device.
func readRevocations(file string, cas []*x509.Certificate) (revocations, error) {
	text, err := textfile.Read(file, maxFileBytes)
	if err != nil {
		return nil, fmt.Errorf("crl_file: %w", err)
	}
	all, _, err := parseRevocations(file, text, cas)
	if err != nil {
		return nil, fmt.Errorf("crl_file: %w", err)
	}
	return all, nil
}

// CheckRevocations returns an error if a listener that trusts cas could not use text as its CRLFile. expiry
// is the earliest time at which one of the lists is due to be replaced, or zero if there is none.
func CheckRevocations(file string, text []byte, cas []*x509.Certificate) (expiry time.Time, err error) {
	_, expiry, err = parseRevocations(file, text, cas)
	return expiry, err
}

func parseRevocations(file string, text []byte, cas []*x509.Certificate) (all revocations, expiry time.Time, err error) {
	if text, err = checkPEM(file, text); err != nil {
		return nil, expiry, err
	}
	lists := pemBlocks(text, "X509 CRL")
	if len(lists) == 0 {
		return nil, expiry, fmt.Errorf("%s has no PEM revocation list", file)
	}
	all = revocations{}
	for _, der := range lists {
		next, err := all.add(der, cas)
		if err != nil {
			return nil, expiry, fmt.Errorf("%s: %w", file, err)
		}
		if expiry.IsZero() || (!next.IsZero() && next.Before(expiry)) {
			expiry = next
		}
	}
	return all, expiry, nil
}

// add adds the certificates in one CRL and returns the time of its next update.
func (r revocations) add(der []byte, cas []*x509.Certificate) (nextUpdate time.Time, err error) {
	//nolint:staticcheck // deprecated, but ParseRevocationList rejects version 1, which `openssl ca -gencrl` writes by default
	list, err := x509.ParseDERCRL(der)
	if err != nil {
		return nextUpdate, err
	}
	i := slices.IndexFunc(cas, func(a *x509.Certificate) bool {
		//nolint:staticcheck // as above
		return a.CheckCRLSignature(list) == nil
	})
	if i < 0 {
		return nextUpdate, fmt.Errorf("the list of %q is not signed by a CA in ca_file: add that CA's certificate there", list.TBSCertList.Issuer)
	}
	issuer := cas[i].Subject.String()
	r[revocation{issuer: issuer}] = true
	for _, c := range list.TBSCertList.RevokedCertificates {
		r[revocation{issuer, c.SerialNumber.String()}] = true
	}
	return list.TBSCertList.NextUpdate, nil
}

// trustStore decides which client certificates are accepted. It is immutable.
type trustStore struct {
	roots   *x509.CertPool // the CAs that are not revoked
	revoked revocations
}

// readTrust reads ca_file and crl_file.
func (s *Server) readTrust() (t trustStore, err error) {
	cas, err := readCAs(s.CAFile)
	if err == nil && s.CRLFile != "" {
		t.revoked, err = readRevocations(s.CRLFile, cas)
	}
	t.roots = newCertPool(slices.DeleteFunc(cas, t.revoked.has))
	return t, err
}

// Peer holds the client certificate of an open connection. It is not safe for concurrent use.
type Peer struct {
	Chain []*x509.Certificate // set by the caller after the handshake; empty without a certificate

	reloader *Reloader
	roots    *x509.CertPool // the roots that Chain was verified against, or older ones
}

// NewPeer returns the Peer for a new connection. Call it before the handshake.
func (r *Reloader) NewPeer() Peer { return Peer{reloader: r, roots: r.currentTrust().roots} }

// Check returns a [*ClientError] if the certificate has been revoked or its CA removed since the handshake.
// The error may wrap [ErrRevoked] or [ErrNoRevocationList]. Signatures are verified again only if the CAs
// have changed.
func (p *Peer) Check() error {
	if len(p.Chain) == 0 {
		return nil
	}
	t := p.reloader.currentTrust()
	if t.roots == p.roots {
		return t.checkRevoked(p.Chain)
	}
	err := t.verify(p.Chain)
	if err == nil {
		p.roots = t.roots
	}
	return err
}

func (t trustStore) checkRevoked(chain []*x509.Certificate) error {
	if slices.ContainsFunc(chain, t.revoked.has) {
		return &ClientError{chain[0], ErrRevoked}
	}
	if t.revoked != nil && !t.revoked[revocation{issuer: chain[0].Issuer.String()}] {
		return &ClientError{chain[0], ErrNoRevocationList}
	}
	return nil
}
