package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"
)

// Client limits. Sizes are checked before memory is allocated.
const (
	DefaultDialTimeout    = 10 * time.Second // for each of TCP, TLS and version negotiation
	DefaultRequestTimeout = 30 * time.Second // from writing a request to receiving its response

	MaxBrokers    = 4096    // per cluster
	MaxPartitions = 100_000 // per topic

	// MaxResponseBytes limits the size of all responses except Fetch and Produce. A decoded response can take
	// many times its encoded size, and small gateways have little memory.
	MaxResponseBytes = 1 << 20
	// MaxFetchBytes is the max_bytes of a Fetch request. Brokers may exceed it by one batch.
	MaxFetchBytes = 1 << 20
	// MaxFetchResponseBytes limits the size of a Fetch response.
	MaxFetchResponseBytes = 16 << 20

	// MaxThrottle caps the throttle time that a broker can impose. Kafka computes quotas over a window of
	// seconds, so waiting longer gains nothing and must not be allowed to stall the uplink.
	MaxThrottle = 30 * time.Second
)

// Config holds a cluster's addresses and connection options. The values are validated by agent/config.
type Config struct {
	Brokers  []string // bootstrap addresses, host:port
	ClientID string

	TLS  func() *tls.Config // called for each connection; nil for plain TCP
	SASL *SASL              // nil for no authentication

	DialTimeout    time.Duration // DefaultDialTimeout if 0
	RequestTimeout time.Duration // DefaultRequestTimeout if 0

	// Dial opens the TCP connection. If it is nil, a net.Dialer is used.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// OnConnect is called when Dial has succeeded, before the handshakes. It must not block, and may be nil.
	OnConnect func()
}

func (c *Config) withDefaults() Config {
	d := *c
	d.DialTimeout = cmp.Or(d.DialTimeout, DefaultDialTimeout)
	d.RequestTimeout = cmp.Or(d.RequestTimeout, DefaultRequestTimeout)
	if d.Dial == nil {
		d.Dial = (&net.Dialer{}).DialContext
	}
	return d
}

// UsesIAM reports whether connections authenticate with [AWSMSKIAM].
func (c *Config) UsesIAM() bool { return c.SASL != nil && c.SASL.Mechanism == AWSMSKIAM }

// PermissionHint returns the hint to show for a missing permission. That is aclHint, unless the cluster uses
// IAM and so ignores Kafka ACLs.
func (c *Config) PermissionHint(aclHint string) string {
	if c.UsesIAM() {
		return "allow it in the IAM policy, as in docs/guides/hosted.md"
	}
	return aclHint
}

// IAMAuthHint is the hint to show when the cluster rejects [AWSMSKIAM] authentication.
const IAMAuthHint = "renew credentials_file, allow kafka-cluster:Connect in the IAM policy, or set this host's clock"

// Principal returns the identity that connections authenticate as, both as text for messages and as a
// principal for kafka-acls.
func (c *Config) Principal() (text, principal string) {
	switch {
	case c.SASL != nil && c.SASL.Mechanism == OAuthBearer:
		return "the user of the token", "User:SUBJECT_OF_THE_TOKEN"
	case c.UsesIAM():
		return "the IAM identity of credentials_file", "User:IAM_IDENTITY"
	case c.SASL != nil:
		return fmt.Sprintf("user %q", c.SASL.User), "User:" + c.SASL.User
	case c.TLS != nil:
		if own := c.TLS().Certificates; len(own) > 0 && own[0].Leaf != nil {
			name := own[0].Leaf.Subject.String()
			return fmt.Sprintf("the certificate of %q", name), fmt.Sprintf("%q", "User:"+name)
		}
	}
	return "clients without a user name", "User:ANONYMOUS"
}
