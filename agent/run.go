package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/datadir"
	"cistern/agent/host/listen"
	"cistern/agent/host/process"
	"cistern/agent/part"
	"cistern/agent/streams"
	"cistern/firmware/board"
	"cistern/gossip/base/retry"
	"cistern/segstore"
)

// Run runs a gateway and monitors its board. It returns nil after a clean shutdown when ctx is canceled, or
// the error of the part that failed.
//
// On process.ErrRestart it re-executes the binary in the same process, so that the service manager keeps
// supervising it. Board failures only raise warnings.
func Run(ctx context.Context, c config.Config, dir *siteconfig.Dir, version string, log *slog.Logger, p Process) error {
	inMemory, err := datadir.CheckVolatile(c.Gateway.Data)
	if err := cmp.Or(datadir.CheckSize(&c), err); err != nil {
		return err
	}
	process.LimitMemory()
	a := New(c, version, log)
	a.inMemory = inMemory
	a.siteConfigDir = dir
	a.process = p
	a.board = board.Open(c.Board) // before any other file; see board.Open
	stopHeartbeat := a.heartbeat.Start(a.log)
	err = listen.Guard(&a.config, func() error { return a.runWithBoard(ctx) }) // calls a.run
	stopHeartbeat()
	a.board.Close()
	pending := dir.State().Candidate
	failed := err != nil && !errors.Is(err, process.ErrRestart)
	if failed && pending != nil && ctx.Err() == nil {
		log.Error("the gateway failed with the new site config and is rolling back to the previous one", "revision", pending.Revision, "error", err)
		if _, rejectErr := dir.Reject(pending, err.Error()); rejectErr == nil {
			err = process.ErrRestart
		}
	}
	if !errors.Is(err, process.ErrRestart) {
		return err
	}
	if ctx.Err() != nil { // canceled by a signal, which the re-executed binary would not see
		return nil
	}
	return process.Restart()
}

// run runs the gateway until ctx is canceled or a part fails. It returns nil after a clean shutdown.
func (a *Agent) run(ctx context.Context) error {
	a.started = time.Now()
	a.log.Info("cistern starts", "version", a.version, "name", a.config.Gateway.Name, "site", a.config.Gateway.Site,
		"data", a.config.Gateway.Data, "pid", os.Getpid())
	a.heartbeat.Expect(process.MaxOpen, "the start")
	if err := a.open(); err != nil {
		return errors.Join(err, a.close())
	}
	parts := part.NewSupervisor(a.log)
	a.heartbeat.Expect(process.StuckAfter, process.PartJournal, process.PartWatch)
	a.start(parts)
	if err := a.serve(ctx, parts); err != nil {
		if ctx.Err() != nil {
			err = nil // stopped while waiting for the site
		}
		return errors.Join(err, a.stop(parts, errors.Join(context.Cause(ctx), err)))
	}
	a.isReady.Store(true)
	a.reporter.Reports.SendSoon() // or Kafka could have a new site's records for seconds before the fleet view knows it
	a.notifyManager("READY=1")
	a.log.Info("ready", "after", time.Since(a.started).Round(time.Millisecond).String(),
		"mqtt", a.servers.MQTTAddresses(), "web_ui", cmp.Or(a.status.URL(), "none"), "data", a.config.Gateway.Data, "uplink", a.uplinkName())

	var failure error
	select {
	case <-ctx.Done():
	case failure = <-parts.Failed():
		if !errors.Is(failure, process.ErrRestart) {
			a.log.Error("a part failed, stopping", "error", failure)
		}
	}
	stopErr := a.stop(parts, errors.Join(context.Cause(ctx), failure))
	a.log.Info("stopped", "clean", stopErr == nil && (failure == nil || errors.Is(failure, process.ErrRestart)))
	return errors.Join(failure, stopErr)
}

// freeSpace returns the number of bytes still available for records. Store.AvailableBytes alone omits the journal
// slots that repacking is about to free.
func (a *Agent) freeSpace(ctx context.Context, atMost int64) int64 {
	u := a.store.Usage()
	return max(a.store.AvailableBytes(ctx, atMost), u.CapacityBytes-u.BacklogBytes)
}

// isDiskLow reports whether the backlog takes three quarters of any gateway's space. It measures this gateway's now, because the
// quota's last measurement may be a second old.
func (a *Agent) isDiskLow() bool {
	u := a.store.Usage()
	return u.BacklogBytes > u.CapacityBytes/4*3 || a.site.IsAnyDiskLow()
}

