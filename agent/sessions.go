package agent

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/session"
	"cistern/gossip"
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
		c.Parked, c.MayPark = a.site.parkedSessions, a.site.confirmsParked
		c.IsAlive = func(gateway string) bool {
			m, ok := a.site.image().Member(gateway)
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
	if err := a.checkMajority(); err != nil {
		return err
	}
	if err := server.Forget(ctx, client); err != nil {
		return err
	}
	a.log.Info("mqtt: the operator has freed a client id", "client", client)
	return nil
}

// confirmsParked reports whether a stream of the site confirms messages that only this gateway has.
func (s *site) confirmsParked() bool {
	return slices.ContainsFunc(s.streams(), func(c metadata.StreamConfig) bool {
		return !metadata.IsReserved(c.Name) && s.forward.ConfirmsParked(metadata.PartitionID{Stream: c.Name}, c.Acks)
	})
}

// contact has the times at which this gateway was in touch with its site.
type contact struct {
	mu      sync.Mutex
	notedAt time.Time
	awayAt  time.Time // the last time at which it was not
}

// note is called in each siteInterval. After a longer pause the process has hung.
func (c *contact) note(now time.Time, isInTouch bool) {
	isAway := !isInTouch || c.wasAway(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.notedAt = now
	if isAway {
		c.awayAt = now
	}
}

// wasAway implements mqtt.Config.WasAway.
func (c *contact) wasAway(since time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awayAt.After(since) || time.Since(c.notedAt) > 2*siteInterval
}

// seesMajority reports whether gossip reaches most gateways of the site. It notices a cut earlier than raft.
func (s *site) seesMajority() bool {
	alive := slices.DeleteFunc(s.gossip.Members(), func(m gossip.Member) bool { return m.State != gossip.Alive })
	return 2*len(alive) > len(s.image().Members)
}

// isAvailable implements mqtt.Config.IsAvailable.
func (s *site) isAvailable(p metadata.PartitionID) bool {
	c, ok := s.stream(p.Stream)
	return !ok || s.forward.CheckAvailable(p, c.Acks) == nil
}
