package mqtt

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"cistern/bridge/auth/certs"
)

// expiryWarning is the remaining time from which on a certificate is reported. For short-lived certificates it is a sixth of
// their lifetime, if that is less.
const expiryWarning = 30 * 24 * time.Hour

// fileProblems returns the problems of the access rules and of the listeners' certificates.
func (s *Server) fileProblems(now time.Time) (list []Problem) {
	acls := []Access{s.config.Access}
	for _, path := range slices.Sorted(maps.Keys(s.config.ListenerAccess)) {
		if a := s.config.ListenerAccess[path]; a != s.config.Access {
			acls = append(acls, a)
		}
	}
	for _, a := range acls {
		if a == nil {
			continue
		}
		if err := a.Problem(); err != nil {
			list = append(list, Problem{Kind: FileWrong, Reason: err.Error()})
		}
	}
	s.mu.Lock()
	listeners := s.listeners
	s.mu.Unlock()
	for _, l := range listeners {
		if l.certs != nil {
			list = append(list, CertificateProblems(l.config.Address, l.certs, now)...)
		}
	}
	return list
}

// CertificateProblems returns the problems of a listener's certificate.
func CertificateProblems(address string, keeper *certs.Keeper, now time.Time) (list []Problem) {
	add := func(kind, reason string, args ...any) {
		list = append(list, Problem{Kind: kind, Reason: fmt.Sprintf(reason, args...)})
	}
	cert, err := keeper.Certificate()
	if cert == nil {
		add(CertificateUnusable, "the listener %s has no certificate: %s", address, err)
		return list
	}
	if err != nil {
		add(FileWrong, "the listener %s: %s", address, err)
	}
	left, end := cert.NotAfter.Sub(now), cert.NotAfter.UTC().Format("2006-01-02 15:04")
	switch {
	case left <= 0:
		add(CertificateUnusable, "the certificate of the listener %s was valid until %s", address, end)
	case left < min(expiryWarning, cert.NotAfter.Sub(cert.NotBefore)/6):
		add(CertificateExpires, "the certificate of the listener %s is valid until %s", address, end)
	}
	return list
}
