package agent

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/admin"
	"cistern/agent/admin/backup"
	"cistern/agent/admin/basicauth"
	"cistern/agent/admin/tail"
	"cistern/agent/admin/topics"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/bridges"
	"cistern/agent/config"
	"cistern/agent/health"
	"cistern/agent/health/warn"
	"cistern/agent/host/process"
	"cistern/agent/rollout"
	"cistern/agent/site"
	"cistern/agent/uplink"
	"cistern/bridge/auth/users"
	"cistern/firmware/board"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/vfs"
)

func (a *Agent) storeConfig() segstore.Config {
	c := &a.config.Storage
	return segstore.Config{Dir: a.config.Gateway.Data, MaxBytes: c.MaxBytes, SegmentBytes: a.config.Internal.SegmentBytes, Logger: a.log, Version: a.version, FS: vfs.OS}
}

func (a *Agent) openStore() error {
	c := a.storeConfig()
	c.Clock = segstore.Clock{Boot: a.clock.Boot, Trusted: a.trustedTime}
	store, err := segstore.Open(c)
	if errors.Is(err, segstore.ErrInUse) {
		return fmt.Errorf("%s: %w", a.config.Gateway.Data, ErrInUse)
	}
	if err != nil {
		return err
	}
	// The quota keeps an eighth of the space in reserve. An eighth of max_bytes could be more than the whole disk.
	a.store, a.diskQuota = store, quota.NewDisk(store.UsableBytes(), a.mqtt.reportShortage)
	a.instanceID, a.dataDisk = a.newInstanceID(), board.DiskFor(a.config.Gateway.Data)
	o := store.Opened()
	a.log.Info("journal open", "segments", o.Segments, "scanned", o.Scanned, "damaged", o.Damaged, "clean", o.Clean,
		"took", o.Took.String(), "max_bytes", store.Stats().MaxBytes)
	return nil
}

// dataDir returns package site's view of the data directory. The journal must be open.
func (a *Agent) dataDir() *site.Dir {
	return &site.Dir{Config: &a.config, Store: a.store, Logger: a.log,
		SaveTables: func() error {
			bridges.ReportOrphaned(a.config.Bridges, a.store, a.log)
			return errors.Join(a.saveRetained(), users.CarryOver(a.store, a.config.Gateway.Data))
		},
		SaveCursors: func(before, image *metadata.Image) error {
			return uplink.SaveCursors(a.store, a.config.Gateway.Name, before, image)
		}}
}

func (a *Agent) openSite() (err error) {
	a.site, err = site.Open(site.Config{Dir: *a.dataDir(), Version: a.version, Started: a.started, ProposeTimeout: proposeTimeout,
		OnChange: func(before, image *metadata.Image) {
			a.upstream.Cursors.UpdateReleased(before, image)
			a.checkKafkaListener(before, image)
		},
		OnEvacuated: a.disconnectDevices, IsDiskLow: a.diskQuota.IsLow,
		RejectsForSpace: func() bool { return a.diskQuota.IsLow() && a.diskQuota.IsFull() },
		ListenerFault:   a.listenerFault,
		HasSiteConfig:   a.siteConfigDir != nil && a.siteConfigDir.State().Current.HasOptions(),
		MayRollBack:     a.siteConfigDir != nil && a.siteConfigDir.State().Candidate != nil,
		RefusesClients:  a.refusesClients.Load,
		Drain: func() site.DrainState {
			return site.DrainState{Uplink: a.upstream.UplinkState(), Stopped: a.reporter.IsDrainStopped(), DeadLettered: a.upstream.DeadLettered()}
		},
		Revision:      func() int64 { return a.siteConfig.Revision() },
		OnJoined:      a.auditJoin,
		OnInvited:     a.auditInvited,
		UnsignedUsers: func() (old, ignored []string) { return a.userStore.Unsigned() },
		Changing:      func() bool { return a.siteConfig.IsChanging() },
	})
	return err
}

// hasPeers reports whether the gateway's site is open and may contain other gateways. Records follow the same
// path either way.
func (a *Agent) hasPeers() bool { return a.site != nil && !a.site.IsStandalone() }

