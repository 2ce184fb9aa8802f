package retained

import (
	"maps"
	"strings"
	"testing"
	"time"

	"cistern/segstore/table"
)

// A gateway's messages migrate to its new site, both those in its table and those that are only in its logs.
// They never replace the site's messages, and any message of the site replaces them, even one with an earlier
// timestamp in another partition.
func TestMigrate(t *testing.T) {
	var migrated map[string][]byte
	large := strings.Repeat("x", 2*maxSmallBytes)
	inSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		defer g.stop()
		for _, topic := range []string{"table", "deleted", "in table", "in log", "later", "deleted later"} {
			s.publish(0, topic, "own")
		}
		time.Sleep(2 * updateInterval)
		s.publish(0, "deleted", "")
		s.publish(1, "log", large)
		var err error
		if migrated, err = g.Export(); err != nil {
			t.Fatal(err)
		}
	})
	inSite(t, func(t *testing.T, s *site) {
		s.isUnset = true
		g := s.start("a")
		defer g.stop()
		s.publish(1, "in table", "site")
		time.Sleep(2 * updateInterval)
		s.publish(1, "in log", "site")
		if err := g.Import(t.Context(), migrated); err != nil {
			t.Fatal(err)
		}
		s.publish(2, "later", "site")
		s.publish(0, "deleted later", "")
		want := map[string]string{"table": "own", "log": large, "in table": "site", "in log": "site", "later": "site"}
		for range 2 { // before and after a table update
			if got := g.retained("#"); !maps.Equal(got, want) {
				t.Errorf("got %.10v, want %.10v", got, want)
			}
			time.Sleep(2 * updateInterval)
		}
		// The table of a gateway that has just joined is behind, so Import may write a topic that the site
		// already has.
		newer, _ := g.table.Get("later")
		own := migrated["later"]
		if Choose("later", newer, own) != table.Keep || Choose("later", own, newer) != table.Replace || Choose("later", own, own) != table.Replace {
			t.Error("Choose lets a migrated message replace a newer one, or keeps it forever")
		}
	})
}
