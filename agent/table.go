package agent

import (
	"context"
	"sync"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/retained"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
	"cistern/gossip/share"
	"cistern/segstore/table"
)

// openTables opens all tables. The MQTT server gets them from the Agent later.
func (a *Agent) openTables() (err error) {
	a.sessions = a.openTable(table.Config{Name: "sessions", BytesMax: session.TableBytes, Choose: session.Choose})
	a.publishers = a.openTable(table.Config{Name: "publishers", BytesMax: session.PublishersBytes})
	if a.site != nil {
		a.parkedSessions = a.openOwnTable(table.Config{Name: "parked-sessions", BytesMax: session.TableBytes})
		if err := a.site.OpenUsers(a.openTable); err != nil {
			return err
		}
	}
	a.openRetained()
	a.shares = &shares{a.openTable(table.Config{Name: "shares", BytesMax: fanout.SiteBytesMax}), a}
	return nil
}

const retainedTable = "retained"

// openRetained opens the retained messages of the site's topics.
func (a *Agent) openRetained() {
	a.lastValues = a.openTable(table.Config{Name: retainedTable, BytesMax: retained.TableBytesMax, ValueBytesMax: retained.ValueBytesMax, Choose: retained.Choose})
	c := retained.Config{Store: a.store, Logs: a.findLog, Report: a.reportShortage, Metrics: a.sets[0], Logger: a.log, Table: a.lastValues}
	c.IsSplit = func(topic string) bool { return mqtt.IsSplit(a.config.MQTT.Routes, topic) }
	if a.site != nil {
		c.Leads = func(p metadata.PartitionID) bool {
			_, leads := a.site.Replicas.Leads(p)
			return leads
		}
	}
	a.retained = retained.New(c)
}

// openTable opens a table of the site, or of a gateway without one. c has only the settings of this table. The table's
// stream is made with the first value.
func (a *Agent) openTable(c table.Config) *table.Table {
	if a.site == nil {
		return a.openOwnTable(c)
	}
	c.Records, c.Replicas, c.Make = a.ingest, a.site.Replicas, a.site.MakeTable
	return a.addTable(c)
}

// openOwnTable opens a table that only this gateway has.
func (a *Agent) openOwnTable(c table.Config) *table.Table {
	c.Records = a.refused.records // it writes to the journal of this gateway, also on a site
	c.Make = func(_ context.Context, c metadata.StreamConfig) error { return a.store.PutStream(c) }
	return a.addTable(c)
}

func (a *Agent) addTable(c table.Config) *table.Table {
	c.Store, c.Logger = a.store, a.log
	t := table.New(c)
	a.tables = append(a.tables, t)
	return t
}

// putOrder writes an operator's change to a table. Without a majority of the site it fails at once.
func (a *Agent) putOrder(ctx context.Context, t *table.Table, key string, value []byte) error {
	if err := a.site.CheckMajority(); err != nil {
		return err
	}
	return t.Put(ctx, key, value)
}

// runTables keeps the tables up to date until ctx ends.
func (a *Agent) runTables(ctx context.Context) error {
	var running sync.WaitGroup
	for _, t := range a.tables {
		running.Go(func() { _ = t.Run(ctx) }) // it fails only when ctx ends
	}
	<-ctx.Done()
	running.Wait()
	return nil
}

// reportShortage shows a shortage of a part beside the problems of devices.
func (a *Agent) reportShortage(s share.Shortage) { clientProblems{a}.Report(mqtt.ShareProblem(s)) }
