package auth

import (
	"context"
	"errors"
	"net/netip"
)

// Authenticator checks passwords. Many connections call it at once, so it has to limit its use of processor time.
type Authenticator interface {
	// Authenticate returns nil if the password is right, and ErrBadCredentials if the user is unknown or the password
	// is wrong. Any other error means that the password could not be checked now. ctx ends when the client has waited
	// for too long.
	Authenticate(ctx context.Context, from netip.Addr, user string, password []byte) error
	// Has reports whether the user exists.
	Has(user string) bool
	// Problem returns an error if the users can't be read, or only some of them.
	Problem() error
}

// ErrBadCredentials is the error of an Authenticator for an unknown user or a wrong password.
var ErrBadCredentials = errors.New("unknown user or wrong password")

// Access decides which topics clients may use.
type Access interface {
	// Permissions returns the rights of a client. user is "" if the client has no user name.
	Permissions(user, client string) Permissions
	// Problem returns an error if some rules can't be used.
	Problem() error
}

// Permissions are the topics that a client may use. When the rules change, the rights change, too. The methods are called for
// each message, from several goroutines, and must not block.
type Permissions interface {
	MayPublish(topic string) bool
	// MaySubscribe returns false if the client may receive no topic that matches the filter.
	MaySubscribe(filter string) bool
	MayReceive(topic string) bool
	// MayReceiveAll returns true only if the client may receive each topic that matches the filter, and none of except.
	MayReceiveAll(filter string, except ...string) bool
	// MayPublishAll returns true only if the client may publish to each topic that matches the filter.
	MayPublishAll(filter string) bool
	// IsEmpty reports whether the client may use no topic at all.
	IsEmpty() bool
}
