package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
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
		if err := checkIterations([]byte(challenge)); (err == nil) != ok || (err != nil && !errors.Is(err, ErrAuth)) {
			t.Errorf("checkIterations(%q): got %v, want accepted = %t", challenge, err, ok)
		}
	}
}

// On a listener without SASL, Kafka responds to SASLHandshake with ILLEGAL_SASL_STATE.
func TestUserOnListenerWithoutSASL(t *testing.T) {
	c, cluster := newClient(t)
	c.cfg.SASL = &SASL{Mechanism: Plain, User: "gateway"}
	cluster.ControlKey(int16(kmsg.SASLHandshake), func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		resp := r.ResponseKind().(*kmsg.SASLHandshakeResponse)
		resp.ErrorCode = kerr.IllegalSaslState.Code
		return resp, nil, true
	})
	if _, err := c.Metadata(t.Context()); !errors.Is(err, ErrAuth) || !strings.Contains(err.Error(), "does not use SASL") {
		t.Errorf("got %v, want ErrAuth with a hint", err)
	}
}

// A session is renewed on the same connection, with the current secret, between two other requests.
func TestSessionIsRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lifetime = time.Minute
		var network kfake.VirtualNetwork
		c, cluster := newClient(t, kfake.NumBrokers(1), kfake.Ports(9092), kfake.ListenFn(network.Listen))
		var dials, secrets atomic.Int64
		c.cfg.Dial = func(ctx context.Context, protocol, address string) (net.Conn, error) {
			dials.Add(1)
			return network.DialContext(ctx, protocol, address)
		}
		c.cfg.SASL = &SASL{Mechanism: Plain, User: "u", Secret: func(context.Context) (string, error) { return fmt.Sprint("secret-", secrets.Add(1)), nil }}
		var mu sync.Mutex
		var requests []string
		cluster.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
			cluster.KeepControl()
			mu.Lock()
			defer mu.Unlock()
			switch req := r.(type) {
			case *kmsg.SASLHandshakeRequest:
				requests = append(requests, "handshake")
				return r.ResponseKind(), nil, true
			case *kmsg.SASLAuthenticateRequest:
				secret := strings.TrimPrefix(string(req.SASLAuthBytes), "\x00u\x00")
				requests = append(requests, secret)
				resp := r.ResponseKind().(*kmsg.SASLAuthenticateResponse)
				resp.SessionLifetimeMillis = lifetime.Milliseconds()
				if secret == "secret-3" {
					resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
				}
				return resp, nil, true
			case *kmsg.MetadataRequest:
				requests = append(requests, "m")
			}
			return nil, nil, false
		})
		request := func() error {
			_, err := c.Metadata(t.Context())
			return err
		}
		await.NoError(t, request())
		time.Sleep(lifetime - time.Second)
		var concurrent errgroup.Group
		for range 3 {
			concurrent.Go(request)
		}
		await.NoError(t, concurrent.Wait())
		mu.Lock()
		got := strings.Join(requests, " ")
		mu.Unlock()
		if want := "handshake secret-1 m handshake secret-2 m m m"; got != want || dials.Load() != 1 {
			t.Errorf("got %q on %d connections, want %q on one", got, dials.Load(), want)
		}

		time.Sleep(lifetime)
		if err := request(); err == nil || errors.Is(err, ErrAuth) {
			t.Errorf("a rejected renewal: got %v, want a lost connection error", err)
		}
		synctest.Wait()
		await.NoError(t, request())
	})
}

func TestParseAWSCredentials(t *testing.T) {
	const keys = "aws_access_key_id = ID\r\naws_secret_access_key=SECRET\n"
	for text, want := range map[string]string{
		keys: "ID SECRET ",
		"# comment\n[default]\nregion = x\n" + keys + "aws_session_token = T==": "ID SECRET T==",
		"[gateway]\n" + keys: "ID SECRET ",
		"[default]\n" + keys + "[other]\naws_access_key_id = 2\naws_session_token = 2": "ID SECRET ",
		"[a]\n" + keys + "[b]\n" + keys:               "several profiles",
		"[default]\naws_secret_access_key = SECRET\n": "it needs the lines",
		"SECRET": "it needs the lines",

		"AWS_ACCESS_KEY_ID=ID\nAWS_SECRET_ACCESS_KEY=SECRET\nAWS_SESSION_TOKEN=T\n": "ID SECRET T", // from export-credentials
		"[default]\n" + keys + "# role_arn = x\n[other]\ncredential_process = x":    "ID SECRET ",
		"[profile default]\n" + keys + "[profile b]\nrole_arn = x":                  "ID SECRET ",
		"[default]\ncredential_process = get SECRET\n[other]\n" + keys:              "uses credential_process",
		"[default]\n" + keys + "credential_process = get SECRET":                    "uses credential_process",
		"[default]\nrole_arn = x\nsource_profile = base\n[base]\n" + keys:           "uses role_arn",
		"[default]\ncredential_process: get --profile=a":                            "uses credential_process",
		"[profile a]\nweb_identity_token_file = x":                                  "uses web_identity_token_file",
		"[profile a]\nsso_session = s\n[sso-session s]\nsso_region = x":             "uses sso_session",
		"[profile a]\ncredential_process = x\n[b]\n" + keys:                         "several profiles",
	} {
		auth, err := parseAWSCredentials(text)
		if err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET")) {
			t.Errorf("%q: got the error %q, want %q and no secret", text, err, want)
		}
		if got := auth.AccessKey + " " + auth.SecretKey + " " + auth.SessionToken; err == nil && got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestConsumerAuthenticates(t *testing.T) {
	for _, mechanism := range []string{Plain, ScramSHA256, ScramSHA512} {
		c, _ := newClient(t, kfake.NumBrokers(1), kfake.EnableSASL(), kfake.Superuser(mechanism, "anna", "right"))
		for _, password := range []string{"right", "wrong"} {
			c.cfg.SASL = &SASL{Mechanism: mechanism, User: "anna", Secret: func(context.Context) (string, error) { return password, nil }}
			consumer, err := c.NewConsumer()
			await.NoError(t, err)
			if err := consumer.Ping(t.Context()); (err == nil) != (password == "right") {
				t.Errorf("%s with the %s password: got error %v", mechanism, password, err)
			}
			consumer.Close()
		}
	}
}
