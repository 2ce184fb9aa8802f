package users

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"

	"cistern/bridge/auth"
	"cistern/bridge/auth/userlist"
)

// oneUser is a Directory in which every name has the same hash.
type oneUser struct{ hash string }

func (d *oneUser) Get(string) string { return d.hash }
func (d *oneUser) Problem() error    { return nil }

// A user who was removed while the gateway was offline cannot authenticate while the gateway is still
// catching up.
func TestAuthenticateWaitsUntilCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hash, _ := Hash("secret", true)
		d, caughtUp, result := &oneUser{hash}, make(chan struct{}), make(chan error, 1)
		v := NewVerifier(d)
		v.CaughtUp = caughtUp
		go func() { result <- v.Authenticate(t.Context(), netip.IPv6Loopback(), "bob", []byte("secret")) }()
		synctest.Wait()
		d.hash = userlist.Removed
		close(caughtUp)
		if err := <-result; !errors.Is(err, auth.ErrBadCredentials) {
			t.Errorf("got %v, want ErrBadCredentials", err)
		}
	})
}
