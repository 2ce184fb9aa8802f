package certs

import (
	"slices"
	"sync"
)

// Logins tracks the credentials for all of a gateway's outgoing connections: to the upstream, its proxy and
// external brokers. The zero value is ready to use. It is safe for concurrent use.
type Logins struct {
	mu  sync.Mutex
	all []*Login
}

// Open is like [Client.Open] and returns the same errors, but also remembers the result for
// [Logins.Problems].
func (l *Logins) Open(files Client, passwordFile string) (*Login, error) {
	login, err := files.Open(passwordFile)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, login)
	return login, nil
}

// Problems returns the current [Login.Problem] of every member of the set that has one.
func (l *Logins) Problems() (errs []error) {
	l.mu.Lock()
	all := slices.Clone(l.all)
	l.mu.Unlock()
	for _, login := range all {
		if err := login.Problem(); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}
