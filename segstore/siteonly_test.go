package segstore

import (
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
)

// Records that never go to the centre are freed for newer ones, and don't count as dropped. This is also so if the
// stream became site-only later, or was set aside. Parked records are kept for their leader.
func TestSiteOnlyRecordsAreFreed(t *testing.T) {
	setSiteOnly := func(c *metadata.StreamConfig) { c.SiteOnly = true }
	for name, test := range map[string]struct {
		stream string
		change func(f *fullStore)
		full   bool // expected
	}{
		"site-only":              {"s", func(f *fullStore) {}, false},
		"site-only later":        {"s", func(f *fullStore) { f.fill(); f.alter(setSiteOnly); f.reopenLanes() }, false},
		"refused messages":       {metadata.RefusedStream, func(f *fullStore) {}, false},
		"set aside":              {"s", func(f *fullStore) { f.setAside() }, false},
		"parked":                 {metadata.ParkedPrefix + "s", func(f *fullStore) {}, true},
		"parked, set aside":      {metadata.ParkedPrefix + "s", func(f *fullStore) { f.setAside() }, false},
		"not site-only any more": {"s", func(f *fullStore) { f.alter(func(c *metadata.StreamConfig) { c.SiteOnly = false }) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFullStore(t, metadata.Lanes[1:2], 4, 4, segment.PageSize, func(c *metadata.StreamConfig) {
				c.Name, c.SiteOnly = test.stream, name != "site-only later"
			})
			test.change(f)
			var err error
			for range 4 * 4 * SegmentBytesMin / segment.PageSize {
				if err = f.append(); err != nil {
					break
				}
			}
			if g := f.Logs()[0]; (err != nil) != test.full || g.Dropped() > 0 || !test.full && g.StartOffset() == 0 {
				t.Errorf("append: %v, want full: %v; the log begins at %d, %d records count as dropped", err, test.full, g.StartOffset(), g.Dropped())
			}
		})
	}
}

// alter changes the settings of the stream.
func (f *fullStore) alter(change func(*metadata.StreamConfig)) {
	f.t.Helper()
	c := f.Streams()[0]
	change(&c)
	await.NoError(f.t, f.PutStream(c))
}

func (f *fullStore) setAside() {
	f.t.Helper()
	if _, err := f.SetAside(f.Streams()[0].Name); err != nil {
		f.t.Fatal(err)
	}
}
