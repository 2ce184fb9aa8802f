package agent

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"

	"cistern/agent/config"
	"cistern/bridge/certs"
	"cistern/bridge/dialer"
	"cistern/bridge/kafka"
	"cistern/bridge/mqtt"
)

// logins has the files of all connections that the gateway opens: to the centre, its proxy and external brokers.
type logins struct {
	mu  sync.Mutex
	all []*certs.Login
}

// open is certs.Client.Open. It keeps the result for problems.
func (l *logins) open(files certs.Client, passwordFile string) (*certs.Login, error) {
	login, err := files.Open(passwordFile)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, login)
	return login, nil
}

// problems returns a problem for each login whose files have errors now.
func (l *logins) problems() (list []mqtt.Problem) {
	l.mu.Lock()
	all := slices.Clone(l.all)
	l.mu.Unlock()
	for _, login := range all {
		if err := login.Problem(); err != nil {
			list = append(list, mqtt.Problem{Kind: mqtt.FileWrong, Reason: err.Error()})
		}
	}
	return list
}

// openProxy returns the proxy of [uplink.proxy], or nil without a url.
func (l *logins) openProxy(p *config.Proxy) (*dialer.Proxy, error) {
	if p.URL == "" {
		return nil, nil
	}
	login, err := l.open(certs.Client{}, p.PasswordFile)
	if err != nil {
		return nil, fmt.Errorf("proxy: %w", err)
	}
	return dialer.NewProxy(p.URL, p.User, login.Password)
}

// KafkaClient returns the settings of the connections to a central Kafka cluster, for a program other than the gateway.
// name is part of the client id.
func KafkaClient(u *config.Uplink, name string) (kafka.Config, error) {
	var l logins
	proxy, err := l.openProxy(&u.Proxy)
	if err != nil {
		return kafka.Config{}, err
	}
	return l.openKafka(&u.Kafka, name, (&dialer.Dialer{Proxy: proxy}).Dial)
}

// openKafka returns the settings of the connections to a central Kafka cluster. name is that of the gateway.
func (l *logins) openKafka(k *config.Kafka, name string, dial func(ctx context.Context, network, address string) (net.Conn, error)) (kafka.Config, error) {
	c := kafka.Config{Brokers: k.Brokers, ClientID: "cistern-" + name, RequestTimeout: k.Timeout, Dial: dial}
	s := &k.SASL
	login, err := l.open(k.TLS, cmp.Or(s.TokenFile, s.PasswordFile))
	if err != nil {
		return c, err
	}
	if k.TLS.Enabled {
		c.TLS = login.TLS
	}
	if s.Mechanism == "" {
		return c, nil
	}
	c.SASL = &kafka.SASL{Mechanism: s.Mechanism, User: s.User, Extensions: s.Extensions}
	if s.TokenURL == "" {
		c.SASL.Secret = func(context.Context) (string, error) { return login.Password(), nil }
		return c, nil
	}
	trust, err := l.open(certs.Client{Enabled: true, CAFile: s.CAFile}, "")
	if err != nil {
		return c, err
	}
	endpoint := &kafka.TokenEndpoint{URL: s.TokenURL, ClientID: s.User, Secret: login.Password, Scope: s.Scope, TLS: trust.TLS, Dial: dial}
	c.SASL.Secret = endpoint.Token
	return c, nil
}
