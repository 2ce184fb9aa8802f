package health

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/agent/health/warn"
	"cistern/agent/host/process"
	"cistern/bridge/mqtt"
	"cistern/bridge/problem"
	"cistern/gossip/base/invariant"
	"cistern/segstore/vfs"
)

// Status implements admin.Gatherer.
func (r *Reporter) Status() *api.Document {
	now := time.Now()
	d := &api.Document{
		Gateway: api.Gateway{
			Name: r.config.Gateway.Name, Site: r.config.Gateway.Site, ID: r.cfg.reportID(), Version: r.cfg.Version, Data: r.config.Gateway.Data,
			Started: r.cfg.Started, UptimeSeconds: now.Sub(r.cfg.Started).Seconds(), Clock: r.cfg.Clock.Check(), TimeZone: zoneText(now),
		},
		Storage: r.storageStatus(),
		Process: process.Status(),
		MQTT:    api.MQTT{Listeners: []api.Listener{}},
		Bridges: []api.Bridge{},

		Violations: invariant.All(),
		Incidents:  r.cfg.Incidents.All(),
	}
	if servers := r.cfg.Servers(); servers != nil {
		d.MQTT, d.Bridges = r.mqttStatus(servers), servers.Bridges()
		d.Gateway.WebUI = servers.WebUI
	}
	if address := r.config.Kafka.Address; address != "" {
		d.Kafka = &api.Kafka{Address: address, Clients: r.cfg.Kafka.Clients()}
	}
	for _, err := range r.cfg.Credentials.Problems() {
		d.MQTT.Problems = append(d.MQTT.Problems, problem.Problem{Kind: problem.FileInvalid, Reason: err.Error()})
	}
	d.MQTT.ReceivedPerSecond = r.received.update(now, d.Received())
	if r.cfg.Site == nil {
		r.cfg.DescribeUplink(d)
		d.OpenError = r.cfg.OpenError()
	} else {
		r.cfg.Site.Describe(d, r.cfg.DescribeUplink)
	}
	d.CountLost()
	stored, drained := d.Counts()
	d.Traffic = api.Traffic{Stored: r.stored.Update(now, stored), Drained: r.drained.Update(now, drained)}
	d.AuditError = r.cfg.AuditError()
	d.Board = r.describeBoard()
	d.SiteConfig, d.Downlink = r.cfg.SiteConfig(), r.cfg.Downlink()
	d.Storage.Forecast = r.forecast(d)
	offline, _ := r.Roster.Missing(0)
	d.MQTT.DevicesOffline = int64(offline)
	d.Health = r.health.Update(r.facts(d))
	d.Complete()
	d.LastReports = r.Reports.lastReportsOfAbsent(d.Site)
	d.Summary = fleet.OwnSummary(d)
	return d
}

// facts returns the input of the warnings.
func (r *Reporter) facts(d *api.Document) *warn.Facts {
	f := r.cfg.Facts()
	f.Document, f.Roster = d, r.Roster
	f.DiskFull = r.isFull(&d.Storage)
	f.ReportError, _ = r.Reports.rejection.Load().(string)
	return f
}

func (r *Reporter) storageStatus() api.Storage {
	s := api.Storage{StoreStats: r.store.Stats()}
	s.UsedBytes = s.TotalBytes + r.store.OtherBytes()
	s.AddLosses(r.store.Losses())
	usage := r.usage()
	r.forecaster.observe(time.Now(), usage)
	s.CapacityBytes, s.BacklogBytes, s.AddedBytes = usage.CapacityBytes, usage.BacklogBytes, usage.AddedBytes
	s.DailyWriteBudget, s.WriteBudgetReason = r.cfg.WriteBudget, r.cfg.WriteBudgetReason
	s.WriteAllowance, s.WriteBudgetThrottled = r.cfg.Budget.Status()
	s.FreeBytes, _ = vfs.OS.Free(r.config.Gateway.Data) // 0 if it is not known
	return s
}

// mqttStatus returns the status of the MQTT server.
func (r *Reporter) mqttStatus(servers *Servers) api.MQTT {
	out, server := api.MQTT{Listeners: []api.Listener{}}, servers.MQTT
	clients := server.ClientsByListener()
	for i, addr := range server.Addrs() {
		out.Listeners = append(out.Listeners, api.Listener{Address: addr.String(), Anonymous: r.config.MQTT.Listeners[i].Anonymous, Clients: clients[addr.String()]})
	}
	out.Clients, out.Problems, out.RejectedStored = int64(server.Connections()), server.Problems(), servers.RejectedStored
	if r.config.Kafka.Address != "" {
		out.Problems = append(out.Problems, r.cfg.Kafka.Warnings()...)
	}
	if servers.WebAuth != nil {
		out.Problems = append(out.Problems, servers.WebAuth.Problems(r.config.Status.HTTP, time.Now())...)
	}
	for prefix, sum := range map[string]*int64{
		"cistern_mqtt_received_total": &out.Received, "cistern_mqtt_acked_total": &out.Acked, "cistern_mqtt_rejected_total": &out.Rejected,
		"cistern_mqtt_qos0_dropped_total": &out.Lost, mqtt.ConnectsRejected: &out.ConnectsRejected,
	} {
		for _, name := range r.cfg.Metrics.ListMetricNames() { // there is one for each label value
			if strings.HasPrefix(name, prefix) {
				*sum += int64(r.cfg.Metrics.GetOrCreateCounter(name).Get())
			}
		}
	}
	return out
}

// Devices implements admin.Gatherer.
func (r *Reporter) Devices(ctx context.Context, q api.DeviceQuery) *api.DeviceList {
	switch servers := r.cfg.Servers(); {
	case servers == nil:
		return ListDevices(slices.Values(r.Roster.Offline()), nil, q)
	case q.Client != "":
		return ListDevices(slices.Values(servers.MQTT.DeviceDetails(ctx, q.Client)), servers.MQTT.Problems(), q)
	default:
		return ListDevices(servers.MQTT.Devices(), servers.MQTT.Problems(), q)
	}
}

// reportID returns api.Report.ID. Names are unique within a site, so a member with a new disk keeps its row
// upstream.
func (c *Config) reportID() string {
	if c.Site != nil && c.Site.ID() != "" {
		return ShortID(c.Site.ID())
	}
	return c.InstanceID
}

// ShortID returns eight hex digits derived from text.
func ShortID(text string) string {
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%x", sum[:4])
}
