package streams

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/config"
	"cistern/agent/site"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/retained"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

const retainedTable = "retained"

// rescueDir returns the value for retained.Config.RescueDir.
func rescueDir(data string) string { return filepath.Join(data, "retained") }

// Retained holds the site's retained messages. Unlike those of Index, its methods are up to date even when the gateway
// has no subscribers.
type Retained struct {
	Index *retained.Index

	data     string // the data directory
	store    *segstore.Store
	site     *site.Site
	routes   *Routes
	table    *table.Table
	caughtUp chan struct{} // closed once table is up to date, or has taken too long
	log      *slog.Logger
}

// OpenRetained opens the retained messages, and has the store save them before it deletes their records.
func OpenRetained(c *config.Config, tables *Tables, routes *Routes, problems *mqtt.Problems, set *metrics.Set) *Retained {
	r := &Retained{data: c.Gateway.Data, store: tables.Store, site: tables.Site, routes: routes, caughtUp: make(chan struct{}), log: tables.Logger}
	r.table = tables.Open(table.Config{Name: retainedTable, MaxBytes: retained.MaxTableBytes, MaxValueBytes: retained.MaxValueBytes, Choose: retained.Choose})
	r.Index = retained.New(retained.Config{
		Store:     tables.Store,
		Table:     r.table,
		Logs:      r.site.OpenLog,
		Leads:     r.leads,
		IsSplit:   routes.IsSplit,
		RescueDir: rescueDir(r.data),
		Report:    problems.ReportShortage,
		Metrics:   set,
		Logger:    r.log,
	})
	tables.Store.BeforeFree(r.Index.Rescue)
	return r
}

func (r *Retained) leads(p metadata.PartitionID) bool {
	_, leads := r.site.Replicas.Leads(p)
	return leads
}

// Run waits for the table, and then runs the index until ctx is canceled. With a stale table, the index would treat
// records that retention has since deleted as lost.
func (r *Retained) Run(ctx context.Context) error {
	if !r.site.IsStandalone() {
		catchUp, cancel := context.WithTimeout(ctx, site.CatchUpTimeout)
		_ = r.table.AwaitCaughtUp(catchUp)
		cancel()
	}
	close(r.caughtUp)
	_ = r.table.AwaitEnd(ctx) // if ctx is canceled, Run only cleans up
	return r.Index.Run(ctx)
}

// OpenLog is [site.Core.OpenLog] for MQTT subscriptions. It waits for the table, because devices connect right after
// startup and would otherwise receive stale retained messages.
func (r *Retained) OpenLog(p metadata.PartitionID) (fanout.Log, error) {
	<-r.caughtUp
	return r.site.OpenLog(p)
}

var errNoRoutes = errors.New("the site does not have the streams of the routes yet")

// Get implements bridges.Retained.
func (r *Retained) Get(topic string) (*record.Message, error) {
	router := r.routes.Router()
	if router == nil {
		return nil, errNoRoutes
	}
	routed := router.Partitions(topic)
	for _, p := range routed {
		if err := r.Index.CatchUp(p); err != nil {
			return nil, err
		}
	}
	// An earlier route may have left the message elsewhere. Without a local replica, an outage there would delay every call.
	for _, p := range r.routes.Routable() {
		if r.store.Log(p) != nil && !slices.Contains(routed, p) {
			_ = r.Index.CatchUp(p) // the table gets the message later
		}
	}
	return r.Index.Get(topic), nil
}

// IsCurrent implements bridges.Retained. It returns false when in doubt, because an old value must not replace a newer one.
func (r *Retained) IsCurrent(topic string, payload []byte) bool {
	m, err := r.Get(topic)
	if m == nil {
		return err == nil && len(payload) == 0
	}
	return bytes.Equal(m.Payload, payload)
}

// Topics implements bridges.Retained.
func (r *Retained) Topics() []string {
	for _, p := range r.routes.Routable() {
		if err := r.Index.CatchUp(p); err != nil {
			r.log.Warn("a bridge may not resend all retained messages", "partition", p, "error", err)
		}
	}
	return r.Index.Match("#")
}