func (a *Agent) openIngest() error {
	daily, _ := chooseWriteBudget(a.config.Storage.DailyWriteBudget, a.dataDisk)
	a.budget = ingest.NewBudget(a.store, daily)
	c := ingest.Config{Store: a.store, Budget: a.budget, CheckLarge: a.site.CheckLarge, Logger: a.log}
	c.MaxPendingBytes = min(process.DeviceMemory()/8, ingest.DefaultPendingBytes)
	a.localIngest = ingest.New(c)
	c.Journal = a.site.Forward
	a.ingest, a.rejected = ingest.New(c), &rejectedLog{store: a.store, records: a.localIngest}
	return nil
}

func (a *Agent) openRollouts() error {
	if a.siteConfigDir == nil {
		return nil
	}
	g := rollout.Gateway{Config: &a.config, StoreFailed: func() bool { return a.store.Stats().Failed }, Stream: a.stream, Listening: func() bool { return a.mqtt.Load() != nil }, Logger: a.log,
		Now: a.reliableTime, Documents: a.documents, Audit: a.audit.Add}
	g.RecentTopics = func(ctx context.Context) map[string]string { return a.tailSource().RecentTopics(ctx) }
	g.CheckNewTopics = func(ctx context.Context, next *config.Config) error { return a.upstream.CheckNewTopics(ctx, next) }
	g.SideEffects = func(next *config.Config) []string {
		return sideEffects(a.store, a.site.Streams(), a.tables.sessions, next)
	}
	if a.hasPeers() {
		g.Site = a.site
	}
	a.siteConfig = rollout.OpenSiteConfig(g, a.siteConfigDir, a.openTable)
	return nil
}

func (a *Agent) tailSource() *tail.Source {
	return &tail.Source{Store: a.store, Image: a.siteImage, Log: a.findLog, DLQ: a.upstream.TailDLQ}
}

// newUpstream returns this gateway's upstream without opening it.
func (a *Agent) newUpstream() *uplink.Upstream {
	c := uplink.Config{File: &a.config, Store: a.store, Journal: a.storeConfig(), Stream: a.stream, BootAt: a.bootTimes.BootAt, ExpectsTime: a.expectsTime,
		Origin: a.origin, IsRetained: committedRetained{a}.IsCurrent, InstanceID: a.instanceID, Credentials: &a.credentials, Now: a.today, Standalone: !a.hasPeers(), Logger: a.log}
	if s := a.site; s != nil {
		c.Site, c.Replicas, c.Quorum = s, s.Replicas, s.Quorum
	}
	return uplink.New(c)
}

func (a *Agent) openUpstream() error {
	a.upstream = a.newUpstream()
	return a.upstream.Open()
}

func (a *Agent) openBridges() (err error) {
	a.bridges, err = bridges.New(bridges.Config{File: &a.config, Credentials: &a.credentials, Uplink: a.upstream, Site: a.site, Retained: committedRetained{a},
		Table: a.openTable(bridges.TableConfig(a.store)), Logs: a.site.Logs, Partitions: a.routablePartitions, Router: a.router, Records: a.ingest,
		Unstored: a.mqtt.publishUnstored, Origin: a.origin, Logger: a.log})
	return err
}

func (a *Agent) openReporter() error {
	c := health.Config{
		File: &a.config, Version: a.version, InstanceID: a.instanceID, Started: a.started, Health: a.health, Metrics: a.metrics, Logger: a.log,
		Clock: a.clock, Board: a.board, DataDisk: a.dataDisk, Store: a.store, Records: a.localIngest, DiskQuota: a.diskQuota, Budget: a.budget,
		DescribeUplink: a.upstream.Describe, FlushUplink: a.upstream.Flush, Poster: a.upstream.Poster(),
		Credentials: &a.credentials, Facts: a.facts, Kafka: a.kafka.Server, SiteConfig: a.siteConfig.Describe,
		Downlink: a.downlink.Status, Incidents: a.incidents, OpenError: a.site.ReplicaError, AuditError: a.audit.Problem,
		Servers: func() *health.Servers {
			server := a.mqtt.Load()
			if server == nil {
				return nil
			}
			return &health.Servers{MQTT: server, WebAuth: a.status.Auth, WebUI: a.status.URL(), Bridges: a.bridges.Status, RejectedStored: a.rejected.count()}
		},
	}
	c.WriteBudget, c.WriteBudgetReason = chooseWriteBudget(a.config.Storage.DailyWriteBudget, a.dataDisk)
	if a.hasPeers() {
		c.Site = a.site
	}
	c.Packaged = os.Getenv(config.PackageRootEnv) != ""
	a.reporter = health.New(c)
	return nil
}

