package kafka

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"cistern/gossip/await"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestCheckIterations(t *testing.T) {
	for challenge, ok := range map[string]bool{
		"r=abc,s=c2FsdA==,i=4096":    true,
		"r=abc,s=c2FsdA==,i=262144":  true,
		"r=abc,s=c2FsdA==,i=262145":  false,
		"i=2000000000":               false,
		"v=rmF9pqV8S7suAoZWja4dJRkF": true,
		"":                           true,
	} {
		if err := checkIterations([]byte(challenge)); (err == nil) != ok || err != nil && !errors.Is(err, ErrAuth) {
			t.Errorf("checkIterations(%q): got %v, want accepted = %t", challenge, err, ok)
		}
	}
}

// Kafka answers SASLHandshake with ILLEGAL_SASL_STATE on a listener without SASL.
func TestUserOnListenerWithoutSASL(t *testing.T) {
	c, cluster := newClient(t)
	c.cfg.SASL = &SASL{Mechanism: Plain, User: "gateway"}
	cluster.ControlKey(int16(kmsg.SASLHandshake), func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		resp := r.ResponseKind().(*kmsg.SASLHandshakeResponse)
		resp.ErrorCode = kerr.IllegalSaslState.Code
		return resp, nil, true
	})
	if _, err := c.Metadata(t.Context()); !errors.Is(err, ErrAuth) || !strings.Contains(err.Error(), "takes no user") {
		t.Errorf("got %v, want ErrAuth with advice", err)
	}
}

// A connection whose SASL session has ended is not used again.
func TestNewConnectionAfterSession(t *testing.T) {
	c, cluster := newClient(t)
	c.cfg.SASL = &SASL{Mechanism: OAuthBearer}
	var logins atomic.Int64
	cluster.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		resp := r.ResponseKind()
		if login, ok := resp.(*kmsg.SASLAuthenticateResponse); ok && logins.Add(1) == 1 {
			login.SessionLifetimeMillis = 1
		}
		return resp, nil, r.Key() == int16(kmsg.SASLHandshake) || r.Key() == int16(kmsg.SASLAuthenticate)
	})
	await.True(t, func() bool {
		if _, err := c.Metadata(t.Context()); err != nil {
			t.Fatal(err)
		}
		return logins.Load() > 1
	}, "a second login")
}
