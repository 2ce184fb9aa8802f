package quorum

import (
	"testing"
	"time"
)

// An idle site writes nothing.
func TestIdleSite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		s.propose("g2", putStream("x"))
		pages := func() (n int64) {
			for _, x := range s.nodes {
				st := x.q.store.db.Stats()
				n += st.TxStats.GetWrite()
			}
			return n
		}
		time.Sleep(10 * time.Second)
		settled := pages()
		time.Sleep(time.Minute)
		if wrote := pages() - settled; wrote > 0 {
			t.Errorf("an idle site wrote %d pages, want none", wrote)
		}
	})
}
