package session

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/base/human"
	"cistern/segstore/table"
)

// refused records the last session that did not fit in the table.
type refused struct {
	client string
	err    error
	at     time.Time
}

const (
	refusedShown = 10 * time.Minute // how long Problem reports a rejected session
	failureMin   = 5 * time.Second  // Problem ignores shorter failures, such as a leader election
)

// HasNoRoom reports whether an error from Save means that the session does not fit, in which case waiting
// will not help.
func HasNoRoom(err error) bool {
	return errors.Is(err, table.ErrFull) || errors.Is(err, table.ErrTooLarge)
}

func (r *refused) note(key string, err error) {
	if HasNoRoom(err) {
		*r = refused{ClientID(key), err, time.Now()}
	}
}

var errStalled = errors.New("too few gateways of the site have acknowledged it")

// Problem explains why some sessions are not being saved, or returns "" if all are.
func (d *Durable) Problem() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r := &d.refused; r.err != nil && time.Since(r.at) < refusedShown {
		return fmt.Sprintf("client %q: %s", r.client, r.err)
	}
	if d.stalledAt.IsZero() || time.Since(d.stalledAt) < failureMin {
		return ""
	}
	var unsaved []string
	for id, cl := range d.clients {
		if cl.kept() < cl.changes && cl.entry.State != nil {
			unsaved = append(unsaved, ClientID(id))
		}
	}
	if len(unsaved) == 0 {
		return ""
	}
	return fmt.Sprintf("%s can't be saved now, including that of client %q: %s", human.Plural(len(unsaved), "session"), slices.Min(unsaved),
		cmp.Or(d.failure, errStalled))
}
