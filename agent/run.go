package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/host/listen"
	"cistern/agent/host/process"
	"cistern/agent/part"
	"cistern/firmware/board"
	"cistern/gossip/base/retry"
)

// Run runs a gateway and monitors its board. It returns nil after a clean shutdown when ctx is canceled, or
// the error of the part that failed.
//
// On process.ErrRestart it re-executes the binary in the same process, so that the service manager keeps
// supervising it. Board failures only raise warnings.
func Run(ctx context.Context, c config.Config, dir *siteconfig.Dir, version string, log *slog.Logger) error {
	a := New(c, version, log)
	if err := cmp.Or(a.checkDiskSize(), a.checkDataDir()); err != nil {
		return err
	}
	a.siteConfigDir = dir
	a.board = board.Open(c.Board) // before any other file; see board.Open
	stopHeartbeat := a.heartbeat.Start(a.log)
	err := listen.Guard(&a.config, func() error { return a.runWithBoard(ctx) }) // calls a.run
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
	process.LimitMemory(a.config.Internal.MemoryLimit)
	a.log.Info("cistern starts", "version", a.version, "name", a.config.Gateway.Name, "site", a.config.Gateway.Site,
		"data", a.config.Gateway.Data, "pid", os.Getpid())
	a.heartbeat.Expect(process.MaxOpen, "the start")
	if err := a.open(); err != nil {
		return errors.Join(err, a.close())
	}
	parts := newSupervisor(a.log)
	a.heartbeat.Expect(process.StuckAfter, process.PartJournal, process.PartWatch)
	a.start(parts)
	if err := a.serve(ctx, parts); err != nil {
		if ctx.Err() != nil {
			err = nil // stopped while waiting for the site
		}
		return errors.Join(err, a.stop(parts, errors.Join(context.Cause(ctx), err)))
	}
	a.notifyManager("READY=1")
	a.log.Info("ready", "after", time.Since(a.started).Round(time.Millisecond).String(),
		"mqtt", a.mqttAddresses(), "web_ui", cmp.Or(a.status.URL(), "none"), "data", a.config.Gateway.Data, "uplink", a.uplinkName())

	var failure error
	select {
	case <-ctx.Done():
	case failure = <-parts.failed:
		if !errors.Is(failure, process.ErrRestart) {
			a.log.Error("a part failed, stopping", "error", failure)
		}
	}
	stopErr := a.stop(parts, errors.Join(context.Cause(ctx), failure))
	a.log.Info("stopped", "clean", stopErr == nil && (failure == nil || errors.Is(failure, process.ErrRestart)))
	return errors.Join(failure, stopErr)
}

// open creates all parts in dependency order. A part that needs a later one is given a function, which it
// must not call until it is running. Only the journal's committers are started here.
func (a *Agent) open() error {
	for _, step := range []func() error{
		a.openStore,
		a.openSite,
		a.prepareContainer,
		a.openBootTimes,
		a.openIngest,
		a.openAudit,
		a.openTables,
		a.saveRoutes,
		a.openRollouts,
		a.openUsers,
		a.openKafka,
		a.openUpstream,
		a.openBridges,
		a.openDownlink,
		a.openReporter,
		a.openStatus,
		a.findPoweroff,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// freeSpace returns the number of bytes still available for records. Store.AvailableBytes alone omits the journal
// slots that repacking is about to free.
func (a *Agent) freeSpace(ctx context.Context, atMost int64) int64 {
	u := a.store.Usage()
	return max(a.store.AvailableBytes(ctx, atMost), u.CapacityBytes-u.BacklogBytes)
}

// start starts all parts except the servers for operators and devices, which are started by serve.
func (a *Agent) start(parts *supervisor) {
	parts.start(part.Journal, a.store.Run)
	a.site.Start(parts.start)
	parts.start(part.Tables, a.tables.run)
	parts.start(part.DiskQuotas, func(ctx context.Context) error { return a.diskQuota.Run(ctx, a.freeSpace) })
	parts.start(part.Retained, a.runRetained)
	a.startRelay(parts)
	a.startGroups(parts)
	parts.start(part.Clock, a.bootTimes.Run)
	a.upstream.Start(parts.start)
	if a.siteConfig != nil {
		parts.start(part.SiteConfig, a.siteConfig.Run)
	}
	a.reporter.Start(parts.start)
	parts.start(part.Watch, a.watch)
	parts.start(part.JournalCheck, func(ctx context.Context) error { return a.heartbeat.CheckJournal(ctx, a.store.AwaitCommitters) })
}

// serve starts the status server, waits for the site, and then starts the MQTT server and the bridges.
// This order lets operators see the status while the gateway is waiting.
func (a *Agent) serve(ctx context.Context, parts *supervisor) error {
	if err := a.status.Listen(); err != nil {
		return listen.Explain(listen.KeyHTTP, err)
	}
	parts.start(part.Status, a.status.Run)
	a.log.Info("status: listening", "socket", a.status.Socket)
	if addr := a.status.Addr(); addr != nil {
		a.log.Info("status: listening", "http", addr.String())
	}
	if err := a.status.HTTPError(); err != nil {
		// It is not retried, because the gateway would take the port when its owner restarts.
		// Finding that owner is slow, so it waits until devices are served.
		defer func() { a.webUIError.Store(fmt.Sprint(listen.Cause(err))) }()
	}
	if err := parts.await(ctx, a.awaitAdmission); err != nil {
		return err
	}
	a.upstream.Orphans.AwaitAdoption(ctx)
	if _, err := a.newRouter(); err != nil {
		return err
	}
	a.startSeed(ctx, parts)
	server := a.newMQTT()
	a.bridges.Begin(ctx)
	if err := server.Listen(); err != nil {
		return listen.Explain(listen.KeyMQTT, err)
	}
	if err := a.serveKafka(parts); err != nil {
		return err
	}
	a.mqtt.Store(server)
	parts.start(part.CommandReader, a.site.WhileMember(a.downlink.Read))
	parts.start(part.Commands, func(ctx context.Context) error { return a.downlink.Run(ctx, server) })
	parts.start(part.Sessions, a.sessions.Run)
	parts.start(part.AuditLog, a.audit.Run)
	parts.start(part.Users, a.userStore.Run)
	if a.hasPeers() {
		parts.start(part.VirtualIP, a.site.VIP.Run) // stops after the MQTT server, so that devices see their connections close
	}
	parts.start(part.MQTT, a.site.WhileMember(server.Run))
	parts.start(part.Bridges, a.site.WhileMember(a.bridges.Run))
	return nil
}

const watchInterval = 5 * time.Second

// watch runs the periodic work of parts that have no goroutine of their own, until ctx is canceled.
func (a *Agent) watch(ctx context.Context) error {
	for {
		a.upstream.Poll()
		if !a.siteConfig.IsChanging() {
			a.site.UpdateBacklogPolicy(a.mqtt.Load() != nil)
		}
		a.retireStreams(ctx)
		a.auditedFiles.Poll()
		a.diskQuota.Measure()
		a.reporter.Poll()
		a.heartbeat.Progress(process.PartWatch)
		if retry.Sleep(ctx, retry.UntilNext(watchInterval)) != nil {
			return nil
		}
	}
}
