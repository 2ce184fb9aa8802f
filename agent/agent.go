package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/bundle"
	"cistern/agent/centre"
	"cistern/agent/clock"
	"cistern/agent/config"
	"cistern/agent/listen"
	"cistern/agent/process"
	"cistern/agent/settings"
	"cistern/agent/site"
	"cistern/agent/status"
	"cistern/agent/users"
	"cistern/bridge/broker"
	"cistern/bridge/broker/group"
	"cistern/bridge/certs"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/access"
	"cistern/bridge/mqtt/retained"
	"cistern/bridge/mqtt/session"
	"cistern/firmware/board"
	"cistern/gossip/metadata"
	"cistern/gossip/share"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
)

// Agent runs one gateway. Run may be called once.
type Agent struct {
	config    config.Config
	version   string
	log       *slog.Logger
	recent    *bundle.Log // the latest lines of log
	started   time.Time
	clock     *clock.Clock
	health    *status.Health
	sets      []*metrics.Set // the first one is of the MQTT server
	warnings  status.Warner
	board     *board.Board
	lastBoard atomic.Pointer[status.Board] // the last board report; nil before the first
	poweroff  func(context.Context) error  // switches the computer off; nil if the gateway may not
	heartbeat process.Heartbeat
	received  rateMeter // of messages from devices and external brokers
	routing   routing
	today     func() time.Time // the time for the uplink's daily limit; nil: time.Now
	clocks    segstore.Clock   // of the stores; zero except in tests

	// The parts, in the order in which open makes them.
	store          *segstore.Store
	instanceID     string     // see newInstanceID
	site           *site.Site // nil if the gateway has no site
	parkedSessions *table.Table
	bootTimes      *clock.BootTimes
	dataDisk       board.Disk     // at the start
	budget         *ingest.Budget // nil without a write budget
	ingest         *ingest.Accumulator
	refused        *refusedLog
	tables         []*table.Table // run as one part
	flash          *share.Flash
	retained       *retained.Index
	lastValues     *table.Table // of retained
	sessions       *table.Table // of MQTT clients
	publishers     *table.Table // of client ids, see session.Registry
	shares         *shares
	groups         *group.Coordinator             // of Kafka clients; nil without a site and a listener for them
	kafka          *broker.Server                 // nil with groups
	alone          atomic.Pointer[metadata.Image] // a gateway without a site, described as a site; nil with groups
	creating       sync.Mutex                     // held while createOwnStream runs
	outbox         *centre.Outbox
	logins         certs.Logins
	readers        atomic.Pointer[[]*reader]       // of external brokers; nil until devices can connect
	users          *users.Verifier                 // of MQTT and Kafka clients; nil without a password file and a site
	access         *access.File                    // nil if every client may use every topic
	mqtt           atomic.Pointer[mqtt.Server]     // nil until devices can connect
	sessionStore   atomic.Pointer[session.Durable] // of MQTT clients; nil until devices can connect
	status         *status.Server
	reports        *reports
	updates        *updates         // nil if the gateway does not run from the Debian package
	folder         *settings.Folder // with the site's settings; nil in tests
	settings       *siteSettings    // nil without folder
}

// New returns an agent. It opens nothing yet.
func New(c config.Config, version string, log *slog.Logger) *Agent {
	c.Gateway.Name = Name(&c.Gateway)
	recent := new(bundle.Log)
	log = keepRecent(log, recent)
	a := &Agent{
		config:  c,
		version: version,
		log:     log,
		recent:  recent,
		clock:   clock.New(clock.Machine()),
		health:  &status.Health{Log: log},
		board:   new(board.Board),
		sets:    []*metrics.Set{metrics.NewSet()},
	}
	a.reports = newReports(a, a.sets[0])
	return a
}

