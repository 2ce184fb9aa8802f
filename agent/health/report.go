// Package health says how a gateway is. The [Reporter] gathers the state of all parts in one api.Document (gather.go), and
// finds the warnings in it (warnings.go, and package warn). It predicts when the disk is full (forecast.go).
// It inspects the board, and shows the worst warning on its LED (board.go). [Reports]
// sends a summary to the centre, and keeps the history of the site for the web page.
//
// It only reads from the other parts.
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
	"cistern/bridge/mqtt/retained"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/status"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

// Config of a Reporter.
type Config struct {
	Incidents  *incident.Recorder
	OpenError  func() string // see api.Document
	AuditError func() string // see api.Document

	File       *config.Config // the gateway's configuration
	Version    string
	InstanceID string    // of this data folder on this computer
	Started    time.Time // of the process
	Health     *warn.Health
	Metrics    *metrics.Set
	Logger     *slog.Logger

	Clock    *clock.Clock
	Board    *board.Board
	DataDisk hardware.Disk // with the data folder

	Store             *segstore.Store
	Records           *ingest.Accumulator // of Store, for the history
	Flash             *quota.Disk
	Budget            *ingest.Budget // nil without a write budget
	WriteBudget       int64          // bytes a day; 0 without a limit
	WriteBudgetReason string

	Site     Site // nil for a gateway on its own
	Upstream Upstream
	Poster   drain.Poster // nil without an uplink
	Logins   *certs.CredentialSet
	Retained *retained.Index
	Kafka    *broker.Server  // may be nil without a listener for Kafka clients
	Servers  func() *Servers // nil until devices can connect

	Settings   func() *api.SettingsState // nil without settings of the site
	Downlink   func() *status.Downlink
	LastUpdate func() api.UpgradeAttempt // is nil if the gateway does not run from the Debian package
}

// Site is the site of a gateway. site.Site implements it, and has the documentation.
type Site interface {
	api.Gateways
	ID() string
	Agreed() *metadata.Image
	Members() []api.Member
	Describe(d *api.Document, addStreams func(*api.Document))
}

// Upstream is the way to the centre. centre.Outbox implements it, and has the documentation.
type Upstream interface {
	Describe(*api.Document)
	LosesLarge() bool
}

// Servers are the parts that run while devices can connect.
type Servers struct {
	MQTT         *mqtt.Server
	Sessions     *session.Durable
	Login        *basicauth.Guard // of the web page; nil if it has none
	Sources      func() []api.Source
	RejectedKept int64 // messages in metadata.RejectedStream
}

// Reporter makes the status of a gateway. It allows concurrent calls.
type Reporter struct {
	Reports *Reports

	cfg        Config
	config     *config.Config
	store      *segstore.Store
	health     *warn.Health
	warnings   warn.Warner
	lastBoard  atomic.Pointer[api.Board] // nil before the first report of the board
	received   rateMeter                 // of messages from devices and external brokers
	traffic    trafficMeter
	forecaster forecaster

	savingIncidents sync.Mutex
}

// New returns a Reporter.
func New(c Config) *Reporter {
	r := &Reporter{cfg: c, config: c.File, store: c.Store, health: c.Health}
	r.Reports = newReports(&r.cfg, r.Status)
	return r
}

// Start calls start for each part of the reporter. Each runs until its context ends.
func (r *Reporter) Start(start part.StartFunc) {
	r.cfg.Incidents.Restore(r.storedIncidents())
	start(part.Reports, r.Reports.run)
	start(part.Board, r.inspectBoard)
}

// Poll has to be called every few seconds. It updates the warnings and the LED, and has a report sent if they have changed.
func (r *Reporter) Poll() {
	r.saveIncidents()
	d := r.Status()
	r.cfg.Board.Show(patternOf(d.Health))
	r.Reports.check(d)
}

// IsDrainStopped reports whether the drain had stopped for a partition in the last status.
func (r *Reporter) IsDrainStopped() bool { return r.warnings.Stopped() }
