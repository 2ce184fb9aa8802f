package uplink

import (
	"cmp"
	"context"
	"fmt"
	"net"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/kafka"
	"cistern/bridge/netutil/dialer"
)

// openProxy returns the proxy that [uplink.proxy] configures, or nil if it has no url.
func openProxy(l *certs.CredentialSet, p *config.Proxy) (*dialer.Proxy, error) {
	if p.URL == "" {
		return nil, nil
	}
	creds, err := l.Open(certs.Client{}, p.PasswordFile)
	if err != nil {
		return nil, fmt.Errorf("proxy: %w", err)
	}
	return dialer.NewProxy(p.URL, p.User, creds.Password)
}

// KafkaClient returns the client config for the upstream Kafka cluster, for use outside the gateway process.
// name becomes part of the client ID.
func KafkaClient(u *config.Uplink, name string) (kafka.Config, error) {
	l := new(certs.CredentialSet)
	proxy, err := openProxy(l, &u.Proxy)
	if err != nil {
		return kafka.Config{}, err
	}
	return openKafka(l, &u.Kafka, name, (&dialer.Dialer{Proxy: proxy}).Dial)
}

// openKafka returns the client config for the upstream Kafka cluster. name is the gateway's name.
func openKafka(l *certs.CredentialSet, k *config.Kafka, name string, dial func(ctx context.Context, network, address string) (net.Conn, error)) (kafka.Config, error) {
	c := kafka.Config{Brokers: k.Brokers, ClientID: "cistern-" + name, RequestTimeout: k.Timeout, Dial: dial}
	s := &k.SASL
	creds, err := l.Open(k.TLS, cmp.Or(s.CredentialsFile, s.TokenFile, s.PasswordFile))
	if err != nil {
		return c, err
	}
	if k.TLS.Enabled {
		c.TLS = creds.TLS
	}
	if s.Mechanism == "" {
		return c, nil
	}
	if s.Mechanism == kafka.AWSMSKIAM {
		if err := kafka.CheckAWSProfile(creds.Password()); err != nil {
			return c, fmt.Errorf("credentials_file %s: %w", s.CredentialsFile, err)
		}
	}
	c.SASL = &kafka.SASL{Mechanism: s.Mechanism, User: s.User, Extensions: s.Extensions}
	if s.TokenURL == "" {
		c.SASL.Secret = func(context.Context) (string, error) { return creds.Password(), nil }
		return c, nil
	}
	trust, err := l.Open(certs.Client{Enabled: true, CAFile: s.CAFile}, "")
	if err != nil {
		return c, err
	}
	endpoint := &kafka.TokenEndpoint{URL: s.TokenURL, ClientID: s.User, Secret: creds.Password, Scope: s.Scope, Audience: s.Audience, TLS: trust.TLS, Dial: dial}
	c.SASL.Secret = endpoint.Token
	return c, nil
}
