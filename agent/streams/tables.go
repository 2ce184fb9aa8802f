package streams

import (
	"context"
	"log/slog"
	"sync"

	"cistern/agent/site"
	"cistern/bridge/mqtt/session"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
)

// Tables opens a site's replicated tables, and runs all of them as one part.
type Tables struct {
	Store   *segstore.Store
	Site    *site.Site
	Records *ingest.Accumulator
	Logger  *slog.Logger

	all []*table.Table
}

// Open opens a table before Run is called. c needs only the table-specific fields. The table's stream is created on
// the first write.
func (t *Tables) Open(c table.Config) *table.Table {
	c.Store = t.Store
	c.Records = t.Records
	c.Replicas = t.Site.Replicas
	c.CreateStream = t.Site.CreateTable
	c.Logger = t.Logger
	opened := table.New(c)
	t.all = append(t.all, opened)
	return opened
}

// Get returns the open table with the given name, or nil.
func (t *Tables) Get(name string) *table.Table {
	for _, one := range t.all {
		if one.Name() == name {
			return one
		}
	}
	return nil
}

// Run keeps the tables up to date until ctx is canceled.
func (t *Tables) Run(ctx context.Context) error {
	var running sync.WaitGroup
	for _, one := range t.all {
		running.Go(func() { _ = one.Run(ctx) }) // fails only when ctx is canceled
	}
	<-ctx.Done()
	running.Wait()
	return nil
}

// SessionsTable returns the config of the table that holds the MQTT sessions.
func SessionsTable(store *segstore.Store) table.Config {
	return table.Config{Name: "sessions", Store: store, MaxBytes: session.TableBytes, Choose: session.Choose}
}
