package auth

import "testing"

type accounts map[string]Account

func (a accounts) Account(user string) Account { return a[user] }
func (accounts) Revision() uint64              { return 0 }
func (accounts) LateAuth() Authenticator       { return nil }

// A client that has sent no password must not gain the topics of a user that is added later.
func TestClaimEndsWhenItsNameIsTaken(t *testing.T) {
	var c Credentials
	c.UseClaim("plug")
	if err := c.Check(accounts{"other": {PasswordID: 1}}); err != nil {
		t.Errorf("with another user: %v", err)
	}
	if c.Check(accounts{"plug": {PasswordID: 1}}) == nil {
		t.Error("the claim is still valid")
	}
}
