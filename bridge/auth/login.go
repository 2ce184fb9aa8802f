package auth

import (
	"errors"
	"time"

	"cistern/bridge/auth/certs"
)

// Account is the state of a user name. The zero value is that of a name that never was a user.
type Account struct {
	Password uint64 // changes when the password is set; 0 if the name is no user
	Removed  bool   // the operator has removed the user, so its certificate is refused, too
}

// Accounts returns the current Account of a name. It may be nil.
type Accounts func(user string) Account

// Login has the proofs with which an MQTT or Kafka client has logged in. It is not safe for concurrent use.
type Login struct {
	Peer *certs.Peer // nil without encryption

	user        string // "" unless a password or a certificate proves it
	hasPassword bool
	password    uint64 // Account.Password
}

// LoginInterval is the time between checks of the logins of open connections.
const LoginInterval = time.Second

// ErrUserRemoved is returned by [Login.Check] if the user no longer exists.
var ErrUserRemoved = errors.New("its user was removed")

var errNewPassword = errors.New("the password of its user was changed")

// UseCertificate notes that the client's certificate names the user.
func (l *Login) UseCertificate(user string) { l.user = user }

// UsePassword notes the user's current password. Call it before the password is checked, which may take a minute.
func (l *Login) UsePassword(accounts Accounts, user string) {
	if accounts != nil {
		l.user, l.hasPassword, l.password = user, true, accounts(user).Password
	}
}

// Check returns an error if the user, the password or the certificate of the login is no longer valid.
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
