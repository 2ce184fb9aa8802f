package segstore

import (
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
)

// Records that are never sent upstream are freed to make space for newer ones and do not count as dropped.
// This also holds if the stream became site-only later or was orphaned.
func TestSiteOnlyRecordsAreFreed(t *testing.T) {
	setSiteOnly := func(c *metadata.StreamConfig) { c.SiteOnly = true }
	for name, test := range map[string]struct {
		stream string
		change func(f *fullStore)
		full   bool // expected
	}{
		"site-only":           {"s", func(f *fullStore) {}, false},
		"site-only later":     {"s", func(f *fullStore) { f.fill(); f.alter(setSiteOnly); f.reopenLanes() }, false},
		"gateway-local":       {metadata.StatusStream, func(f *fullStore) {}, false},
		"orphaned":            {"s", func(f *fullStore) { f.orphan() }, false},
		"no longer site-only": {"s", func(f *fullStore) { f.alter(func(c *metadata.StreamConfig) { c.SiteOnly = false }) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFullStore(t, metadata.Lanes[1:2], 4, 4, segment.PageSize, func(c *metadata.StreamConfig) {
				c.Name, c.SiteOnly = test.stream, name != "site-only later"
			})
			test.change(f)
			var err error
			for range 4 * 4 * MinSegmentBytes / segment.PageSize {
				if err = f.append(); err != nil {
					break
				}
			}
			if g := f.Logs()[0]; (err != nil) != test.full || g.Dropped() > 0 || (!test.full && g.StartOffset() == 0) {
				t.Errorf("append: %v, want full: %v; the log begins at %d, %d records count as dropped", err, test.full, g.StartOffset(), g.Dropped())
			}
		})
	}
}

// alter changes the stream's configuration.
func (f *fullStore) alter(change func(*metadata.StreamConfig)) {
	f.t.Helper()
	c := f.Streams()[0]
	change(&c)
	await.NoError(f.t, f.PutStream(c))
}

func (f *fullStore) orphan() {
	f.t.Helper()
	if _, err := f.OrphanStream(f.Streams()[0].Name); err != nil {
		f.t.Fatal(err)
	}
}
