package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/admin/bundle"
	"cistern/agent/bridges"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/health"
	"cistern/agent/health/warn"
	"cistern/agent/host/clock"
	"cistern/agent/host/process"
	"cistern/agent/rollout"
	"cistern/agent/site"
	"cistern/agent/uplink"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/downlink"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/mqtt/retained"
	"cistern/bridge/mqtt/session"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/quota"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

// Agent runs one gateway. It cannot be reused after it has stopped.
type Agent struct {
	config        config.Config
	siteConfigDir *siteconfig.Dir // nil in tests
	version       string
	log           *slog.Logger
	recent        *bundle.Log // the most recent log lines
	incidents     *incident.Recorder
	started       time.Time
	clock         *clock.Clock
	today         func() time.Time // for the uplink schedule; nil except in tests
	health        *warn.Health
	metrics       *metrics.Set
	credentials   certs.CredentialSet
	board         *board.Board
	poweroff      func(context.Context) error // powers off the host; nil if the gateway is not allowed to
	heartbeat     process.Heartbeat

	// The parts, in the order in which open creates them.
	store        *segstore.Store
	diskQuota    *quota.Disk
	relay        *relay.Relay  // nil on a standalone gateway
	instanceID   string        // see newInstanceID
	dataDisk     hardware.Disk // as found at startup
	site         *site.Site    // a standalone site if there is no [site] section
	bootTimes    *clock.BootTimes
	budget       *ingest.Budget      // nil without a write budget
	ingest       *ingest.Accumulator // for the streams of the site
	localIngest  *ingest.Accumulator // for gateway-local streams
	rejected     *rejectedLog
	audit        *audit.Log
	auditedFiles *audit.FileWatch
	tables       tables
	retained     *retained.Index
	caughtUp     chan struct{}       // see runRetained
	siteConfig   *rollout.SiteConfig // nil without siteConfigDir
	userStore    *users.Store
	users        *users.Verifier      // authenticates MQTT and Kafka clients
	acls         map[string]*acl.File // by path, see config.MQTT.ACLFiles
	kafka        kafkaServer
	upstream     *uplink.Upstream
	bridges      bridges.Bridges
	downlink     *downlink.Downlink
	reporter     *health.Reporter
	status       *admin.Server

	// These are set by serve, which sets mqtt last. Other goroutines read them only once mqtt holds a server.
	routing  routing
	sessions *session.Durable
	mqtt     mqttServer

	refusesClients atomic.Bool // this process opens no listeners; see awaitAdmission

	// See warn.Facts.
	inMemory    string
	inContainer bool
	awaitsSite  atomic.Bool
	webUIError  atomic.Value // a string
}

// New returns an agent. Nothing is opened until it runs.
func New(c config.Config, version string, log *slog.Logger) *Agent {
	c.Gateway.Name = Name(&c.Gateway)
	recent := new(bundle.Log)
	incidents := new(incident.Recorder)
	log = incidents.Watch(keepRecent(log, recent))
	return &Agent{config: c, version: version, log: log, recent: recent, incidents: incidents,
		clock: clock.New(clock.System()), health: &warn.Health{Log: log}, metrics: metrics.NewSet(), board: new(board.Board)}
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

// newInstanceID returns an ID for this data directory on this host. Cloned disks have the same store ID, so
// the ID also covers the hardware and the directory's path.
func (a *Agent) newInstanceID() string {
	dir, _ := filepath.Abs(a.config.Gateway.Data) // "" without a working directory
	return health.ShortID(fmt.Sprintf("%x %s %s", a.store.ID(), board.HardwareID("/"), dir))
}

// origin implements record.Origin. Cloned disks have the same store ID but different gateway names.
func (a *Agent) origin() string {
	if id := a.site.ID(); id != "" {
		return id
	}
	return fmt.Sprintf("%x/%s", a.store.ID(), a.config.Gateway.Name)
}