// start starts all parts except the servers for operators and devices, which are started by serve.
func (a *Agent) start(parts *part.Supervisor) {
	parts.Start(part.Journal, a.store.Run)
	a.site.Start(parts.Start, a.upstream)
	parts.Start(part.Tables, a.tables.Run)
	parts.Start(part.DiskQuotas, func(ctx context.Context) error { return a.diskQuota.Run(ctx, a.freeSpace) })
	parts.Start(part.Retained, a.retained.Run)
	a.servers.Start(parts.Start)
	parts.Start(part.Clock, a.time.Run)
	a.upstream.Start(parts.Start)
	parts.Start(part.SiteConfig, a.rollouts.Run)
	a.reporter.Start(parts.Start)
	parts.Start(part.DeviceList, a.rosterFile.Run)
	parts.Start(part.Watch, a.watch)
	parts.Start(part.JournalCheck, func(ctx context.Context) error { return a.heartbeat.CheckJournal(ctx, a.store.AwaitCommitters) })
}

// serve starts the status server, waits for the site, and then serves clients.
// This order lets operators see the status while the gateway is waiting.
func (a *Agent) serve(ctx context.Context, parts *part.Supervisor) error {
	if err := a.status.Listen(); err != nil {
		return listen.Explain(listen.KeyHTTP, err)
	}
	parts.Start(part.Status, a.status.Run)
	a.log.Info("status: listening", "socket", a.status.Socket)
	if addr := a.status.Addr(); addr != nil {
		a.log.Info("status: listening", "http", addr.String())
	}
	if err := a.status.HTTPError(); err != nil {
		// It is not retried, because the gateway would take the port when its owner restarts.
		// Finding that owner is slow, so it waits until devices are served.
		defer func() { a.reporter.SetWebUIError(fmt.Sprint(listen.Cause(err))) }()
	}
	awaitSite := func(ctx context.Context) error { return a.site.Await(ctx, a.access.Users, a.rollouts) }
	if err := parts.Await(ctx, awaitSite); err != nil {
		return err
	}
	return a.serveClients(ctx, parts)
}

// serveClients starts the servers and the bridges. The rule for all protocols is that a gateway admits clients only
// under a committed site config and committed users. The cost is that a gateway that restarts alone has waited for
// site.CatchUpTimeout by now.
//
// A gateway that can't run the committed site config does all its other work, but opens no listeners. The
// decision holds for the life of the process: rollout.SiteConfig restarts the gateway when it has to change.
func (a *Agent) serveClients(ctx context.Context, parts *part.Supervisor) error {
	admitsClients := a.rollouts.DecideAdmission()
	if !admitsClients {
		a.site.RefuseClients()
	}
	a.upstream.Orphans.AwaitAdoption(ctx)
	if _, err := a.routes.Build(); err != nil {
		return err
	}
	a.retained.StartSeed(ctx, parts.Start)
	a.bridges.Begin(ctx)
	if err := a.servers.Listen(parts.Start, admitsClients); err != nil {
		return err
	}
	server := a.servers.MQTT()
	auditStream := &streams.Audit{Config: &a.config, Site: a.site, Records: a.ingest, Uplink: a.upstream}
	parts.Start(part.CommandReader, a.site.WhileMember(a.downlink.Read))
	parts.Start(part.Commands, func(ctx context.Context) error { return a.downlink.Run(ctx, server) })
	parts.Start(part.Sessions, a.servers.SessionStore().Run)
	parts.Start(part.AuditLog, func(ctx context.Context) error { return a.audit.Run(ctx, auditStream) })
	parts.Start(part.Kept, func(ctx context.Context) error { return a.kept.Run(ctx, a.servers.NewJudge) })
	parts.Start(part.Users, a.access.Users.Run)
	a.servers.ServeMQTT(parts.Start)
	parts.Start(part.Bridges, a.site.WhileMember(func(ctx context.Context) error { return a.bridges.Run(ctx, server) }))
	return nil
}

const watchInterval = 5 * time.Second

// watch runs the periodic work of parts that have no goroutine of their own, until ctx is canceled.
func (a *Agent) watch(ctx context.Context) error {
	var audited *config.Config
	var files *audit.FileWatch
	for {
		a.upstream.Poll()
		if !a.rollouts.IsChanging() {
			a.site.UpdateBacklogPolicy(a.isReady.Load())
		}
		a.retireStreams(ctx)
		if live := a.live.Load(); live != audited { // it may name other ACL files
			audited = live
			files = a.audit.WatchFiles(audit.FilesOf(live))
		}
		files.Poll()
		a.diskQuota.Measure()
		a.reporter.Poll()
		a.heartbeat.Progress(process.PartWatch)
		if retry.Sleep(ctx, retry.UntilNext(watchInterval)) != nil {
			return nil
		}
	}
}

// retireStreams deletes the records of retired streams that neither a device nor a bridge still needs.
func (a *Agent) retireStreams(ctx context.Context) {
	const timeLimit = time.Second // the next call continues
	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()
	a.upstream.Retirer.Poll(func(log *segstore.Log) int64 {
		if a.rollouts.IsChanging() {
			return 0 // a rollback may bring the stream back
		}
		return a.bridges.NeededFrom(log.Partition(), a.servers.NeededFrom(ctx, log))
	})
}
