package certs

import (
	"slices"
	"sync"
)

// Logins has the files of all connections that a gateway opens: to the centre, its proxy and external brokers. The zero value is
// ready, and allows concurrent calls.
type Logins struct {
	mu  sync.Mutex
	all []*Login
}

// Open is Client.Open. It keeps the result for Problems.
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

// Problems returns an error for each login whose files have one now.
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
