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

// refused is the last session for which the table had no room.
type refused struct {
	client string
	err    error
	at     time.Time
}

const (
	refusedShown = 10 * time.Minute // how long Problem returns a refused session
	failureMin   = 5 * time.Second  // Problem ignores shorter failures, such as the election of a leader
)

// HasNoRoom reports whether an error of Save means that the session does not fit. Waiting does not help then.
func HasNoRoom(err error) bool {
	return errors.Is(err, table.ErrFull) || errors.Is(err, table.ErrTooLarge)
}

func (r *refused) note(key string, err error) {
	if HasNoRoom(err) {
		*r = refused{ClientID(key), err, time.Now()}
	}
}

var errStalled = errors.New("too few gateways of the site have confirmed it")

// Problem returns the reason why sessions are not kept, or "" if all are.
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
	return fmt.Sprintf("%s can't be saved now, such as that of client %q: %s", human.Plural(len(unsaved), "session"), slices.Min(unsaved),
		cmp.Or(d.failure, errStalled))
}
