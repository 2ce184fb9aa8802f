// Package health reports the state of a gateway. The [Reporter] gathers the state of all components into one
// api.Document (gather.go) and derives the warnings from it (package warn). It also predicts
// when the disk will be full (forecast.go), inspects the board, and shows the most severe warning on the
// board's LED (board.go). [Reports] sends a summary upstream and keeps the site's history for the web UI.
// It also exchanges the roster of devices with the site's other gateways (roster.go).
//
// The package only reads from the other components.
package health

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/admin/basicauth"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/agent/host/clock"
	"cistern/agent/part"
	"cistern/bridge/auth/certs"
	"cistern/bridge/drain"
	"cistern/bridge/kafka/broker"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/status"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

// Config configures a Reporter.
type Config struct {
	Facts      func() *warn.Facts // returns those that the Reporter does not gather itself
	Incidents  *incident.Recorder
	OpenError  func() string // see api.Document
	AuditError func() string // see api.Document

	File       *config.Config // the gateway's configuration
	Version    string
	InstanceID string    // identifies this data directory on this host
	Started    time.Time // when the process started
	Health     *warn.Health
	Metrics    *metrics.Set
	Logger     *slog.Logger

	Clock    *clock.Clock
	Board    *board.Board
	DataDisk hardware.Disk // holds the data directory

	Store             *segstore.Store
	Records           *ingest.Accumulator // appends the history to Store
	DiskQuota         *quota.Disk
	Budget            *ingest.Budget // nil without a write budget
	WriteBudget       int64          // bytes per day; 0 for no limit
	WriteBudgetReason string

	Site           Site                // nil for a standalone gateway
	DescribeUplink func(*api.Document) // see uplink.Upstream.Describe
	FlushUplink    func()              // see uplink.Upstream.Flush
	Poster         drain.Poster        // nil without an uplink
	Credentials    *certs.CredentialSet
	Kafka          *broker.Server  // may be nil without a listener for Kafka clients
	Servers        func() *Servers // nil until devices can connect

	SiteConfig func() *api.SiteConfigState // returns nil if there is no site config
	Downlink   func() *status.Downlink

	Packaged bool // the gateway runs as the service of the Debian package
}

// Site is the gateway's site. See site.Site, which implements it, for documentation.
type Site interface {
	api.Gateways
	ID() string
	Agreed() *metadata.Image
	Members() []api.Member
	Describe(d *api.Document, addStreams func(*api.Document))
}

// Servers are the components that run while devices can connect.
type Servers struct {
	MQTT           *mqtt.Server
	WebUI          string           // see api.Gateway.WebUI
	WebAuth        *basicauth.Guard // for the web UI; nil if it requires no authentication
	Bridges        func() []api.Bridge
	RejectedStored int64 // messages in metadata.RejectedStream
}

// Reporter builds a gateway's status. It is safe for concurrent use.
type Reporter struct {
	Reports *Reports
	Roster  *roster.Roster // the MQTT server must record its clients here

	cfg             Config
	config          *config.Config
	store           *segstore.Store
	health          *warn.Health
	lastBoard       atomic.Pointer[api.Board] // nil until the board is first inspected
	received        rateMeter                 // messages from devices and bridges
	stored, drained CadenceMeter              // see api.Traffic
	forecaster      forecaster

	polling         sync.Mutex
	savingIncidents sync.Mutex
}

// New returns a Reporter.
func New(c Config) *Reporter {
	r := &Reporter{cfg: c, config: c.File, store: c.Store, health: c.Health, Roster: roster.New(c.File.Gateway.Name)}
	r.Reports = newReports(&r.cfg, r.Status)
	return r
}

// Start calls start for each of the reporter's background tasks. Each runs until its context is canceled.
func (r *Reporter) Start(start part.StartFunc) {
	r.cfg.Incidents.Restore(r.storedIncidents())
	start(part.Reports, r.Reports.run)
	start(part.Board, r.inspectBoard)
	if r.cfg.Site != nil {
		start(part.Roster, r.syncRoster)
	}
}

// Poll updates the warnings and the LED, and triggers a report if the warnings have changed. It must be
// called every few seconds, and is safe for concurrent use.
func (r *Reporter) Poll() {
	r.polling.Lock()
	defer r.polling.Unlock()
	r.saveIncidents()
	d := r.Status()
	r.Roster.Poll(d.Received())
	r.cfg.Board.Show(patternOf(d.Health))
	r.Reports.check(d)
}

// IsDrainStopped reports whether the drain of any partition was stopped in the latest status.
func (r *Reporter) IsDrainStopped() bool { return r.health.HasOwn(api.DrainStopped) }
