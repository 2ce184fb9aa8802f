package quorum

import (
	"context"
	"testing"
	"time"
)

// The card of the raft leader suddenly needs seconds for a flush. Another gateway leads within 2 s, if the others are a
// majority with good cards.
func TestLeaderWithSlowCardIsReplaced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first, other := s.leader(), "a"
		if first == other {
			other = "b"
		}
		s.nodes[first].flush.Store(int64(4 * time.Second))
		began := time.Now()
		s.await("a change", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			r, err := s.nodes[other].q.Propose(ctx, putStream("quick"))
			return err == nil && (r.Err() == nil || s.hasStream(other, "quick"))
		})
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("no change was possible for %s, want at most 2s", took)
		}

		second := s.leader()
		if second == first {
			t.Fatalf("%s still leads, want another gateway", first)
		}
		s.nodes[second].flush.Store(int64(4 * time.Second))
		s.propose(second, putStream("slow"))
		term := s.term()
		time.Sleep(10 * keeperTick)
		if got := s.leader(); got != second || s.term() != term {
			t.Errorf("%s leads in term %d, want %s in %d, since no majority has good cards", got, s.term(), second, term)
		}
	})
}