// Run runs the gateway until ctx ends or a part fails. It returns nil after a clean stop.
func (a *Agent) Run(ctx context.Context) error {
	a.started = time.Now()
	process.LimitMemory(a.config.Gateway.MemoryLimit)
	a.log.Info("cistern starts", "version", a.version, "name", a.config.Gateway.Name, "site", a.config.Gateway.Site,
		"data", a.config.Gateway.Data, "pid", os.Getpid())
	a.heartbeat.Expect(process.OpenMax, "the start")
	if err := a.open(); err != nil {
		return errors.Join(err, a.close())
	}
	if err := a.outbox.RestoreReleased(); err != nil {
		return errors.Join(err, a.close())
	}
	parts := newSupervisor(a.log)
	a.heartbeat.Expect(process.StuckAfter, process.PartJournal, process.PartWatch)
	a.start(parts)
	if err := a.serve(ctx, parts); err != nil {
		if ctx.Err() != nil {
			err = nil // it was stopped while it waited for the site
		}
		return errors.Join(err, a.stop(parts, errors.Join(context.Cause(ctx), err)))
	}
	a.notifyManager("READY=1")
	a.log.Info("ready", "after", time.Since(a.started).Round(time.Millisecond).String(),
		"mqtt", a.mqttAddresses(), "data", a.config.Gateway.Data, "uplink", a.uplinkName())
	if a.config.Gateway.MemoryLimit > 0 {
		process.UnmapProgram()
	}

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

// start starts all parts but the servers for operators and devices, which serve starts.
func (a *Agent) start(parts *supervisor) {
	parts.start("journal", a.store.Run)
	if a.site != nil {
		a.site.Start(parts.start)
	}
	parts.start("tables", a.runTables)
	parts.start("shares of flash", func(ctx context.Context) error { return a.flash.Run(ctx, a.store.Room) })
	parts.start("retained messages", a.retained.Run)
	a.startGroups(parts)
	parts.start("clock", a.bootTimes.Run)
	a.outbox.Start(parts.start)
	if a.settings != nil {
		parts.start("settings", a.settings.run)
	}
	parts.start("reports", a.reports.run)
	parts.start("watch", a.watch)
	parts.start("board", a.inspectBoard)
	parts.start("journal check", func(ctx context.Context) error { return a.heartbeat.CheckJournal(ctx, a.store.AwaitCommitters) })
}

// serve starts the status server, waits for the site, and starts the MQTT server and the readers of external
// brokers. So operators can see the status while the gateway waits.
func (a *Agent) serve(ctx context.Context, parts *supervisor) error {
	a.listenToOperators()
	if err := a.status.Listen(); err != nil {
		return listen.Explain(listen.KeyHTTP, err)
	}
	parts.start("status", a.status.Run)
	a.log.Info("status: listening", "socket", a.status.Socket)
	if addr := a.status.Addr(); addr != nil {
		a.log.Info("status: listening", "http", addr.String())
	}
	if a.site != nil {
		if err := a.awaitSite(ctx, parts); err != nil {
			return err
		}
	}
	if _, err := a.newRouter(); err != nil {
		return err
	}
	a.startSeed(ctx, parts)
	server, sessions, err := a.newMQTT()
	if err != nil {
		return err
	}
	if err := a.openReaders(); err != nil {
		return err
	}
	if err := server.Listen(); err != nil {
		return listen.Explain(listen.KeyMQTT, err)
	}
	if err := a.serveKafka(parts); err != nil {
		return err
	}
	a.mqtt.Store(server)
	a.sessionStore.Store(sessions)
	if a.site != nil {
		parts.start("users", a.site.Users.CountChanges)
	}
	parts.start("sessions", sessions.Run)
	parts.start("mqtt", a.site.WhileMember(server.Run))
	parts.start("external brokers", a.site.WhileMember(a.readBrokers))
	return nil
}

// awaitSite waits until the site has the streams for devices' records. It returns an error if a part fails.
func (a *Agent) awaitSite(ctx context.Context, parts *supervisor) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ended := make(chan error, 1)
	go func() { ended <- a.site.Await(ctx) }()
	select {
	case err := <-ended:
		return err
	case failure := <-parts.failed:
		cancel(failure)
		<-ended
		return failure
	}
}

// close closes the parts that open has made, the journal last.
func (a *Agent) close() error {
	if a.ingest != nil {
		a.closeIngest()
	}
	siteErr := a.site.Close()
	if a.store == nil {
		return siteErr
	}
	return errors.Join(siteErr, a.closeStore(normalStop.store))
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

// uplinkName returns the uplink's addresses for the log.
func (a *Agent) uplinkName() string {
	if a.outbox.Drain == nil {
		return "none: buffering"
	}
	return strings.Join(a.config.Uplink.Addresses(), " ")
}

// notifyManager reports a state to the service manager, and logs a failure.
func (a *Agent) notifyManager(state string) {
	if err := process.Notify(state); err != nil {
		a.log.Warn("the service manager can't be notified", "state", state, "error", err)
	}
}
