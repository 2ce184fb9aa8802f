package kafka

import (
	"context"
	"net"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// NewConsumer returns a franz-go client that connects and authenticates as c does. The caller must close it. It
// returns an error if the options are invalid.
func (c *Client) NewConsumer(options ...kgo.Opt) (*kgo.Client, error) {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
		defer cancel()
		nc, err := c.cfg.Dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return c.startTLS(ctx, nc, address)
	}
	all := []kgo.Opt{kgo.SeedBrokers(c.cfg.Brokers...), kgo.ClientID(c.cfg.ClientID), kgo.Dialer(dial), kgo.DisableClientMetrics()}
	if c.cfg.SASL != nil {
		all = append(all, kgo.SASL(consumerSASL{c.cfg.SASL}))
	}
	return kgo.NewClient(append(all, options...)...)
}

// consumerSASL implements sasl.Mechanism.
type consumerSASL struct{ *SASL }

func (s consumerSASL) Name() string { return s.Mechanism }

func (s consumerSASL) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	secret, err := s.secret(ctx)
	if err != nil {
		return nil, nil, err
	}
	mechanism, err := s.withSecret(secret)
	if err != nil {
		return nil, nil, err
	}
	return mechanism.Authenticate(ctx, host)
}

func (s consumerSASL) withSecret(secret string) (sasl.Mechanism, error) {
	switch s.Mechanism {
	case Plain:
		return plain.Auth{User: s.User, Pass: secret}.AsMechanism(), nil
	case OAuthBearer:
		auth := oauth.Auth{Token: strings.TrimSpace(secret), Extensions: map[string]string{}}
		for _, extension := range s.Extensions {
			name, value, _ := strings.Cut(extension, "=")
			auth.Extensions[name] = value
		}
		return auth.AsMechanism(), nil
	case AWSMSKIAM:
		auth, err := parseAWSCredentials(secret)
		return auth.AsManagedStreamingIAMMechanism(), err
	}
	return s.scramMechanism(secret), nil
}
