package users

import (
	"context"
	"log/slog"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

// carryTest is the data directory of a gateway that follows another primary.
type carryTest struct {
	*testing.T
	anna   *operator.Key
	config Config
}

func newCarryTest(t *testing.T) *carryTest {
	anna, err := operator.Generate("anna")
	await.NoError(t, err)
	return &carryTest{t, anna, Config{Data: t.TempDir(), Site: "plant-7", Operators: operator.PublicKeys{anna.Public()},
		SiteID: func() string { return "site" }, OnImport: func(_, _ []string) {}, Logger: slog.New(slog.DiscardHandler)}}
}

// signed returns a signed row. An empty hash removes the user.
func (c *carryTest) signed(name string, revision uint64, hash string) table.Change {
	row := operator.Row{Table: userlist.Table, Site: "plant-7", Key: name, Revision: revision, Value: []byte(hash)}
	return table.Change{Key: name, Value: c.anna.Seal(row)}
}

// site returns the only gateway of a site whose users table was sent these rows.
func (c *carryTest) site(rows ...table.Change) *tabletest.Gateway {
	site := tabletest.New(c.T, 1, table.Config{Name: userlist.Table, Choose: chooseRow(c.config.Operators, c.config.Site)})
	g := site.Gateways[0]
	c.Cleanup(func() { site.Stop(g) })
	for _, r := range rows {
		await.NoError(c.T, g.Table.Put(await.Context(c.T), r.Key, r.Value))
	}
	return g
}

func (c *carryTest) leave(g *tabletest.Gateway) {
	await.NoError(c.T, CarrySigned(g.Store, c.config.Data, c.config.Operators, c.config.Site))
}

// start opens the store on a table, as each start of the gateway does.
func (c *carryTest) start(users *table.Table) *Store {
	s, err := OpenStore(c.config, func(table.Config) *table.Table { return users })
	await.NoError(c.T, err)
	return s
}

func (c *carryTest) expect(when string, s *Store, want map[string]string) {
	c.Helper()
	got, listed := map[string]string{}, map[string]string{}
	for name := range want {
		got[name] = s.Get(name)
		if e := s.List(true).Find(name); !e.Ignored {
			listed[name] = e.Hash
		} else {
			listed[name] = ""
		}
	}
	if diff := cmp.Diff(want, got) + cmp.Diff(want, listed); diff != "" {
		c.Errorf("%s (-want +got):\n%s", when, diff)
	}
}

// The newest signed row of each user applies, whichever of the two sites had it.
func TestCarrySigned(t *testing.T) {
	t.Parallel()
	c := newCarryTest(t)
	forged := func(name string) table.Change {
		return table.Change{Key: name, Value: []byte("cistern-signed-1 99 nobody.x\nforged")}
	}
	c.leave(c.site(c.signed("changed", 2, "new"), c.signed("removed", 2, ""), c.signed("added", 1, "new"), c.signed("changed there", 1, "old"),
		c.signed("replayed", 2, "new"), c.signed("replayed", 1, "old"), c.signed("forged there", 1, "new"), forged("forged here"),
		table.Change{Key: "unsigned", Value: []byte("forged")}))
	next := c.site(c.signed("changed", 1, "old"), c.signed("removed", 1, "old"), c.signed("changed there", 2, "new"),
		c.signed("replayed", 1, "old"), forged("forged there"), c.signed("forged here", 1, "new"))
	want := map[string]string{"changed": "new", "removed": userlist.Removed, "added": "new", "changed there": "new",
		"replayed": "new", "forged there": "new", "forged here": "new", "unsigned": ""}

	s := c.start(next.Table)
	c.expect("before the import", s, want)
	await.NoError(t, s.importInputs(t.Context()))
	c.expect("after the import", s, want)
	c.expect("after a restart", c.start(next.Table), want)
	c.config.Data = t.TempDir()
	c.expect("on another gateway", c.start(next.Table), want)
}

// discardingLeader acknowledges records without storing them.
type discardingLeader struct{}

func (discardingLeader) Append(_ context.Context, _ metadata.PartitionID, _ *batch.Record, c ingest.Completion, seq uint64) error {
	c.Complete(seq, -1, nil)
	return nil
}

// A stolen gateway can't make the carried rows disappear by acknowledging them, nor by promoting itself again.
func TestCarriedRowsStayUntilReplicated(t *testing.T) {
	t.Parallel()
	c := newCarryTest(t)
	want := map[string]string{"changed": "new"}
	c.leave(c.site(c.signed("changed", 2, "new")))
	for range 2 {
		next := c.site(c.signed("changed", 1, "old"))
		users := table.New(table.Config{Name: userlist.Table, Store: next.Store, Replicas: next.Replicas, Records: discardingLeader{}})
		s := c.start(users)
		if err := s.importInputs(t.Context()); err == nil {
			t.Error("the import has succeeded")
		}
		c.expect("after the import", s, want)
		c.expect("after a restart", c.start(users), want)
		c.leave(next)
	}
}

// Carried rows have no effect where their signatures are not valid.
func TestCarriedRowsNeedValidSignature(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*Config){
		"in another site":   func(c *Config) { c.Site = "plant-8" },
		"without operators": func(c *Config) { c.Operators = nil },
	} {
		c := newCarryTest(t)
		c.leave(c.site(c.signed("press", 1, "hash")))
		change(&c.config)
		next := c.site()
		s := c.start(next.Table)
		await.NoError(t, s.importInputs(t.Context()))
		if row, ok := next.Table.Get("press"); ok {
			t.Errorf("%s, the table has the row %q", name, row)
		}
	}
}
