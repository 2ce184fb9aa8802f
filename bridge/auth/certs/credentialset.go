package certs

import (
	"slices"
	"sync"
)

// CredentialSet tracks the credentials for all of a gateway's outgoing connections: to the upstream, its proxy and
// bridges. The zero value is ready to use. It is safe for concurrent use.
type CredentialSet struct {
	mu  sync.Mutex
	all []*Credentials
}

// Open is like [Client.Open] and returns the same errors, but also remembers the result for
// [CredentialSet.Problems].
func (s *CredentialSet) Open(files Client, passwordFile string) (*Credentials, error) {
	creds, err := files.Open(passwordFile)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(s.all, creds)
	return creds, nil
}

// Problems returns the current [Credentials.Problem] of every member of the set that has one.
func (s *CredentialSet) Problems() (errs []error) {
	s.mu.Lock()
	all := slices.Clone(s.all)
	s.mu.Unlock()
	for _, creds := range all {
		if err := creds.Problem(); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}
