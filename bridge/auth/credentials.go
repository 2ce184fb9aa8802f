package auth

import (
	"errors"
	"time"

	"cistern/bridge/auth/certs"
)

// Account is the state of a user name. The zero value describes a name that has never been a user.
type Account struct {
	Password uint64 // changes whenever the password is set; 0 if there is no such user
	Removed  bool   // an operator removed the user, so its certificate is rejected too
}

// Accounts returns the current [Account] for a user name. A nil Accounts is allowed.
type Accounts func(user string) Account

// Login records how an MQTT or Kafka client authenticated. It is not safe for concurrent use.
type Login struct {
	Peer *certs.Peer // nil without TLS

	user        string // "" unless authenticated by password or certificate
	hasPassword bool
	password    uint64 // Account.Password
}

// LoginInterval is how often servers check that the credentials of open connections are still valid.
const LoginInterval = time.Second

// ErrUserRemoved is returned by [Login.Check] if the user no longer exists.
var ErrUserRemoved = errors.New("its user was removed")

var errNewPassword = errors.New("its user's password was changed")

// UseCertificate records that the client authenticated as user with a certificate.
func (l *Login) UseCertificate(user string) { l.user = user }

// UsePassword records which password the user currently has. Call it before verifying the password, because
// verification can take a minute and the password may change in the meantime.
func (l *Login) UsePassword(accounts Accounts, user string) {
	if accounts != nil {
		l.user, l.hasPassword, l.password = user, true, accounts(user).Password
	}
}

// Check returns an error if the user, password or certificate is no longer valid. It returns [ErrUserRemoved]
// if the user was removed.
func (l *Login) Check(accounts Accounts) error {
	if l.Peer != nil {
		if wrong, ok := errors.AsType[*certs.ClientError](l.Peer.Check()); ok {
			return errors.New(clientCertificateProblem(wrong))
		}
	}
	if l.user == "" || accounts == nil {
		return nil
	}
	switch a := accounts(l.user); {
	case a.Removed, l.hasPassword && a.Password == 0:
		return ErrUserRemoved
	case l.hasPassword && a.Password != l.password:
		return errNewPassword
	}
	return nil
}
