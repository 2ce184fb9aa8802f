package agent

import (
	"context"
	"path/filepath"
	"sync"

	"cistern/agent/site"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/retained"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

// tables holds the MQTT server's tables.
type tables struct {
	sessions   *table.Table
	idOwners   *table.Table // see session.Registry
	lastValues *table.Table // retained messages
	sharedSubs sharedSubs
	all        []*table.Table // includes other parts' tables; they all run as one part
}

// openTables opens the tables of the MQTT server.
func (a *Agent) openTables() error {
	a.tables.sessions = a.openTable(sessionsTable(a.store))
	a.tables.idOwners = a.openTable(table.Config{Name: "client-ids", MaxBytes: session.IDOwnersBytes})
	a.openRetained()
	a.tables.sharedSubs = sharedSubs{a.openTable(table.Config{Name: "shared-subscriptions", MaxBytes: fanout.MaxSiteBytes}), a.config.Gateway.Name, a.site}
	return nil
}

func sessionsTable(store *segstore.Store) table.Config {
	return table.Config{Name: "sessions", Store: store, MaxBytes: session.TableBytes, Choose: session.Choose}
}

const retainedTable = "retained"

// rescueDir returns the directory for retained.Config.RescueDir.
func (a *Agent) rescueDir() string { return filepath.Join(a.config.Gateway.Data, "retained") }

// openRetained opens the site's retained messages.
func (a *Agent) openRetained() {
	a.tables.lastValues = a.openTable(table.Config{Name: retainedTable, MaxBytes: retained.MaxTableBytes, MaxValueBytes: retained.MaxValueBytes, Choose: retained.Choose})
	c := retained.Config{Store: a.store, Logs: a.findLog, Report: a.mqtt.reportShortage, Metrics: a.metrics, Logger: a.log, Table: a.tables.lastValues}
	c.IsSplit, c.RescueDir = a.config.Downlink.Allows, a.rescueDir()
	c.Leads = func(p metadata.PartitionID) bool {
		_, leads := a.site.Replicas.Leads(p)
		return leads
	}
	a.retained, a.caughtUp = retained.New(c), make(chan struct{})
	a.store.BeforeFree(a.retained.Rescue)
}

// openTable opens a site-wide table. c needs only the table-specific fields. The table's stream is created on
// the first write.
func (a *Agent) openTable(c table.Config) *table.Table {
	c.Records, c.Replicas, c.CreateStream = a.ingest, a.site.Replicas, a.site.CreateTable
	c.Store, c.Logger = a.store, a.log
	t := table.New(c)
	a.tables.all = append(a.tables.all, t)
	return t
}

// run keeps the tables up to date until ctx is canceled.
func (t *tables) run(ctx context.Context) error {
	var running sync.WaitGroup
	for _, one := range t.all {
		running.Go(func() { _ = one.Run(ctx) }) // fails only when ctx is canceled
	}
	<-ctx.Done()
	running.Wait()
	return nil
}

// sharedSubs is the table of shared subscriptions. It implements fanout.Site.
type sharedSubs struct {
	*table.Table
	gateway string
	site    *site.Site
}

// Gateways implements fanout.Site.
func (s sharedSubs) Gateways() (self string, alive []string) { return s.gateway, s.site.Alive() }
