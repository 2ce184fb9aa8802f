package site

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/health/warn"
	"cistern/agent/part"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// openDir returns the data directory of a new gateway, which stays open until the test ends.
func openDir(t *testing.T) Dir {
	t.Helper()
	c := config.Default()
	c.Gateway.Name, c.Gateway.Data = "g1", t.TempDir()
	store, err := segstore.Open(segstore.Config{Dir: c.Gateway.Data})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return Dir{Config: &c, Store: store, Logger: slog.New(slog.DiscardHandler),
		SaveCursors: func(_, _ *metadata.Image) error { return nil }, SaveTables: func() error { return nil }}
}

// fakeGateway is the rest of a gateway.
type fakeGateway struct {
	isDiskLow, mayRollBack bool
	siteConfig             string
	sendingOrphans         []string
	deadLetters            int64
}

func (g fakeGateway) IsLow() bool                { return g.isDiskLow }
func (fakeGateway) IsFull() bool                 { return false }
func (fakeGateway) UplinkState() string          { return "" }
func (g fakeGateway) SendingOrphans() []string   { return g.sendingOrphans }
func (g fakeGateway) Unreplicated() (_, _ int64) { return g.deadLetters, 0 }

func (g fakeGateway) State() (s configdata.State) {
	if g.siteConfig != "" {
		s.Current = &configdata.Document{Text: g.siteConfig}
	}
	if g.mayRollBack {
		s.Candidate = new(configdata.Document)
	}
	return s
}

// runSiteOfOne runs a site with the one gateway g1 until the test ends.
func runSiteOfOne(t *testing.T, g fakeGateway) *ReplicatedSite {
	t.Helper()
	f := openDir(t)
	c := &f.Config.Site
	c.KeyFile, c.Listen, c.Gossip, c.BootstrapExpect, c.MDNS = filepath.Join(t.TempDir(), "site.key"), "127.0.0.1:0", porttest.Reserve(t), 1, false
	key, err := sitekey.Generate()
	if err := errors.Join(err, key.Save(c.KeyFile)); err != nil {
		t.Fatal(err)
	}
	s, err := openReplicated(newCore(Config{Dir: f, Live: func() *config.Config { return f.Config }, SiteConfig: g, DiskQuota: g, Health: new(warn.Health)}))
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() { running.Wait(); s.Close() })
	s.Start(func(_ part.ID, run func(context.Context) error) { running.Go(func() { run(t.Context()) }) }, g)
	if err := s.Await(await.Context(t)); err != nil {
		t.Fatal(err)
	}
	return s
}

// ReplicatedSite.run may still be working with an image from before the registration when the registrar has already
// seen a newer one. That must not look like a removal.
func TestStaleImageIsNotRemoval(t *testing.T) {
	s := runSiteOfOne(t, fakeGateway{})
	await.True(t, func() bool { s.mustUpdateSite(s.Agreed()); s.mu.Lock(); defer s.mu.Unlock(); return s.joined }, "the registration")
	s.mustUpdateSite(metadata.NewImage())
	if s.removal.isRemoved() {
		t.Error("a member counts as removed")
	}
}

// A gateway counts as removed at every start until it has forgotten the site.
func TestRemovalSurvivesRestart(t *testing.T) {
	state := openDir(t).Store.State()
	for i, start := range []struct {
		site string
		want bool
	}{{"x", false}, {"x", true}, {"y", false}, {"x", true}, {"", false}, {"x", false}} {
		r, err := newRemoval(state, start.site)
		if err != nil || r.isRemoved() != start.want {
			t.Errorf("start %d with site %q: got removed %v (%v), want %v", i, start.site, r.isRemoved(), err, start.want)
		}
		if i == 0 && !isNewRemoval(t, r, false) {
			t.Error("the first removal from site x: got false, want true")
		}
	}
}

// A removed gateway drains its unacknowledged records only if the site may lack them.
func TestRemovedGatewayTruncatesUnackedRecords(t *testing.T) {
	for clean, want := range map[bool]int64{true: 2, false: 3} {
		f := openDir(t)
		if err := f.Store.PutStream(f.Config.Streams[0]); err != nil {
			t.Fatal(err)
		}
		log, state := f.Store.Log(metadata.PartitionID{Stream: "mqtt"}), f.Store.State()
		for range 3 {
			b := batch.NewBuilder(metadata.CodecNone)
			_, appendErr := b.Append(&batch.Record{Value: []byte("v")})
			one, buildErr := b.AppendTo(nil, batch.NoProducer)
			if _, err := f.Store.Commit(segstore.Entry{Log: log, Batch: one}); errors.Join(appendErr, buildErr, err) != nil {
				t.Fatal(appendErr, buildErr, err)
			}
		}
		state.Put("replica/mqtt/0", []byte{1, 0, 0, 0, 0, 0, 0, 0, 2}) // the checkpoint: version, high watermark
		r, err := newRemoval(state, "x")
		if err != nil {
			t.Fatal(err)
		}
		isNewRemoval(t, r, clean)
		owner := logOwner{IsSite: true, Site: "x"}
		if err := errors.Join(owner.save(state), f.claimLogsStandalone()); err != nil {
			t.Fatal(err)
		}
		if !metadata.IsOrphan(log.Partition().Stream) || log.EndOffset() != want {
			t.Errorf("clean removal %v: %s ends at %d, want an orphaned log that ends at %d", clean, log.Partition(), log.EndOffset(), want)
		}
	}
}

// isNewRemoval has site x remove the gateway, and reports whether the removal is new.
func isNewRemoval(t *testing.T, r *removal, clean bool) bool {
	t.Helper()
	isNew, err := r.remove("x", clean)
	if err != nil {
		t.Fatal(err)
	}
	return isNew
}
