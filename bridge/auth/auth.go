package auth

import (
	"context"
	"errors"
	"net/netip"
)

// Authenticator checks passwords. Many connections call it concurrently, so it must limit its CPU usage.
type Authenticator interface {
	// Authenticate returns nil if the password is correct, and [ErrBadCredentials] if the user is unknown or
	// the password is wrong. Any other error means that the password cannot be checked at the moment. ctx is
	// canceled when the client has waited too long.
	Authenticate(ctx context.Context, from netip.Addr, user string, password []byte) error
	// Has reports whether the user exists.
	Has(user string) bool
	// Problem returns an error if some or all of the users cannot be read.
	Problem() error
}

// ErrBadCredentials is returned by an [Authenticator] if the user is unknown or the password is wrong.
var ErrBadCredentials = errors.New("unknown user or wrong password")

// Access decides which topics clients may use.
type Access interface {
	// Permissions returns the permissions of a client. user is "" if the client has no user name.
	Permissions(user, client string) Permissions
	// Problem returns an error if some of the ACL rules cannot be used.
	Problem() error
}

// Permissions describes the topics that a client may use. It reflects later changes to the ACL. Its methods
// are called for every message, from multiple goroutines, and must not block.
type Permissions interface {
	MayPublish(topic string) bool
	// MaySubscribe returns false if the client may not receive any topic that matches the filter.
	MaySubscribe(filter string) bool
	MayReceive(topic string) bool
	// MayReceiveAll returns true only if the client may receive every topic that matches filter, not counting
	// topics that match a filter in except.
	MayReceiveAll(filter string, except ...string) bool
	// MayPublishAll returns true only if the client may publish to every topic that matches the filter.
	MayPublishAll(filter string) bool
	// IsEmpty reports whether the client has no access to any topic.
	IsEmpty() bool
	// IsUnrestricted reports whether no rules apply to the client at the moment, so that it may use every topic.
	IsUnrestricted() bool
}

// MirrorTopic is a pseudo-topic in the ACL. A client that may write to it may copy records from another site,
// with headers that only gateways set. It must be granted explicitly: the filter # does not match it.
const MirrorTopic = "$kafka/mirror"

// MayMirror reports whether a rule grants [MirrorTopic]. p may be nil.
func MayMirror(p Permissions) bool {
	return p != nil && p.MayPublish(MirrorTopic) && !p.IsUnrestricted()
}
