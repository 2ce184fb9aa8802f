package agent

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/access"
	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/admin/backup"
	"cistern/agent/admin/bundle"
	"cistern/agent/admin/tail"
	"cistern/agent/admin/topics"
	"cistern/agent/api"
	"cistern/agent/bridges"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/health"
	"cistern/agent/host/clock"
	"cistern/agent/host/process"
	"cistern/agent/kept"
	"cistern/agent/rollout"
	"cistern/agent/servers"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/agent/uplink"
	"cistern/bridge/downlink"
	"cistern/bridge/interest"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/mqtt/roster"
	"cistern/firmware/board"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/quota"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
)

// open creates all parts in dependency order, so that each is given only finished parts. Only the journal's committers
// are started here.
func (a *Agent) open() error {
	for _, step := range []func() error{
		a.openJournal,
		a.openSite,
		a.openStreams,
		a.openKept,
		a.openAccess,
		a.openUplink,
		a.openBridges,
		a.openRollouts,
		a.openDownlink,
		a.openServers,
		a.openHealth,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	a.connect()
	a.handleRequests()
	return nil
}

// connect closes the cycles, in which a part needs one that depends on it. A part that needs a later one only for its own
// goroutines is given that when it is started.
func (a *Agent) connect() {
	a.interest.SetRecords(a.ingest)
	a.time.Follow(a.upstream, a.reporter.Reports)
	a.store.UseTime(a.time.TrustedTime)
	a.site.OnChange(a.upstream.Cursors.UpdateReleased)
	a.site.OnChange(a.servers.FollowSite)
	a.rollouts.Watch(a.reporter)
}

func (a *Agent) storeConfig() segstore.Config {
	c := datadir.StoreConfig(&a.config, a.log)
	c.Version = a.version
	return c
}

// openJournal opens the data directory.
func (a *Agent) openJournal() (err error) {
	g := &a.config.Gateway
	c := a.storeConfig()
	c.Clock.Boot = a.clock.Boot
	c.OnLocked = a.listenEarly
	store, err := segstore.Open(c)
	if errors.Is(err, segstore.ErrInUse) {
		return fmt.Errorf("%s: %w", g.Data, ErrInUse)
	}
	if err != nil {
		return err
	}
	o := store.Opened()
	a.log.Info("journal open", "segments", o.Segments, "scanned", o.Scanned, "damaged", o.Damaged, "clean", o.Clean,
		"took", o.Took.String(), "max_bytes", store.Stats().MaxBytes)
	a.store = store
	// The quota keeps an eighth of the space in reserve. An eighth of max_bytes could be more than the whole disk.
	a.diskQuota = quota.NewDisk(store.UsableBytes(), a.problems.ReportShortage)
	a.audit = audit.Open(audit.Config{Data: g.Data, Site: g.Site, Gateway: g.Name, Clock: a.clock.Check, Logger: a.log})
	a.instanceID = datadir.InstanceID(g.Data, store)
	a.dataDisk = board.DiskFor(g.Data)
	return nil
}

// listenEarly opens the status socket before anything that has to wait for the disk.
func (a *Agent) listenEarly() {
	if path, err := a.config.SocketPath(); err == nil { // admin.NewServer reports the error
		a.earlySocket = admin.ListenEarly(path)
	}
}

// openSite opens the metadata, the replicas and the forwarder.
func (a *Agent) openSite() (err error) {
	a.site, err = site.Open(site.Config{
		Dir:        *datadir.ForSite(&a.config, a.store, a.log),
		Version:    a.version,
		Started:    a.started,
		Live:       a.live.Load,
		SiteConfig: a.siteConfigDir,
		DiskQuota:  a.diskQuota,
		Health:     a.warnings,
		Audit:      a.audit,
	})
	if err != nil {
		return err
	}
	a.inContainer = datadir.PrepareContainer(&a.config, a.site, a.log)
	var peers clock.Site
	if a.site.Replicated != nil {
		peers = a.site.Replicated
	}
	a.time = clock.NewTimekeeper(a.clock, a.store.State(), peers, a.log)
	return nil
}

// openStreams opens the write path, from the routes through the batches to the site's forwarder, and what is stored
// through it.
func (a *Agent) openStreams() error {
	daily, _ := datadir.WriteBudget(a.config.Storage.DailyWriteBudget, a.dataDisk)
	a.budget = ingest.NewBudget(a.store, daily, func() int { return max(1, len(a.site.Image().Members)) })
	a.interest = interest.New()
	c := ingest.Config{Store: a.store, Budget: a.budget, Interest: a.interest, CheckLarge: a.site.CheckLarge, Logger: a.log}
	c.MaxPendingBytes = min(process.DeviceMemory()/8, ingest.DefaultPendingBytes)
	a.localIngest = ingest.New(c)
	c.Journal = a.site.Forward // the way to the leaders' journals
	a.relay = relay.New(relay.Config{Interest: a.interest, Missed: fanout.MissedCounter(a.metrics), Logger: a.log})
	c.Watch = a.relay.Watch
	a.ingest = ingest.New(c)
	a.tables = &streams.Tables{Store: a.store, Site: a.site, Records: a.ingest, Logger: a.log}
	a.sessions = a.tables.Open(streams.SessionsTable(a.store))
	a.routes = streams.NewRoutes(a.live.Load, a.site, a.clock)
	a.retained = streams.OpenRetained(&a.config, a.tables, a.routes, a.problems, a.metrics)
	return check.SaveRoutes(&a.config, a.store)
}

// openKept opens the queues of the records that wait for an operator.
func (a *Agent) openKept() error {
	a.kept = kept.Open(kept.Config{
		Store:     a.store,
		Journal:   a.storeConfig(),
		Site:      a.site,
		Replicas:  a.site.Replicas,
		Records:   a.ingest,
		Table:     a.tables.Open(kept.TableConfig()),
		IsDiskLow: a.isDiskLow,
		Shaper:    a.time.Shaper(),
		Logger:    a.log,
	})
	return nil
}

func (a *Agent) openAccess() (err error) {
	a.access, err = access.Open(&a.config, a.site, a.tables, a.audit, a.log)
	return err
}

// openUplink opens the drain.
func (a *Agent) openUplink() (err error) {
	a.upstream, err = uplink.Open(uplink.Config{
		File:        &a.config,
		Live:        a.live.Load,
		InstanceID:  a.instanceID,
		Credentials: &a.credentials,
		Logger:      a.log,
		Store:       a.store,
		Kept:        a.kept,
		Site:        a.site,
		Replicas:    a.site.Replicas,
		Quorum:      a.site.Quorum,
		Retained:    a.retained,
		Time:        a.time,
		Now:         a.today,
	})
	return err
}

func (a *Agent) openBridges() (err error) {
	a.bridges, err = bridges.New(bridges.Config{
		File:        &a.config,
		Live:        a.live.Load,
		Credentials: &a.credentials,
		ACL:         a.access.ACL(),
		Uplink:      a.upstream,
		Site:        a.site,
		Retained:    a.retained,
		Table:       a.tables.Open(bridges.TableConfig(a.store)),
		Logs:        a.site.Logs,
		Routes:      a.routes,
		Records:     a.ingest,
		Keeper:      a.kept.Messages,
		Report:      a.problems.Report,
		Interest:    a.interest,
		Logger:      a.log,
	})
	return err
}

func (a *Agent) openRollouts() error {
	a.rollouts = rollout.OpenSiteConfig(rollout.Gateway{
		Config:    &a.config,
		Live:      a.live.Load,
		ApplyLive: a.applyLive,
		Hangups:   a.process.Hangups,
		Restarted: site.Restarted(&a.config),
		Store:     a.store,
		Site:      a.site,
		Users:     a.access.Users,
		Preview:   &check.Preview{Running: &a.config, Records: a.tailSource(), Upstream: a.upstream, Site: a.site, Sessions: a.sessions, Users: a.access.KnownUsers},
		Time:      a.time,
		Audit:     a.audit,
		Logger:    a.log,
	}, a.siteConfigDir, a.tables.Open)
	return nil
}

func (a *Agent) tailSource() *tail.Source {
	return &tail.Source{Store: a.store, Image: a.site.SharedImage, Log: a.site.OpenLog, DLQ: a.kept.TailLetters, KeptFrom: a.kept.Start,
		Clock: a.time, Interest: a.interest}
}

// Pending commands may pin up to 1/pinDivisor of the store, capped at maxPinBytes.
const (
	pinDivisor  = 16
	maxPinBytes = 64 << 20
)

// openDownlink sets up delivery of commands from the upstream. Without a [downlink] section the gateway reads
// no commands itself, but still delivers those that other gateways have read.
func (a *Agent) openDownlink() error {
	source, err := a.upstream.CommandSource()
	if err != nil {
		return err
	}
	c := downlink.Config{
		Site:          a.config.Gateway.Site,
		Allows:        func(topic string) bool { return a.live.Load().Downlink.Allows(topic) },
		Source:        source,
		Shared:        a.config.Downlink.IsShared(),
		MayRead:       a.upstream.MayReadCommands,
		Store:         a.store,
		Logs:          a.site.OpenLog,
		Partitions:    a.routes.PartitionsOf,
		Leader:        a.site.Replicas,
		Records:       a.ingest,
		Table:         a.tables.Open(table.Config{Name: downlink.TableName, MaxBytes: downlink.TableBytes}),
		PinBytes:      min(a.store.Stats().MaxBytes/pinDivisor, maxPinBytes),
		Now:           a.time.TimeAndSource,
		RequestTime:   a.time.RequestTime,
		ClockMark:     a.clock.Mark,
		HandleRequest: a.rollouts.Respond,
		RequestsSince: site.Restarted(&a.config),
		Logger:        a.log,
	}
	if !a.site.IsStandalone() {
		c.Gateway = a.config.Gateway.Name
	}
	a.downlink = downlink.New(c)
	return nil
}

// openServers configures the servers for devices and for operators. They don't listen yet.
func (a *Agent) openServers() (err error) {
	a.rosterFile = roster.OpenFile(a.roster, a.config.Gateway.Data, a.log)
	a.servers = servers.New(&a.config, a.version, servers.Parts{
		Store:     a.store,
		DiskQuota: a.diskQuota,
		Site:      a.site,
		Time:      a.time,
		Records:   a.ingest,
		Interest:  a.interest,
		Relay:     a.relay,
		Budget:    a.budget,
		Keeper:    a.kept.Messages,
		Tables:    a.tables,
		Sessions:  a.sessions,
		Routes:    a.routes,
		Retained:  a.retained,
		Access:    a.access,
		Upstream:  a.upstream,
		Bridges:   a.bridges,
		Downlink:  a.downlink,
		Audit:     a.audit,
		Problems:  a.problems,
		Roster:    a.roster,
		Metrics:   a.metrics,
		Logger:    a.log,

		SaveRoster: a.rosterFile.Save,
	})
	a.status, err = admin.NewServer(&a.config, a.access.Verifier)
	return err
}

func (a *Agent) openHealth() error {
	c := health.Config{
		File:       &a.config,
		Live:       a.live.Load,
		Version:    a.version,
		InstanceID: a.instanceID,
		Started:    a.started,
		Health:     a.warnings,
		Incidents:  a.incidents,
		Metrics:    a.metrics,
		Logger:     a.log,

		Clock:       a.clock,
		Board:       a.board,
		DataDisk:    a.dataDisk,
		InMemory:    a.inMemory,
		InContainer: a.inContainer,
		Packaged:    os.Getenv(config.PackageRootEnv) != "",

		Store:     a.store,
		Records:   a.localIngest,
		DiskQuota: a.diskQuota,
		Budget:    a.budget,

		Site:        a.site,
		Uplink:      a.upstream,
		Poster:      a.upstream.Poster(),
		Rollouts:    a.rollouts,
		Servers:     a.servers,
		Roster:      a.roster,
		SaveRoster:  a.rosterFile.Save,
		Users:       a.access.Users,
		Credentials: &a.credentials,
		Downlink:    a.downlink,
		Audit:       a.audit,
		Admin:       a.status,
	}
	c.WriteBudget, c.WriteBudgetReason = datadir.WriteBudget(a.config.Storage.DailyWriteBudget, a.dataDisk)
	a.reporter = health.New(c)
	return nil
}

// handleRequests registers each admin request with the part that handles it.
func (a *Agent) handleRequests() {
	s := a.status
	s.Log = a.log
	s.Early = a.earlySocket
	s.Audit = a.audit
	s.Gateway = a.otherGateway
	s.Sets = []*metrics.Set{a.metrics}
	s.Bundle = bundle.GatewayParts(&a.config, a.version, a.recent)
	s.Web = a.access.Web(a.servers.AdmitsClients)

	records := a.tailSource()
	records.Throttle = tail.NewThrottle(a.store.IsCommitting)
	s.Topics = topics.New(topics.Config{
		Stored:   records.Stored,
		Waiting:  a.upstream.Waiting,
		Retained: a.retained.Index,
		Clock:    records,
		Throttle: records.Throttle,
		MaxBytes: min(process.DeviceMemory(), topics.DefaultMaxBytes),
	})
	s.Gatherer = struct {
		*health.Reporter
		*tail.Source
	}{a.reporter, records}

	a.site.HandleRequests(s)
	a.access.HandleRequests(s)
	a.upstream.HandleRequests(s)
	a.rollouts.HandleRequests(s)
	a.reporter.HandleRequests(s)
	check.HandleRequests(s, a.live.Load, a.store)
	api.GetClock.Handle(s, a.time.Read)
	api.ForgetDevice.Handle(s, a.servers.ForgetDevice)
	api.GetBackup.Handle(s, a.backup)
	api.PrepareRestore.Handle(s, a.backup)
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
	return backup.New(&a.config.Gateway, a.siteConfigDir.Layers(), a.access.Users.List(true))
}
