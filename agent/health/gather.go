package health

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/agent/health/warn"
	"cistern/agent/host/process"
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
	d.Gateway.PreviousKeys = r.Reports.previousKeys(&d.Gateway)
	r.cfg.Servers.Describe(d)
	r.describeWebUI(d)
	for _, err := range r.cfg.Credentials.Problems() {
		d.MQTT.Problems = append(d.MQTT.Problems, problem.Problem{Kind: problem.FileInvalid, Reason: err.Error()})
	}
	d.MQTT.ReceivedPerSecond = r.received.update(now, d.Received())
	r.describeSite(d)
	d.CountLost()
	stored, drained := d.Counts()
	d.Traffic = api.Traffic{Stored: r.stored.Update(now, stored), Drained: r.drained.Update(now, drained)}
	d.AuditError = r.cfg.Audit.Problem()
	d.Board = r.describeBoard()
	d.SiteConfig = r.cfg.Rollouts.Describe()
	if d.Downlink = r.cfg.Downlink.Status(); d.Downlink != nil {
		d.Downlink.RequestsOnly = len(r.cfg.Live().Downlink.Allow) == 0
	}
	d.Storage.Forecast = r.forecast(d)
	offline, _ := r.cfg.Roster.Missing(0)
	d.MQTT.DevicesOffline = int64(offline)
	d.Health = r.health.Update(r.facts(d))
	d.Complete()
	d.LastReports = r.Reports.lastReportsOfAbsent(d.Site)
	d.Summary = fleet.OwnSummary(d)
	return d
}

func (r *Reporter) describeWebUI(d *api.Document) {
	if !r.IsServing() {
		return // the admin server may not have its address yet
	}
	d.Gateway.WebUI = r.cfg.Admin.URL()
	if guard := r.cfg.Admin.Auth; guard != nil {
		d.MQTT.Problems = append(d.MQTT.Problems, guard.Problems(r.config.Status.HTTP, time.Now())...)
	}
}

// describeSite adds the site, its streams and the uplink to d.
func (r *Reporter) describeSite(d *api.Document) {
	isChanging := r.cfg.Rollouts.IsChanging() // read first, since a change that ends meanwhile explains the differences too
	r.cfg.Site.Describe(d, r.cfg.Uplink.Describe)
	if d.Site == nil {
		return
	}
	if isChanging {
		d.Site.ConfigDiffs = []string{}
	}
	d.Site.UsersUnsigned, d.Site.UsersIgnored = r.cfg.Users.Unsigned()
}

// facts returns the input of the warnings.
func (r *Reporter) facts(d *api.Document) *warn.Facts {
	f := &warn.Facts{
		Document:     d,
		Roster:       r.cfg.Roster,
		InMemory:     r.cfg.InMemory,
		InContainer:  r.cfg.InContainer,
		DiskFull:     r.isFull(&d.Storage),
		SmallPackets: r.cfg.Uplink.DropsLargePackets(),
		AwaitsSite:   r.cfg.Site.IsCatchingUp(),
		Refusal:      r.cfg.Rollouts.Refusal(),
		ConfigFaults: ConfigFaults(r.cfg.Live()),
		NeedsRestart: r.cfg.Rollouts.NeedsRestart(),
	}
	f.WebUIError, _ = r.webUIError.Load().(string)
	f.ReportError, _ = r.Reports.rejection.Load().(string)
	r.cfg.Servers.AddFacts(f)
	return f
}

// documentsTimeout limits the wait for the status of the other gateways.
const documentsTimeout = 2 * time.Second

// Documents returns the status of this gateway, and of the others that respond in time.
func (r *Reporter) Documents(ctx context.Context) []*api.Document {
	ctx, cancel := context.WithTimeout(ctx, documentsTimeout)
	defer cancel()
	all := []*api.Document{r.Status()}
	others := all[0].Site.Names(func(m *api.Member) bool { return !m.Self && m.State == api.MemberAlive })
	for _, reply := range api.Ask(r.cfg.Site, others, func(c *api.Client) (*api.Document, error) { return c.Status(ctx) }) {
		if reply.Err == nil && reply.Response != nil {
			all = append(all, reply.Response)
		}
	}
	return all
}

func (r *Reporter) storageStatus() api.Storage {
	s := api.Storage{StoreStats: r.store.Stats()}
	s.UsedBytes = s.TotalBytes + r.store.OtherBytes()
	s.AddLosses(r.store.Losses())
	usage := r.usage()
	r.forecaster.observe(time.Now(), usage)
	s.CapacityBytes = usage.CapacityBytes
	s.BacklogBytes = usage.BacklogBytes
	s.AddedBytes = usage.AddedBytes
	s.DailyWriteBudget = r.cfg.WriteBudget
	s.WriteBudgetReason = r.cfg.WriteBudgetReason
	s.WriteAllowance, s.WriteBudgetThrottled = r.cfg.Budget.Status()
	s.FreeBytes, _ = vfs.OS.Free(r.config.Gateway.Data) // 0 if it is not known
	return s
}

// Devices implements admin.Gatherer.
func (r *Reporter) Devices(ctx context.Context, q api.DeviceQuery) *api.DeviceList {
	switch server := r.cfg.Servers.MQTT(); {
	case server == nil:
		return admin.ListDevices(slices.Values(r.cfg.Roster.Offline()), nil, q)
	case q.Client != "":
		return admin.ListDevices(slices.Values(server.DeviceDetails(ctx, q.Client)), server.Problems(), q)
	default:
		return admin.ListDevices(server.Devices(), server.Problems(), q)
	}
}

// reportID returns api.Report.ID. Names are unique within a site, so a member with a new disk keeps its row
// upstream.
func (c *Config) reportID() string {
	if c.Site.ID() != "" {
		return ShortID(c.Site.ID())
	}
	return c.InstanceID
}

// ShortID returns eight hex digits derived from text.
func ShortID(text string) string {
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%x", sum[:4])
}
