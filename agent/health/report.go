// Package health reports the state of a gateway. The [Reporter] gathers the state of all components into one
// api.Document (gather.go) and derives the warnings from it (package warn). It also predicts
// when the disk will be full (forecast.go), inspects the board, and shows the most severe warning on the
// board's LED (board.go). [Reports] sends a summary upstream and keeps the site's history for the web UI.
// It also exchanges the roster of devices with the site's other gateways (roster.go).
//
// The package only reads from the other components, unless an operator dismisses warnings (dismiss.go).
package health

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/agent/host/clock"
	"cistern/agent/part"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/downlink"
	"cistern/bridge/drain"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/roster"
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
	File       *config.Config        // the gateway's configuration
	Live       func() *config.Config // File with the current values of the live options
	Version    string
	InstanceID string    // identifies this data directory on this host
	Started    time.Time // when the process started
	Health     *warn.Health
	Incidents  *incident.Recorder
	Metrics    *metrics.Set
	Logger     *slog.Logger

	// The host.
	Clock       *clock.Clock
	Board       *board.Board
	DataDisk    hardware.Disk // holds the data directory
	InMemory    string        // see warn.Facts
	InContainer bool          // see warn.Facts
	Packaged    bool          // the gateway runs as the service of the Debian package

	// The journal.
	Store             *segstore.Store
	Records           *ingest.Accumulator // appends the history to Store
	DiskQuota         *quota.Disk
	Budget            *ingest.Budget // nil without a write budget
	WriteBudget       int64          // bytes per day; 0 for no limit
	WriteBudgetReason string

	// The other parts.
	Site        Site
	Uplink      Uplink
	Poster      drain.Poster // nil without an uplink
	Rollouts    Rollouts
	Servers     Servers
	Roster      *roster.Roster
	SaveRoster  func() // see roster.File.Save
	Users       *users.Store
	Credentials *certs.CredentialSet
	Downlink    *downlink.Downlink
	Audit       *audit.Log
	Admin       *admin.Server
}

// Site is implemented by site.Site, where the methods are documented.
type Site interface {
	api.Gateways
	ID() string
	IsStandalone() bool
	IsCatchingUp() bool
	Registration() (node metadata.NodeID, incarnation uint64)
	Agreed() *metadata.Image
	Members() []api.Member
	Describe(d *api.Document, addStreams func(*api.Document))
	CheckMajority() error
	DismissLosses(context.Context) error
}

// Uplink is implemented by uplink.Upstream.
type Uplink interface {
	Describe(*api.Document)
	DropsLargePackets() bool
	Flush()
	Dismiss() error
}

// Rollouts is implemented by rollout.SiteConfig.
type Rollouts interface {
	Describe() *api.SiteConfigState
	IsChanging() bool
	Refusal() string
	NeedsRestart() []string
}

// Servers is implemented by servers.Servers.
type Servers interface {
	MQTT() *mqtt.Server
	Describe(*api.Document)
	AddFacts(*warn.Facts)
}

// Reporter builds a gateway's status. It is safe for concurrent use.
type Reporter struct {
	Reports *Reports

	cfg             Config
	config          *config.Config
	store           *segstore.Store
	health          *warn.Health
	lastBoard       atomic.Pointer[api.Board] // nil until the board is first inspected
	received        rateMeter                 // messages from devices and bridges
	stored, drained CadenceMeter              // see api.Traffic
	forecaster      forecaster
	webUIError      atomic.Value // a string

	polling         sync.Mutex
	savingIncidents sync.Mutex
}

// New returns a Reporter.
func New(c Config) *Reporter {
	r := &Reporter{cfg: c, config: c.File, store: c.Store, health: c.Health}
	r.Reports = newReports(&r.cfg, r.Status)
	return r
}

// Start calls start for each of the reporter's background tasks. Each runs until its context is canceled.
func (r *Reporter) Start(start part.StartFunc) {
	r.cfg.Incidents.Restore(r.storedIncidents())
	start(part.Reports, r.Reports.run)
	start(part.Board, r.inspectBoard)
	if !r.cfg.Site.IsStandalone() {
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
	r.cfg.Roster.Poll(d.Received())
	r.cfg.Board.Show(patternOf(d.Health))
	r.Reports.check(d)
	r.Reports.checkMembers()
}

// IsServing reports whether the gateway has finished waiting for its site.
func (r *Reporter) IsServing() bool { return r.cfg.Servers.MQTT() != nil }

// SetWebUIError records why the gateway runs without its web UI.
func (r *Reporter) SetWebUIError(reason string) { r.webUIError.Store(reason) }

// HandleRequests registers the handlers for the reporter's admin requests with server.
func (r *Reporter) HandleRequests(server *admin.Server) {
	server.ReportEvery = r.Reports.Interval()
	server.WebUI = webui.Handler(r.Reports)
	server.WebUIWithoutDevices = webui.Handler(r.Reports.WithoutDevices())
	api.GetRoster.Handle(server, r.rosterSnapshot)
	api.Dismiss.Handle(server, r.Dismiss)
	api.DismissLocal.Handle(server, r.dismissLocal)
}
