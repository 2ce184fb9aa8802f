package kafka

import (
	"context"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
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
	all := []kgo.Opt{kgo.SeedBrokers(c.cfg.Brokers...), kgo.ClientID(c.cfg.ClientID), kgo.Dialer(dial), kgo.DisableClientMetrics(),
		kgo.WithHooks(&c.readThrottle)}
	if c.cfg.SASL != nil {
		all = append(all, kgo.SASL(consumerSASL{c.cfg.SASL}))
	}
	return kgo.NewClient(append(all, options...)...)
}

// OnBrokerThrottle implements kgo.HookBrokerThrottle.
func (t *readThrottle) OnBrokerThrottle(_ kgo.BrokerMetadata, throttle time.Duration, _ bool) {
	t.extend(throttle)
}

// consumerSASL implements sasl.Mechanism.
type consumerSASL struct{ *SASL }

func (s consumerSASL) Name() string { return s.Mechanism }

func (s consumerSASL) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	secret, err := s.secret(ctx)
	if err != nil {
		return nil, nil, err
	}
	return s.begin(ctx, host, secret)
}
