package mqtt

import (
	"maps"
	"slices"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/problem"
)

// fileProblems returns any problems with the ACL files and the listeners' certificates.
func (s *Server) fileProblems(now time.Time) (list []problem.Problem) {
	acls := []auth.Access{s.config.Access}
	own := s.listenerACLs()
	for _, path := range slices.Sorted(maps.Keys(own)) {
		acls = append(acls, own[path])
	}
	for _, a := range acls {
		if a == nil {
			continue
		}
		if err := a.Problem(); err != nil && !slices.ContainsFunc(list, func(p problem.Problem) bool { return p.Reason == err.Error() }) {
			list = append(list, problem.Problem{Kind: problem.FileInvalid, Reason: err.Error()})
		}
	}
	s.mu.Lock()
	listeners := s.listeners
	s.mu.Unlock()
	for _, l := range listeners {
		if l.certs != nil {
			list = append(list, auth.CertificateProblems(l.config.Address, l.certs, now)...)
		}
	}
	return list
}
