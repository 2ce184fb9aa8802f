package fanout

import (
	"slices"
	"strings"
)

// A member is restricted if it may receive only some topics of the subscription's filter. A message that no connected member may
// receive is dropped. So a user with one topic could destroy the messages of other users by joining their group, while they are
// away or at another gateway. Two rules prevent that:
//
//   - A gateway with only restricted members serves no partition while an unrestricted member is connected to another one.
//   - A message that the members here may not receive waits while the subscription has an unrestricted member anywhere.

// restrictable is a Subscriber that is subject to an ACL. Its methods do not block.
type restrictable interface {
	// MayReceiveAll reports whether the client may receive every topic that matches a filter.
	MayReceiveAll(filter string) bool
	// ReportBlockedShare reports that a shared subscription waits for a member that may receive more.
	ReportBlockedShare(name string)
}

// restrictedMark begins the names of restricted members in Share.away and shareEntry. It is not valid UTF-8, so no client id has
// it, and it sorts last, so unrestricted members are the last to be left out of an entry.
const restrictedMark = "\xff"

func isUnrestricted(member string) bool { return !strings.HasPrefix(member, restrictedMark) }

// memberName returns the name of the reader as a member of a shared subscription with a filter.
func (r *Reader) memberName(filter string) string {
	if x, ok := r.s.(restrictable); ok && !x.MayReceiveAll(filter) {
		return restrictedMark + r.sessionKey
	}
	return r.sessionKey
}

// deleteAway notes that a member is back, whose permissions may have changed. positionsMu is held.
func (s *Share) deleteAway(member string) {
	key := strings.TrimPrefix(member, restrictedMark)
	delete(s.away, key)
	delete(s.away, restrictedMark+key)
}

// hasUnrestricted reports whether an entry has an unrestricted member, connected or with a session.
func (e *shareEntry) hasUnrestricted(now int64) bool {
	for member, until := range e.Away {
		if isUnrestricted(member) && until >= now {
			return true
		}
	}
	return slices.ContainsFunc(e.Clients, isUnrestricted)
}

// noteUnrestricted sets hasUnrestrictedElsewhere from the entries of the other gateways.
func (s *Share) noteUnrestricted(others map[string]*shareEntry) {
	found, now := false, s.f.c.Seconds()
	for _, e := range others {
		found = found || e.hasUnrestricted(now)
	}
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	s.hasUnrestrictedElsewhere = found
}

// waitsForUnrestricted reports whether a message that fits no member here has to wait for another member. mu is held.
func (s *Share) waitsForUnrestricted() bool {
	if slices.ContainsFunc(s.members, func(m *subscription) bool { return isUnrestricted(m.member) }) {
		return false
	}
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	here := shareEntry{Away: s.away}
	return s.hasUnrestrictedElsewhere || here.hasUnrestricted(0) // entry deletes those whose sessions have ended
}
