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

// Limits of SCRAM.
const (
	maxScramSteps      = 4       // messages to the broker; two are needed
	maxScramIterations = 1 << 18 // 16 times the limit of Kafka; more would keep a small processor busy for minutes
)

// SASL has the gateway's login at the cluster.
type SASL struct {
	Mechanism string // one of Plain, ScramSHA256, ScramSHA512, OAuthBearer, AWSMSKIAM
	User      string // not used by OAuthBearer and AWSMSKIAM
	// Secret returns the password, the token for OAuthBearer, or the text of an AWS credentials file for AWSMSKIAM. It is
	// called for each connection, and when its session is renewed. nil: an empty one.
	Secret     func(context.Context) (string, error)
	Extensions []string // of OAuthBearer, each "name=value"
}

// secret calls Secret. s may be nil.
func (s *SASL) secret(ctx context.Context) (string, error) {
	if s == nil || s.Secret == nil {
		return "", nil
	}
	return s.Secret(ctx)
}

// String returns the user and the mechanism.
func (s *SASL) String() string {
	switch s.Mechanism {
	case OAuthBearer:
		return "a token by " + s.Mechanism
	case AWSMSKIAM:
		return "an access key by " + s.Mechanism
	}
	return fmt.Sprintf("user %q by %s", s.User, s.Mechanism)
}

// authenticate logs in on a connection. Its errors never contain the secret.
func (s *SASL) authenticate(ctx context.Context, c *Conn, secret string) error {
	if err := s.handshake(ctx, c); err != nil {
		return err
	}
	switch s.Mechanism {
	case Plain:
		_, err := s.exchange(ctx, c, []byte("\x00"+s.User+"\x00"+secret))
		return err
	case OAuthBearer:
		return s.sendToken(ctx, c, secret)
	case AWSMSKIAM:
		return s.sendSignature(ctx, c, secret)
	}
	return s.scram(ctx, c, secret)
}

// sendToken logs in by OAUTHBEARER (RFC 7628). A broker that refuses the token answers with the reason.
func (s *SASL) sendToken(ctx context.Context, c *Conn, token string) error {
	fields := append([]string{"n,,", "auth=Bearer " + strings.TrimSpace(token)}, s.Extensions...)
	reason, err := s.exchange(ctx, c, []byte(strings.Join(fields, "\x01")+"\x01\x01"))
	if err == nil && len(reason) > 0 {
		return fmt.Errorf("%w: %s: %w (%.200q)", ErrAuth, s, kerr.SaslAuthenticationFailed, reason)
	}
	return err
}

func (s *SASL) handshake(ctx context.Context, c *Conn) error {
	req := kmsg.NewPtrSASLHandshakeRequest()
	req.Mechanism = s.Mechanism
	resp, err := do[*kmsg.SASLHandshakeResponse](ctx, c, req)
	if err != nil {
		return err
	}
	if resp.ErrorCode == kerr.IllegalSaslState.Code && len(resp.SupportedMechanisms) == 0 {
		return fmt.Errorf("%w: this port of the broker takes no user: leave out [uplink.kafka.sasl], or use a port with SASL", ErrAuth)
	}
	if resp.ErrorCode != 0 {
		return fmt.Errorf("%w: the broker supports the SASL mechanisms %s, but not %s: set another mechanism", ErrAuth,
			strings.Join(resp.SupportedMechanisms, ", "), s.Mechanism)
	}
	return nil
}

// scram logs in by SCRAM (RFC 5802). Like Kafka, it uses user and password without SASLprep.
func (s *SASL) scram(ctx context.Context, c *Conn, password string) error {
	mechanism := scram.Auth{User: s.User, Pass: password}.AsSha256Mechanism()
	if s.Mechanism == ScramSHA512 {
		mechanism = scram.Auth{User: s.User, Pass: password}.AsSha512Mechanism()
	}
	session, message, err := mechanism.Authenticate(ctx, c.addr)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrAuth, err)
	}
	for range maxScramSteps {
		challenge, err := s.exchange(ctx, c, message)
		if err != nil {
			return err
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
	return fmt.Errorf("%w: %s takes too many messages", ErrAuth, s.Mechanism)
}

// checkIterations returns an error if a challenge wants more than maxScramIterations iterations.
func checkIterations(challenge []byte) error {
	for field := range bytes.SplitSeq(challenge, []byte(",")) {
		text, ok := bytes.CutPrefix(field, []byte("i="))
		if n, err := strconv.Atoi(string(text)); ok && err == nil && n > maxScramIterations {
			return fmt.Errorf("%w: the broker wants %d iterations of SCRAM, at most %d are accepted", ErrAuth, n, maxScramIterations)
		}
	}
	return nil
}

func (s *SASL) exchange(ctx context.Context, c *Conn, message []byte) ([]byte, error) {
	req := kmsg.NewPtrSASLAuthenticateRequest()
	req.SASLAuthBytes = message
	resp, err := do[*kmsg.SASLAuthenticateResponse](ctx, c, req)
	if errors.Is(err, io.ErrUnexpectedEOF) { // some brokers close the connection to refuse a user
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
