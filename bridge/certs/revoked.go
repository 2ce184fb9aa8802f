package certs

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"

	"cistern/gossip/textfile"
)

// ErrRevoked is the error for a client certificate that is in crl_file, or whose authority is.
var ErrRevoked = errors.New("it is revoked (crl_file)")

// revocations has the revoked certificates.
type revocations map[revocation]bool

type revocation struct{ issuer, serial string }

func (r revocations) has(c *x509.Certificate) bool {
	return len(r) > 0 && r[revocation{c.Issuer.String(), c.SerialNumber.String()}]
}

// readRevocations reads a file of revocation lists in PEM. One of authorities must have signed each list. The dates of a
// list are ignored: the clock may be wrong, and an old list is no reason to refuse all devices.
func readRevocations(file string, authorities []*x509.Certificate) (revocations, error) {
	text, err := textfile.Read(file, fileBytesMax)
	if err != nil {
		return nil, fmt.Errorf("crl_file: %w", err)
	}
	lists := pemBlocks(text, "X509 CRL")
	if len(lists) == 0 {
		return nil, fmt.Errorf("crl_file: %s has no PEM revocation list; `openssl crl -inform DER -in FILE` converts one from DER", file)
	}
	all := revocations{}
	for _, der := range lists {
		if err := all.add(der, authorities); err != nil {
			return nil, fmt.Errorf("crl_file: %s: %w", file, err)
		}
	}
	return all, nil
}

// add adds the certificates of one list.
func (r revocations) add(der []byte, authorities []*x509.Certificate) error {
	//lint:ignore SA1019 ParseRevocationList refuses version 1, which `openssl ca -gencrl` writes by default
	list, err := x509.ParseDERCRL(der)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(authorities, func(a *x509.Certificate) bool {
		//lint:ignore SA1019 as above
		return a.CheckCRLSignature(list) == nil
	})
	if i < 0 {
		return fmt.Errorf("the list of %q is not signed by an authority in ca_file: add that authority's certificate there", list.TBSCertList.Issuer)
	}
	issuer := authorities[i].Subject.String()
	for _, c := range list.TBSCertList.RevokedCertificates {
		r[revocation{issuer, c.SerialNumber.String()}] = true
	}
	return nil
}

// pemBlocks returns the content of the PEM blocks of one type.
func pemBlocks(text []byte, kind string) (all [][]byte) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == kind {
			all = append(all, block.Bytes)
		}
	}
	return all
}

// trust decides which client certificates are accepted. It never changes.
type trust struct {
	roots   *x509.CertPool // the authorities that are not revoked
	revoked revocations
}

// readTrust reads ca_file and crl_file.
func (s *Server) readTrust() (t trust, err error) {
	authorities, err := readCAs(s.CAFile)
	if err == nil && s.CRLFile != "" {
		t.revoked, err = readRevocations(s.CRLFile, authorities)
	}
	t.roots = poolOf(slices.DeleteFunc(authorities, t.revoked.has))
	return t, err
}

// Peer is the certificate of an open connection. It is not safe for concurrent use.
type Peer struct {
	Chain []*x509.Certificate // set it after the handshake; empty without a certificate

	keeper *Keeper
	roots  *x509.CertPool // against which Chain was verified, or older ones
}

// NewPeer returns the Peer for a new connection. Call it before the handshake.
func (k *Keeper) NewPeer() Peer { return Peer{keeper: k, roots: k.currentTrust().roots} }

// Check returns a *ClientError if the certificate was revoked since the handshake, or its authority was removed. It checks
// signatures only after a change of the authorities.
func (p *Peer) Check() error {
	if len(p.Chain) == 0 {
		return nil
	}
	t := p.keeper.currentTrust()
	if t.roots == p.roots {
		return t.checkRevoked(p.Chain)
	}
	err := t.verify(p.Chain)
	if err == nil {
		p.roots = t.roots
	}
	return err
}

func (t trust) checkRevoked(chain []*x509.Certificate) error {
	if slices.ContainsFunc(chain, t.revoked.has) {
		return &ClientError{chain[0], ErrRevoked}
	}
	return nil
}
