package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"
)

// Limits of the client. Sizes are checked before memory is allocated.
const (
	DialTimeoutDefault    = 10 * time.Second // TCP, TLS, versions and SASL together
	RequestTimeoutDefault = 30 * time.Second // from the write of a request to its response

	MaxBrokers    = 4096    // of a cluster
	MaxPartitions = 100_000 // of a topic

	// MaxResponseBytes bounds all responses but those to Fetch and Produce. A decoded response can take many times its
	// encoded size, and small gateways have little memory.
	MaxResponseBytes = 1 << 20
	// MaxFetchBytes is the max_bytes of a Fetch request. Brokers may exceed it by one batch.
	MaxFetchBytes = 1 << 20
	// MaxFetchResponseBytes bounds the responses to Fetch.
	MaxFetchResponseBytes = 16 << 20

	// MaxThrottle bounds the throttle time of a broker. Kafka computes quotas over seconds, so a longer
	// time is a mistake, and must not stop an uplink.
	MaxThrottle = 30 * time.Second
)

// Config has the addresses of a cluster and the settings of its connections. agent/config checks the values.
type Config struct {
	Brokers  []string // bootstrap addresses, host:port
	ClientID string

	TLS  func() *tls.Config // called for each connection; nil for plain TCP
	SASL *SASL              // nil for no authentication

	DialTimeout    time.Duration // DialTimeoutDefault if 0
	RequestTimeout time.Duration // RequestTimeoutDefault if 0

	// Dial opens the TCP connection. If nil, a net.Dialer does.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

func (c *Config) withDefaults() Config {
	d := *c
	d.DialTimeout = cmp.Or(d.DialTimeout, DialTimeoutDefault)
	d.RequestTimeout = cmp.Or(d.RequestTimeout, RequestTimeoutDefault)
	if d.Dial == nil {
		d.Dial = (&net.Dialer{}).DialContext
	}
	return d
}

// UsesIAM reports whether the connections log in by AWSMSKIAM.
func (c *Config) UsesIAM() bool { return c.SASL != nil && c.SASL.Mechanism == AWSMSKIAM }

// PermissionFix returns the fix for a missing permission: aclFix, unless the cluster ignores Kafka's ACLs.
func (c *Config) PermissionFix(aclFix string) string {
	if c.UsesIAM() {
		return "allow it in the IAM policy, as in docs/hosted.md"
	}
	return aclFix
}

// IAMLoginFix is the fix for a login by AWSMSKIAM that the cluster rejects.
const IAMLoginFix = "renew credentials_file, allow kafka-cluster:Connect in the IAM policy, or set this machine's clock"

// Principal returns the user of the connections: a text for messages, and the principal for kafka-acls.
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
