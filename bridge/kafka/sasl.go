package kafka

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// The supported SASL mechanisms.
const (
	Plain       = "PLAIN"
	ScramSHA256 = "SCRAM-SHA-256"
	ScramSHA512 = "SCRAM-SHA-512"
	OAuthBearer = "OAUTHBEARER"
	AWSMSKIAM   = "AWS_MSK_IAM"
)

// SCRAM limits.
const (
	maxScramSteps      = 4       // messages sent to the broker; two are normally enough
	maxScramIterations = 1 << 18 // 16 times Kafka's limit; more would keep a small CPU busy for minutes
)

// SASL holds the credentials that the gateway uses to authenticate to the cluster.
type SASL struct {
	Mechanism string // one of Plain, ScramSHA256, ScramSHA512, OAuthBearer, AWSMSKIAM
	User      string // not used by OAuthBearer and AWSMSKIAM
	// Secret returns the password, the token for OAuthBearer, or the content of an AWS credentials file for
	// AWSMSKIAM. It is called for each new connection and each session renewal. If it is nil, the secret is
	// empty.
	Secret     func(context.Context) (string, error)
	Extensions []string // for OAuthBearer, each in the form "name=value"
}

// secret calls Secret. s may be nil.
func (s *SASL) secret(ctx context.Context) (string, error) {
	if s == nil || s.Secret == nil {
		return "", nil
	}
	return s.Secret(ctx)
}

// String describes the user and the mechanism.
func (s *SASL) String() string {
	switch s.Mechanism {
	case OAuthBearer:
		return "a token via " + s.Mechanism
	case AWSMSKIAM:
		return "an access key via " + s.Mechanism
	}
	return fmt.Sprintf("user %q via %s", s.User, s.Mechanism)
}

// authenticate runs the SASL exchange on c. Its errors never contain the secret.
func (s *SASL) authenticate(ctx context.Context, c *Conn, secret string) error {
	if err := s.handshake(ctx, c); err != nil {
		return err
	}
	session, message, err := s.begin(ctx, c.addr, secret)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrAuth, err)
	}
	for range maxScramSteps {
		challenge, err := s.exchange(ctx, c, message)
		if err != nil {
			return err
		}
		if s.Mechanism == OAuthBearer && len(challenge) > 0 { // it says why the token is rejected (RFC 7628)
			return fmt.Errorf("%w: %s: %w (%.200q)", ErrAuth, s, kerr.SaslAuthenticationFailed, challenge)
		}
		if err := checkIterations(challenge); err != nil {
			return err
		}
		done, next, err := session.Challenge(challenge)
		if err != nil {
			return fmt.Errorf("%w: %s: %w", ErrAuth, s, err)
		}
		if done {
			return nil
		}
		message = next
	}
	return fmt.Errorf("%w: %s needs too many messages", ErrAuth, s.Mechanism)
}

// begin starts an exchange with the broker at addr, and returns its first message. Like Kafka, it does not apply
// SASLprep to the user name or password.
func (s *SASL) begin(ctx context.Context, addr, secret string) (sasl.Session, []byte, error) {
	switch s.Mechanism {
	case Plain:
		return plain.Auth{User: s.User, Pass: secret}.AsMechanism().Authenticate(ctx, addr)
	case OAuthBearer:
		auth := oauth.Auth{Token: strings.TrimSpace(secret), Extensions: map[string]string{}}
		for _, extension := range s.Extensions {
			name, value, _ := strings.Cut(extension, "=")
			auth.Extensions[name] = value
		}
		return auth.AsMechanism().Authenticate(ctx, addr)
	case AWSMSKIAM:
		return beginIAM(ctx, addr, secret)
	case ScramSHA512:
		return scram.Auth{User: s.User, Pass: secret}.AsSha512Mechanism().Authenticate(ctx, addr)
	}
	return scram.Auth{User: s.User, Pass: secret}.AsSha256Mechanism().Authenticate(ctx, addr)
}

func (s *SASL) handshake(ctx context.Context, c *Conn) error {
	req := kmsg.NewPtrSASLHandshakeRequest()
	req.Mechanism = s.Mechanism
	resp, err := do[*kmsg.SASLHandshakeResponse](ctx, c, req)
	if err != nil {
		return err
	}
	if resp.ErrorCode == kerr.IllegalSaslState.Code && len(resp.SupportedMechanisms) == 0 {
		return fmt.Errorf("%w: this broker port does not use SASL: remove [uplink.kafka.sasl], or use a port with SASL", ErrAuth)
	}
	if resp.ErrorCode != 0 {
		return fmt.Errorf("%w: the broker supports the SASL mechanisms %s, but not %s: set another mechanism", ErrAuth,
			strings.Join(resp.SupportedMechanisms, ", "), s.Mechanism)
	}
	return nil
}

// checkIterations returns an error if a challenge asks for more than maxScramIterations iterations.
func checkIterations(challenge []byte) error {
	for field := range bytes.SplitSeq(challenge, []byte(",")) {
		text, ok := bytes.CutPrefix(field, []byte("i="))
		if n, err := strconv.Atoi(string(text)); ok && err == nil && n > maxScramIterations {
			return fmt.Errorf("%w: the broker asks for %d SCRAM iterations, at most %d are accepted", ErrAuth, n, maxScramIterations)
		}
	}
	return nil
}

func (s *SASL) exchange(ctx context.Context, c *Conn, message []byte) ([]byte, error) {
	req := kmsg.NewPtrSASLAuthenticateRequest()
	req.SASLAuthBytes = message
	resp, err := do[*kmsg.SASLAuthenticateResponse](ctx, c, req)
	if errors.Is(err, io.ErrUnexpectedEOF) { // some brokers reject a user by closing the connection
		return nil, fmt.Errorf("%w: %s: %w", ErrAuth, s, err)
	}
	if err != nil {
		return nil, err
	}
	if err := codeError(resp.ErrorCode, "%s", s); err != nil {
		if s.Mechanism == AWSMSKIAM && resp.ErrorMessage != nil {
			err = &Rejection{err, awsReason(*resp.ErrorMessage)}
		}
		return nil, fmt.Errorf("%w: %w", ErrAuth, err)
	}
	if ms := resp.SessionLifetimeMillis; ms > 0 {
		c.renewAt = time.Now().Add(time.Duration(min(ms, math.MaxInt32)) * time.Millisecond * 9 / 10)
	}
	return resp.SASLAuthBytes, nil
}
