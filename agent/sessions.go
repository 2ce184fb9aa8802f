package agent

import (
	"context"
	"errors"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
)

// newSessions returns the store of the MQTT clients' sessions. The caller sets *server before it runs the store.
func (a *Agent) newSessions(server **mqtt.Server) *session.Durable {
	c := session.Config{Table: a.sessions, Gateway: a.config.Gateway.Name, Flash: a.flash, Report: a.reportShortage, Logger: a.log,
		Publishers: a.publishers, Expiry: a.config.MQTT.SessionExpiry,
		Publish: func(client string, o session.Owner, w *session.Will, done func(error)) {
			(*server).PublishWill(client, o, w, done)
		},
		Live: func() map[metadata.PartitionID]int64 { return (*server).LivePositions() },
	}
	if a.site != nil {
		c.Parked, c.MayPark = a.parkedSessions, a.site.ConfirmsParked
		c.IsAlive = func(gateway string) bool {
			m, ok := a.site.Image().Member(gateway)
			return ok && !m.Fenced
		}
	}
	return session.New(c)
}

// ForgetDevice carries out status.ForgetDevice.
func (a *Agent) ForgetDevice(ctx context.Context, client string) error {
	server := a.mqtt.Load()
	if server == nil {
		return errors.New("this gateway does not serve devices yet: try again when `cistern status` shows it running")
	}
	if err := a.site.CheckMajority(); err != nil {
		return err
	}
	if err := server.Forget(ctx, client); err != nil {
		return err
	}
	a.log.Info("mqtt: the operator has freed a client id", "client", client)
	return nil
}
