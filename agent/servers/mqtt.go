package servers

import (
	"context"
	"errors"
	"strings"
	"time"

	"cistern/agent/access"
	"cistern/agent/api"
	"cistern/agent/host/process"
	"cistern/agent/kept"
	"cistern/agent/site"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
)

func (s *Servers) newMQTTConfig(version string) mqtt.Config {
	m := &s.config.MQTT
	shares := s.Tables.Open(table.Config{Name: "shared-subscriptions", MaxBytes: fanout.MaxSiteBytes})
	c := mqtt.Config{
		Listeners:        m.Listeners,
		Limits:           m.Limits,
		ConnectionMemory: process.ConnectionMemory(),

		Accounts:       s.Access,
		Access:         s.Access.ACL(),
		ListenerAccess: s.Access.ListenerACLs(),

		Routes:       s.Routes,
		Appender:     s.Records,
		Hurry:        s.Records.Hurry,
		AwaitResults: s.Records.AwaitResults,
		Keeper:       s.Keeper,
		Disks:        disks{&s.Parts},
		DiskQuota:    s.DiskQuota,
		Origin:       s.Site.Origin,

		Logs:      s.Retained.OpenLog,
		Retained:  s.Retained.Index,
		Shares:    sharedSubs{shares, s.config.Gateway.Name, s.Site},
		Commands:  s.Downlink,
		Interest:  s.Interest,
		Relay:     s.Relay,
		QueueQoS0: m.QueueQoS0,
		Version:   version,
		Bridges:   s.Bridges,

		Problems: s.Problems,
		Roster:   s.Roster,
		Metrics:  s.Metrics,
		Logger:   s.Logger,
	}
	c.Limits.MemoryBytes = process.DeviceMemory()
	c.Limits.ReceiveMaximum = s.config.Internal.ReceiveMaximum
	if s.config.MQTTHasUsers() {
		c.Auth = s.Access.Verifier
	}
	return c
}

func (s *Servers) newSessionConfig() session.Config {
	return session.Config{
		Table:    s.Sessions,
		IDOwners: s.Tables.Open(table.Config{Name: "client-ids", MaxBytes: session.IDOwnersBytes}),
		Gateway:  s.config.Gateway.Name,
		Expiry:   s.config.MQTT.SessionExpiry,
		Throttle: func() time.Duration { return s.Budget.Interval(s.Sessions) },
		Report:   s.Problems.ReportShortage,
		Logger:   s.Logger,
	}
}

// newMQTT returns the MQTT server, and sets s.sessions.
func (s *Servers) newMQTT() *mqtt.Server {
	c := s.mqttConfig
	if !s.admitsClients {
		c.Listeners = nil
	}
	if c.Auth != nil && s.Access.Users.IsEmpty() {
		s.Logger.Info("mqtt: devices need a user, and there is none yet: `cistern user add NAME` adds one")
	}
	for _, warning := range access.ExposedFiles(s.config) {
		s.Logger.Warn(warning)
	}
	s.sessions = session.New(s.sessionConfig)
	c.Sessions = s.sessions
	server := mqtt.New(c)
	s.sessions.Attach(server)
	return server
}

// NewJudge returns a judge for rejected messages. It fails on a gateway that admits no clients, whose ACL may be outdated. Listen
// must have been called.
func (s *Servers) NewJudge() (kept.Judge, error) {
	if !s.admitsClients {
		return nil, errors.New(s.config.Gateway.Name + " does not run the site's config")
	}
	return s.MQTT().NewJudge(), nil
}

// disks implements mqtt.Disks.
type disks struct{ *Parts }

func (d disks) MayBeFull() bool {
	return d.Store.IsFull() || d.DiskQuota.IsLow() || d.Site.IsAnyDiskLow()
}

func (d disks) IsFull(p metadata.PartitionID) bool {
	return errors.Is(d.Site.Forward.CheckWritable(p), ingest.ErrFull)
}

// sharedSubs is the table of shared subscriptions. It implements fanout.Site.
type sharedSubs struct {
	*table.Table
	gateway string
	site    *site.Site
}

// Gateways implements fanout.Site.
func (s sharedSubs) Gateways() (self string, alive []string) { return s.gateway, s.site.Alive() }

// ForgetDevice handles api.ForgetDevice.
func (s *Servers) ForgetDevice(ctx context.Context, o api.DeviceRequest) error {
	server := s.MQTT()
	if server == nil {
		return fault.Unavailable.Errorf("this gateway does not serve devices yet: try again when `cistern status` shows it running")
	}
	if err := s.Site.CheckMajority(); err != nil {
		return err
	}
	if err := server.Forget(ctx, o.Client); err != nil {
		return err
	}
	s.SaveRoster()
	s.Logger.Info("mqtt: the operator has freed a client id", "client", o.Client)
	return nil
}

// MQTTAddresses returns the MQTT addresses for the log.
func (s *Servers) MQTTAddresses() string {
	var all []string
	for _, addr := range s.MQTT().Addrs() {
		all = append(all, addr.String())
	}
	if len(all) == 0 {
		return "no listener"
	}
	return strings.Join(all, " ")
}
