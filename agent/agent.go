package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/access"
	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/admin/bundle"
	"cistern/agent/bridges"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/datadir"
	"cistern/agent/health"
	"cistern/agent/health/warn"
	"cistern/agent/host/clock"
	"cistern/agent/host/process"
	"cistern/agent/kept"
	"cistern/agent/rollout"
	"cistern/agent/servers"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/agent/uplink"
	"cistern/bridge/auth/certs"
	"cistern/bridge/downlink"
	"cistern/bridge/interest"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/mqtt/roster"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/quota"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
)

// Agent runs one gateway. It cannot be reused after it has stopped.
type Agent struct {
	config        config.Config                 // from the start; never changed
	live          atomic.Pointer[config.Config] // config with the current values of the live options
	process       Process
	siteConfigDir *siteconfig.Dir
	version       string
	started       time.Time

	// The host.
	clock       *clock.Clock
	today       func() time.Time // for the uplink schedule; nil except in tests
	board       *board.Board
	poweroff    func(context.Context) error // powers off the host; nil if the gateway is not allowed to
	heartbeat   process.Heartbeat
	dataDisk    hardware.Disk // as found at startup
	instanceID  string        // see datadir.InstanceID
	inMemory    string        // see warn.Facts
	inContainer bool          // see warn.Facts

	// Where the parts report. These depend on no part.
	log         *slog.Logger
	recent      *bundle.Log // the most recent log lines
	incidents   *incident.Recorder
	metrics     *metrics.Set
	problems    *mqtt.Problems
	roster      *roster.Roster
	rosterFile  *roster.File
	warnings    *warn.Health
	credentials certs.CredentialSet

	// The parts, in the order in which open creates them. Each uses only those above it, apart from connect.
	store       *segstore.Store
	diskQuota   *quota.Disk
	audit       *audit.Log
	site        *site.Site
	time        *clock.Timekeeper
	budget      *ingest.Budget // nil without a write budget
	interest    *interest.Registry
	relay       *relay.Relay
	localIngest *ingest.Accumulator // for gateway-local streams
	ingest      *ingest.Accumulator // for the streams of the site
	tables      *streams.Tables
	sessions    *table.Table
	routes      *streams.Routes
	retained    *streams.Retained
	access      *access.Control
	kept        *kept.Queues
	upstream    *uplink.Upstream
	bridges     bridges.Bridges
	rollouts    *rollout.SiteConfig
	downlink    *downlink.Downlink
	servers     *servers.Servers
	status      *admin.Server
	earlySocket *admin.EarlySocket // until status listens
	reporter    *health.Reporter

	isReady atomic.Bool // all parts are running
}

// Process holds what a gateway shares with the process that runs it. Either field may be nil.
type Process struct {
	Hangups  <-chan os.Signal // each makes the gateway reload its config
	LogLevel *slog.LevelVar   // follows the option log.level
}

// New returns an agent without a board or a site config. Nothing is opened until it runs.
func New(c config.Config, version string, log *slog.Logger) *Agent {
	c.Gateway.Name = datadir.Name(&c.Gateway)
	a := &Agent{
		config:        c,
		siteConfigDir: new(siteconfig.Dir),
		version:       version,
		clock:         clock.New(clock.System()),
		board:         new(board.Board),
		poweroff:      findPoweroff(),
		recent:        new(bundle.Log),
		incidents:     new(incident.Recorder),
		metrics:       metrics.NewSet(),
		roster:        roster.New(c.Gateway.Name),
	}
	a.live.Store(&a.config)
	a.log = a.incidents.Watch(bundle.KeepRecent(log, a.recent))
	a.problems = mqtt.NewProblems(a.metrics, a.log)
	a.warnings = &warn.Health{Log: a.log}
	return a
}

// applyLive passes the live options of c to the parts that use them. It is the only way in which the config of a running
// gateway changes. Errors come from the journal, or from the limits on streams.
func (a *Agent) applyLive(ctx context.Context, c *config.Config) error {
	a.live.Store(c)
	if level := a.process.LogLevel; level != nil {
		_ = level.UnmarshalText([]byte(c.Log.Level)) // the config was checked
	}
	a.servers.Reload(c)
	a.upstream.SetLimits(&c.Uplink)
	if err := a.reloadStreams(ctx, c); err != nil {
		return err
	}
	a.servers.Reroute(ctx)
	return check.SaveRoutes(c, a.store)
}

// reloadStreams creates the new streams of c, and applies the live options of the others.
func (a *Agent) reloadStreams(ctx context.Context, c *config.Config) error {
	before := a.site.Image()
	err := a.site.ReloadStreams(ctx)
	for _, s := range c.Streams { // even after an error, since the next reload won't find these streams new
		if before.Streams[s.Name] == nil {
			err = errors.Join(err, a.upstream.AddStream(s.Name))
		}
	}
	return err
}

// uplinkName returns the uplink's addresses for the log.
func (a *Agent) uplinkName() string {
	if a.upstream.Drain == nil {
		return "none"
	}
	return strings.Join(a.config.Uplink.Addresses(), " ")
}

// notifyManager reports a state to the service manager. Failures are only logged.
func (a *Agent) notifyManager(state string) {
	if err := process.Notify(state); err != nil {
		a.log.Warn("the service manager can't be notified", "state", state, "error", err)
	}
}

// ErrInUse is returned if another agent is using the data directory.
var ErrInUse = errors.New("another gateway uses this data directory")
