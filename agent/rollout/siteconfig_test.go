package rollout

import (
	"errors"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

// singleNodeSite is a site whose only member is the gateway under test.
type singleNodeSite struct{ Site }

func (singleNodeSite) ID() string             { return "a site" }
func (singleNodeSite) IsOutside() bool        { return false }
func (singleNodeSite) Alive() []string        { return nil }
func (singleNodeSite) NeedsSiteConfig() bool  { return false }
func (singleNodeSite) Image() *metadata.Image { return metadata.NewImage() }
func (singleNodeSite) CheckMajority() error   { return nil }

// A stolen gateway has the site key and can write to all tables. The other gateways ignore a site config that
// no operator signed, as well as an operator's older revisions.
func TestOnlyOperatorsChangeSiteConfig(t *testing.T) {
	t.Parallel()
	key, err := operator.Generate("anna")
	if err != nil {
		t.Fatal(err)
	}
	c := config.Default()
	c.Gateway.Name, c.Site.Operators = "g", []string{key.Public().String()}
	dir, err := siteconfig.Open(t.TempDir(), func(config.Config) error { return errors.New("this test only reads the table") })
	if err != nil {
		t.Fatal(err)
	}
	s := OpenSiteConfig(Gateway{Config: &c, Site: singleNodeSite{}}, dir, tableOpener(t))

	document := func(revision int64, committed bool, text string, signed bool) *configdata.Document {
		d := &configdata.Document{Site: s.gateway.Site.ID(), Revision: revision, Committed: committed, Timeout: time.Hour, Text: text}
		if signed {
			d.Sign(key)
		}
		return d
	}
	put := func(name string, d *configdata.Document) {
		t.Helper()
		value, err := d.Pack()
		if err != nil {
			t.Fatal(err)
		}
		if err := s.table.Put(await.Context(t), name, value); err != nil {
			t.Fatal(err)
		}
	}
	committed := func() int64 {
		site, err := s.get(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if site.Committed == nil {
			return 0
		}
		return site.Committed.Revision
	}

	if err := s.propose(await.Context(t), api.Proposal{Document: *document(1, false, "log.level = 'warn'", false), Force: true}); !errors.Is(err, operator.ErrSignature) || !strings.Contains(err.Error(), "--operator-key") {
		t.Errorf("a request without a signature: got %v, want ErrSignature with a hint", err)
	}
	put(keyCommitted, document(9, true, "log.level = 'warn'", false))
	stolen := document(9, false, "log.level = 'warn'", true) // signed for a rollout but never committed
	stolen.Committed = true
	put(keyCommitted, stolen)
	elsewhere := document(9, true, "log.level = 'warn'", true)
	elsewhere.Site = "another site"
	elsewhere.Sign(key)
	put(keyCommitted, elsewhere)
	if got := committed(); got != 0 {
		t.Errorf("a site config without a valid signature: got revision %d, want none", got)
	}
	put(keyCommitted, document(2, true, "", true))
	put(keyCommitted, document(1, true, "log.level = 'warn'", true))
	put(keyCommitted, document(3, true, "log.level = 'warn'", false))
	if got := committed(); got != 2 {
		t.Errorf("after an old document and one without signature: got revision %d, want 2", got)
	}

	// Two operators got revision 3 for their changes from different gateways.
	put(keyProposed, document(3, false, "log.level = 'warn'", true))
	if err := s.commitIfHealthy(await.Context(t), document(3, true, "log.level = 'error'", true)); !errors.Is(err, errConcurrentChange) {
		t.Errorf("committing a site config that was not rolled out: got %v", err)
	}
	if err := s.put(await.Context(t), keyCommitted, document(2, true, "log.level = 'warn'", true)); !errors.Is(err, errConcurrentChange) {
		t.Errorf("second document with the same revision: got %v", err)
	}

	if err := s.table.Put(await.Context(t), keyReport+"removed", []byte(`{"revision": 1}`)); err != nil {
		t.Fatal(err)
	}
	site, err := s.get(t.Context())
	if _, listed := site.Reports["removed"]; err != nil || listed {
		t.Errorf("got the reports %v, %v, want none of a gateway that was removed from the site", site.Reports, err)
	}
}

// Changing a stream that a Kafka client created must keep the options that the client chose.
func TestMissingOptions(t *testing.T) {
	usual := metadata.DefaultStreamConfig("history")
	was := usual
	was.FromClient = true
	was.Partitions, was.RetentionTime, was.MinInsync = 6, 30*24*time.Hour, 2
	for _, test := range []struct {
		keys string
		was  metadata.StreamConfig
		want string
	}{
		{"acks = 1", usual, ""},
		{"acks = 1", was, "stream.history.partitions=6 stream.history.retention=720h0m0s stream.history.min_insync=2"},
		{"retention = '1h'", was, "stream.history.partitions=6 stream.history.min_insync=2"},
		{"partitions = 6\nretention = '720h0m0s'\nmin_insync = 2", was, ""},
	} {
		d := &configdata.Document{Text: "[[stream]]\nname = 'history'\n" + test.keys}
		if got := missingOptions(siteconfig.Streams(d)["history"], test.was, usual); got != test.want {
			t.Errorf("%s: got %q, want %q", test.keys, got, test.want)
		}
	}
}

// tableOpener returns a function that opens a table on a single-node site, which runs until the test ends.
func tableOpener(t *testing.T) func(table.Config) *table.Table {
	return func(c table.Config) *table.Table {
		site := tabletest.New(t, 1, c)
		t.Cleanup(func() { site.Stop(site.Gateways[0]) })
		return site.Gateways[0].Table
	}
}

// A committed document can't be verified, because the site was recovered under a new ID.
func TestAdmissionAfterRecovery(t *testing.T) {
	t.Parallel()
	c := config.Default()
	dir, err := siteconfig.Open(t.TempDir(), nil)
	await.NoError(t, err)
	s := OpenSiteConfig(Gateway{Config: &c, Site: singleNodeSite{}}, dir, tableOpener(t))
	if !s.DecideAdmission() {
		t.Error("a site without a config admits no clients")
	}
	d := &configdata.Document{Site: "the previous ID", Revision: 3, Committed: true, Timeout: time.Hour}
	value, err := d.Pack()
	await.NoError(t, err)
	await.NoError(t, s.table.Put(await.Context(t), keyCommitted, value))
	await.NoError(t, s.AwaitCaughtUp(await.Context(t)))
	if s.DecideAdmission() {
		t.Error("a new gateway admits clients without the site config")
	}

	// The survivor reports the document, and this gateway has an earlier one.
	report := []byte(`{"current_site": "the previous ID", "current_revision": 3}`)
	await.NoError(t, s.table.Put(await.Context(t), keyReport+c.Gateway.Name, report))
	await.NoError(t, s.AwaitCaughtUp(await.Context(t)))
	await.NoError(t, dir.Commit(&configdata.Document{Site: d.Site, Revision: 2}))
	err = s.propose(await.Context(t), api.Proposal{Document: configdata.Document{Site: s.gateway.Site.ID(), Revision: 1}, Force: true})
	if err == nil || !strings.Contains(err.Error(), "revision 3 from before") {
		t.Errorf("a change that is based on the earlier document: got %v, want a rejection", err)
	}

	await.NoError(t, dir.Commit(d))
	if !s.DecideAdmission() {
		t.Error("the surviving gateway admits no clients")
	}
}

// Setting one option of a retired stream declares it again, which must not send its local records by accident.
func TestRetiredStreamStaysLocal(t *testing.T) {
	next := metadata.DefaultStreamConfig("private")
	was := next
	was.SiteOnly, was.RetentionBytes = true, 1<<20
	if got := missingOptions(map[string]any{"retention": "1h"}, was, next); got != "stream.private.drain=false" {
		t.Errorf("got %q", got)
	}
}
