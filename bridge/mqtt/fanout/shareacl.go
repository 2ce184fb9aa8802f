package fanout

import (
	"slices"
	"strings"
)

// A member is restricted if its ACL allows it to receive only some of the topics that match the
// subscription's filter. A message that no connected member may receive is dropped. A user with access to a
// single topic could therefore destroy other users' messages by joining their group while they are offline or
// connected to another gateway. Two rules prevent this:
//
//   - A gateway that has only restricted members serves no partition while an unrestricted member is
//     connected to another gateway.
//   - A message that no local member may receive waits as long as the subscription has an unrestricted member
//     anywhere.

// restrictable is a Subscriber that is subject to an ACL. Its methods must not block.
type restrictable interface {
	// MayReceiveAll reports whether the client may receive every topic that matches a filter.
	MayReceiveAll(filter string) bool
	// ReportBlockedShare reports that a shared subscription is waiting for a member with broader permissions.
	ReportBlockedShare(name string)
}

// restrictedMark prefixes the names of restricted members in Share.offline and shareEntry. It is not valid
// UTF-8, so no client ID contains it. It also sorts last, so restricted members are dropped first when an
// entry is truncated.
const restrictedMark = "\xff"

func isUnrestricted(member string) bool { return !strings.HasPrefix(member, restrictedMark) }

// memberName returns the reader's name as a member of a shared subscription to filter.
func (r *Reader) memberName(filter string) string {
	if x, ok := r.s.(restrictable); ok && !x.MayReceiveAll(filter) {
		return restrictedMark + r.sessionKey
	}
	return r.sessionKey
}

// clearOffline removes a reconnected member from the offline set. It tries both forms of the name, since the
// member's permissions may have changed. positionsMu must be held.
func (s *Share) clearOffline(member string) {
	key := strings.TrimPrefix(member, restrictedMark)
	delete(s.offline, key)
	delete(s.offline, restrictedMark+key)
}

// hasUnrestricted reports whether the entry has an unrestricted member that is connected or has an unexpired
// session.
func (e *shareEntry) hasUnrestricted(now int64) bool {
	for member, until := range e.Offline {
		if isUnrestricted(member) && until >= now {
			return true
		}
	}
	return slices.ContainsFunc(e.Clients, isUnrestricted)
}

// updateUnrestricted sets hasUnrestrictedElsewhere from the entries of the other gateways.
func (s *Share) updateUnrestricted(others map[string]*shareEntry) {
	found := false
	now := s.f.c.Seconds()
	for _, e := range others {
		found = found || e.hasUnrestricted(now)
	}
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	s.hasUnrestrictedElsewhere = found
}

// waitsForUnrestricted reports whether a message that no local member can receive must wait for another
// member. s.mu must be held.
func (s *Share) waitsForUnrestricted() bool {
	if slices.ContainsFunc(s.members, func(m *subscription) bool { return isUnrestricted(m.member) }) {
		return false
	}
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	here := shareEntry{Offline: s.offline}
	return s.hasUnrestrictedElsewhere || here.hasUnrestricted(0) // Share.entry prunes the expired sessions
}
