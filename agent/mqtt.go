package agent

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync/atomic"

	"cistern/agent/api"
	"cistern/agent/host/process"
	"cistern/agent/part"
	"cistern/bridge/auth"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/gossip/vip"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// newMQTT returns the MQTT server, and sets a.sessions.
func (a *Agent) newMQTT() (server *mqtt.Server) {
	m := &a.config.MQTT
	c := mqtt.Config{
		Listeners: m.Listeners, ListenerAccess: map[string]auth.Access{}, Router: a.router, Routable: a.routablePartitions, Limits: m.Limits,
		Appender: a.ingest, Rejected: a.rejected, Logs: a.findLogWhenCaughtUp, Retained: a.retained, Shares: a.tables.sharedSubs, Version: a.version, Metrics: a.metrics, Logger: a.log,
		Commands: a.downlink, DiskQuota: a.diskQuota, Origin: a.origin, FindLoop: a.bridges.FindLoop, Revision: a.accessRevision, QueueQoS0: m.QueueQoS0,
	}
	c.Roster = a.reporter.Roster
	c.Retain = a.retained.RetainUnstored
	c.Connections = a.bridges.SysStates()
	c.MayBeFull = func() bool { return a.store.IsFull() || a.diskQuota.IsLow() || a.site.IsAnyDiskLow() }
	c.Full = func(p metadata.PartitionID) bool { return errors.Is(a.site.Forward.CheckWritable(p), ingest.ErrFull) }
	c.Limits.MemoryBytes = process.DeviceMemory()
	c.ConnectionMemory = process.ConnectionMemory()
	c.Limits.ReceiveMaximum = a.config.Internal.ReceiveMaximum
	if a.hasPeers() {
		c.WasDisconnected, c.Available = a.site.WasDisconnected, a.site.IsAvailable
		c.Relay = a.relay.Send
		c.VirtualIP = a.config.Site.VIP().Addr()
		c.TrackVIP = func(client netip.AddrPort, port uint16, open bool) {
			a.site.VIP.Track(vip.Connection{Client: client, Port: port}, open)
		}
	}
	if a.config.MQTTHasUsers() {
		c.Auth = a.users
		if a.userStore.IsEmpty() {
			a.log.Info("mqtt: devices need a user, and there is none yet: `cistern user add NAME` adds one")
		}
	}
	c.Accounts, c.LateAuth = a.users.Account, a.verifierIfUsers
	if m.ACLFile != "" {
		c.Access = a.acls[m.ACLFile]
	}
	for _, l := range m.Listeners {
		if l.ACLFile != "" {
			c.ListenerAccess[l.ACLFile] = a.acls[l.ACLFile]
		}
	}
	if a.refusesClients.Load() {
		c.Listeners = nil
	}
	for _, warning := range exposedFiles(&a.config) {
		a.log.Warn(warning)
	}
	a.sessions = a.newSessions(&server)
	c.Sessions = a.sessions
	server = mqtt.New(c)
	return server
}

// startRelay starts the relay, which passes messages to subscribers on the site's other gateways while the
// disk is full.
func (a *Agent) startRelay(parts *supervisor) {
	if !a.hasPeers() {
		return
	}
	a.relay = relay.New(relay.Config{Peers: a.site.Peers, Dial: a.site.Port.Dial, Dropped: fanout.MissedCounter(a.metrics), Logger: a.log,
		Deliver: func(u record.Unstored) {
			if server := a.mqtt.Load(); server != nil {
				server.DeliverUnstored(u)
			}
		}})
	parts.start(part.Relay, func(ctx context.Context) error { return a.relay.Run(ctx, a.site.Port.Listener(relay.Protocol)) })
}

// newSessions returns the MQTT session store. The caller must set *server before running it.
func (a *Agent) newSessions(server **mqtt.Server) *session.Durable {
	c := session.Config{Table: a.tables.sessions, Gateway: a.config.Gateway.Name, Report: a.mqtt.reportShortage, Logger: a.log,
		IDOwners: a.tables.idOwners, Expiry: a.config.MQTT.SessionExpiry,
		Publish: func(client string, o session.Owner, w *session.Will, done func(error)) {
			(*server).PublishWill(client, o, w, done)
		},
		Live: func() map[metadata.PartitionID]int64 { return (*server).LivePositions() },
	}
	if a.hasPeers() {
		c.Alive = func(gateway string) bool {
			m, ok := a.site.Image().Member(gateway)
			return ok && !m.Fenced
		}
	}
	return session.New(c)
}

// forgetDevice handles api.ForgetDevice.
func (a *Agent) forgetDevice(ctx context.Context, o api.DeviceRequest) error {
	server := a.mqtt.Load()
	if server == nil {
		return fault.Unavailable.Errorf("this gateway does not serve devices yet: try again when `cistern status` shows it running")
	}
	if err := a.site.CheckMajority(); err != nil {
		return err
	}
	if err := server.Forget(ctx, o.Client); err != nil {
		return err
	}
	a.log.Info("mqtt: the operator has freed a client id", "client", o.Client)
	return nil
}

// openListeners returns the addresses that anyone on the network can use.
func (a *Agent) openListeners() (open []string) {
	for _, l := range a.config.MQTT.Listeners {
		if isOpen(l.Anonymous, l.Loopback(), &l.Server) {
			open = append(open, l.Address)
		}
	}
	if k := &a.config.Kafka; k.Address != "" && isOpen(k.Anonymous, k.Loopback(), &k.Server) {
		open = append(open, k.Address)
	}
	return open
}

// disconnectDevices disconnects all devices so that they reconnect to other gateways.
func (a *Agent) disconnectDevices() {
	if server := a.mqtt.Load(); server != nil {
		server.DisconnectClients()
	}
}

// listenerFault implements site.Config.ListenerFault.
func (a *Agent) listenerFault() string {
	if a.health.HasOwn(api.ListenerDown) {
		return "devices can't connect to this gateway"
	}
	return ""
}

// mqttAddresses returns the MQTT addresses for the log.
func (a *Agent) mqttAddresses() string {
	var all []string
	for _, addr := range a.mqtt.Load().Addrs() {
		all = append(all, addr.String())
	}
	if len(all) == 0 {
		return "no listener"
	}
	return strings.Join(all, " ")
}

// mqttServer holds the MQTT server, or nil until devices can connect. Other parts use it to report problems,
// such as those of Kafka clients, alongside the devices' problems.
type mqttServer struct{ atomic.Pointer[mqtt.Server] }

// Report calls mqtt.Server.Report if there is a server.
func (m *mqttServer) Report(p problem.Problem) {
	if server := m.Load(); server != nil {
		server.Report(p)
	}
}

// Recovered calls mqtt.Server.Recovered if there is a server.
func (m *mqttServer) Recovered(client, user, address string) {
	if server := m.Load(); server != nil {
		server.Recovered(client, user, address)
	}
}

// publishUnstored calls mqtt.Server.PublishUnstored if there is a server.
func (m *mqttServer) publishUnstored(p metadata.PartitionID, r *batch.Record) {
	if server := m.Load(); server != nil {
		server.PublishUnstored(p, r)
	}
}

func (m *mqttServer) reportShortage(s quota.Shortage) { m.Report(problem.FromShortage(s)) }