// facts implements health.Config.Facts.
func (a *Agent) facts() *warn.Facts {
	f := &warn.Facts{InMemory: a.inMemory, InContainer: a.inContainer, AwaitsSite: a.awaitsSite.Load(), Refusal: a.siteConfig.Refusal(),
		ConfigFaults: health.ConfigFaults(&a.config), SmallPackets: a.upstream.DropsLargePackets(), RetainedError: a.retained.Problem(),
		RetainedInMemory: a.retained.IsInMemoryOnly()}
	f.WebUIError, _ = a.webUIError.Load().(string)
	if a.mqtt.Load() != nil {
		f.OpenListeners, f.SessionError = a.openListeners(), a.sessions.Problem()
	}
	return f
}

// newStatusServer returns a status server with only its addresses and authentication configured.
func newStatusServer(c *config.Config) (s *admin.Server, err error) {
	s = &admin.Server{HTTP: c.Status.HTTP, Hosts: c.Status.Hosts}
	if s.Socket, err = c.SocketPath(); err == nil && c.Status.Files.CertFile != "" {
		s.Auth, err = basicauth.Open(c.Status.Files)
	}
	return s, err
}

// openStatus creates the admin server and registers each admin request with the part that handles it.
func (a *Agent) openStatus() error {
	s, err := newStatusServer(&a.config)
	if err != nil {
		return err
	}
	reports := a.reporter.Reports
	s.Gateway, s.Sets, s.Bundle, s.Log = a.otherGateway, []*metrics.Set{a.metrics}, a.bundleParts(), a.log
	s.ReportEvery, s.Audit = reports.Interval(), a.audit
	records := a.tailSource()
	records.Throttle = tail.NewThrottle(a.store.IsCommitting)
	s.Web, s.WebUI, s.WebUIWithoutDevices = a.webAccess(), webui.Handler(reports), webui.Handler(reports.WithoutDevices())
	s.Topics = topics.New(topics.Config{Stored: records.Stored, Waiting: a.waiting, Retained: a.retained, Throttle: records.Throttle,
		MaxBytes: min(process.DeviceMemory(), topics.DefaultMaxBytes)})
	s.Gatherer = struct {
		*health.Reporter
		*tail.Source
	}{a.reporter, records}

	api.ForgetDevice.Handle(s, a.forgetDevice)
	api.GetClock.Handle(s, a.readClock)
	api.GetRoster.Handle(s, a.reporter.RosterSnapshot)
	a.handleUsers(s)
	api.Dismiss.Handle(s, a.dismiss)
	api.DismissLocal.Handle(s, a.dismissLocal)
	a.upstream.HandleRequests(s)
	if a.hasPeers() {
		a.site.HandleRequests(s)
	}
	if a.siteConfig != nil {
		a.siteConfig.HandleRequests(s)
		api.GetBackup.Handle(s, a.backup)
		api.PrepareRestore.Handle(s, a.backup)
	}
	a.status = s
	return nil
}

// otherGateway returns a client for another gateway in the site, or nil if name is this gateway.
func (a *Agent) otherGateway(name string) (*api.Client, error) {
	if name == a.config.Gateway.Name {
		return nil, nil
	}
	return a.site.Client(name)
}

// backup handles api.GetBackup.
func (a *Agent) backup(context.Context, struct{}) (*api.Backup, error) {
	if pending := a.siteConfigDir.State().Candidate; pending != nil {
		return nil, fault.Unavailable.Errorf("revision %d of the site config is being rolled out: try again when it is committed or rolled back", pending.Revision)
	}
	return backup.New(&a.config.Gateway, a.siteConfigDir.Layers(), a.userStore.List(true))
}
