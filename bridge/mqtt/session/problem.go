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

// rejection records the last session that did not fit in the table.
type rejection struct {
	client string
	err    error
	at     time.Time
}

const (
	rejectionTTL       = 10 * time.Minute // how long Problem reports a rejected session
	minFailureDuration = 5 * time.Second  // Problem ignores shorter failures, such as a leader election
)

// IsNoSpace reports whether an error from Save means that the session does not fit, in which case waiting
// will not help.
func IsNoSpace(err error) bool {
	return errors.Is(err, table.ErrFull) || errors.Is(err, table.ErrTooLarge)
}

func (r *rejection) record(key string, err error) {
	if IsNoSpace(err) {
		*r = rejection{ClientID(key), err, time.Now()}
	}
}

var errStalled = errors.New("too few gateways of the site have acknowledged it")

// Problem explains why some sessions are not being saved, or returns "" if all are.
func (d *Durable) Problem() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r := &d.lastRejection; r.err != nil && time.Since(r.at) < rejectionTTL {
		return fmt.Sprintf("client %q: %s", r.client, r.err)
	}
	if d.stalledAt.IsZero() || time.Since(d.stalledAt) < minFailureDuration {
		return ""
	}
	var unsaved []string
	for id, cl := range d.clients {
		if cl.written < cl.changes && cl.entry.State != nil {
			unsaved = append(unsaved, ClientID(id))
		}
	}
	if len(unsaved) == 0 {
		return ""
	}
	return fmt.Sprintf("%s can't be saved now, including that of client %q: %s", human.Plural(len(unsaved), "session"), slices.Min(unsaved),
		cmp.Or(d.failure, errStalled))
}
