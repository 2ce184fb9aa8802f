package agent

import (
	"fmt"

	"github.com/nats-io/nats.go"

	"cistern/bridge/drain"
	"cistern/bridge/drain/natssink"
)

// newNATSSink returns a sink for a JetStream stream.
func (a *Agent) newNATSSink() (drain.Sink, error) {
	n := &a.config.Uplink.NATS
	login, err := a.logins.open(n.TLS, n.PasswordFile)
	if err != nil {
		return nil, err
	}
	client := nats.Options{Name: "cistern-" + a.config.Gateway.Site + "-" + a.config.Gateway.Name}
	if n.User != "" {
		client.UserInfo = func() (string, string) { return n.User, login.Password() }
	}
	if n.CredsFile != "" {
		// The client reads the file only when it connects. Read it now to report mistakes at the start.
		if err = nats.UserCredentials(n.CredsFile)(&client); err == nil {
			_, err = client.SignatureCB(nil)
		}
		if err != nil {
			return nil, fmt.Errorf("creds_file: %w", err)
		}
	}
	return natssink.New(natssink.Config{
		URLs: n.URLs, Client: client, TLS: login.TLS, Site: a.config.Gateway.Site, Stream: n.Stream, Subject: n.Subject, Dial: a.uplinkMeter.dial, Logger: a.log,
	})
}
