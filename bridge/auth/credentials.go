package auth

import (
	"errors"
	"time"

	"cistern/bridge/auth/certs"
)

// Account is the state of a user name. The zero value describes a name that has never been a user.
type Account struct {
	PasswordID uint64 // changes whenever the password is set; 0 if there is no such user
	Removed    bool   // an operator removed the user, so its certificate is rejected too
}

// Accounts holds the users of a site, which change while clients are connected. A nil Accounts is allowed.
type Accounts interface {
	// Account returns the current state of a user name.
	Account(user string) Account
	// Revision returns a number that increases whenever a user or an ACL may have changed.
	Revision() uint64
	// LateAuth is for a server whose listeners do not require a user. It returns nil until the first user is
	// created. From then on, a client that sends a user name must also send the password, or it would gain that
	// user's permissions.
	LateAuth() Authenticator
}

// Credentials records how an MQTT or Kafka client authenticated. It is not safe for concurrent use.
type Credentials struct {
	Peer *certs.Peer // nil without TLS

	user        string // "" unless authenticated by password or certificate, or claimed
	hasPassword bool
	isClaim     bool   // see UseClaim
	passwordID  uint64 // Account.PasswordID
}

// RecheckInterval is how often servers check that the credentials of open connections are still valid.
const RecheckInterval = time.Second

// ErrUserRemoved is returned by [Credentials.Check] if the user no longer exists.
var ErrUserRemoved = errors.New("its user was removed")

var (
	errPasswordChanged = errors.New("its user's password was changed")
	errUserAdded       = errors.New("its name now belongs to a user, whose password it has to send")
)

// UseClaim records a name that was accepted because there are no users. It is valid until a user gets that name, or the
// client would gain that user's topics.
func (c *Credentials) UseClaim(user string) {
	c.user = user
	c.isClaim = true
}

// UseCertificate records that the client authenticated as user with a certificate.
func (c *Credentials) UseCertificate(user string) { c.user = user }

// UsePassword records which password the user currently has. Call it before verifying the password, because
// verification can take a minute and the password may change in the meantime.
func (c *Credentials) UsePassword(accounts Accounts, user string) {
	if accounts != nil {
		c.user = user
		c.hasPassword = true
		c.passwordID = accounts.Account(user).PasswordID
	}
}

// Check returns an error if the user, password or certificate is no longer valid. It returns [ErrUserRemoved]
// if the user was removed.
func (c *Credentials) Check(accounts Accounts) error {
	if c.Peer != nil {
		if certErr, ok := errors.AsType[*certs.ClientError](c.Peer.Check()); ok {
			return errors.New(clientCertificateProblem(certErr))
		}
	}
	if c.user == "" || accounts == nil {
		return nil
	}
	switch a := accounts.Account(c.user); {
	case a.Removed, c.hasPassword && a.PasswordID == 0:
		return ErrUserRemoved
	case c.hasPassword && a.PasswordID != c.passwordID:
		return errPasswordChanged
	case c.isClaim && a.PasswordID != 0:
		return errUserAdded
	}
	return nil
}
