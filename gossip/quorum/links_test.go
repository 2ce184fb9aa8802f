package quorum

import (
	"slices"
	"testing"
	"time"

	"cistern/gossip"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// The raft leader still sends heartbeats, but the others cannot connect to it, so they cannot propose
// changes.
func TestLeaderThatIsCutOffIsReplaced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first, term := s.leader(), s.term()
		others := slices.DeleteFunc([]string{"a", "b", "c"}, func(name string) bool { return name == first })
		report := func(name string) {
			s.set(name, func(m *gossip.Member) { m.Meta.Unreachable = gossip.Names(first) })
			time.Sleep(5 * keeperTick)
		}
		report(others[0])
		if s.term() != term {
			t.Fatal("a report from a single gateway caused an election")
		}
		report(others[1])
		if s.leader() == first {
			t.Fatalf("%s still leads, want another gateway", first)
		}
		term = s.term()
		time.Sleep(time.Minute)
		if s.term() != term {
			t.Errorf("the term rose from %d to %d, want no more elections", term, s.term())
		}
	})
}

func TestDistantVotersKeepTheirLeader(t *testing.T) {
	t.Run("rare heartbeats", func(t *testing.T) { checkDistantVoters(t, time.Second, false) })
	t.Run("frequent heartbeats", func(t *testing.T) { checkDistantVoters(t, 550*time.Millisecond, true) })
}

// checkDistantVoters checks a site whose round trip is longer than the timeouts of its Profile.
func checkDistantVoters(t *testing.T, roundTrip time.Duration, frequent bool) {
	inBubble(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.frequent = map[string]bool{"a": frequent, "b": frequent, "c": frequent}
		s.net.delay = roundTrip / 2
		for _, name := range []string{"a", "b", "c"} {
			s.set(name, func(m *gossip.Member) { m.RoundTrip = roundTrip })
			s.start(name)
		}
		time.Sleep(time.Minute)
		s.formed("a", "b", "c")
		s.leader()
		term := s.term()
		time.Sleep(time.Minute)
		s.propose("b", putStream("s"))
		if s.term() != term {
			t.Errorf("the term rose from %d to %d, want no more elections", term, s.term())
		}
	})
}

// Leadership moves back to a gateway only after no other gateway has reported it unreachable for
// RebalanceAfter.
func TestReportedGatewayIsNotSteady(t *testing.T) {
	k := Keeper{unreached: map[string]time.Time{"a": time.Now()}}
	img := metadata.NewImage()
	img.Members[1] = metadata.Member{ID: 1, Name: "a"}
	live := k.liveness("a", img, []gossip.Member{{Name: "a", Since: time.Now().Add(-24 * time.Hour)}})
	if !live[0].Alive || live[0].For > time.Hour {
		t.Errorf("got %+v, want a gateway that counts as alive since the last report", live[0])
	}
}

// Leadership does not move back to a gateway whose journal has failed.
func TestFailedJournalCountsAsFailingDisk(t *testing.T) {
	img := metadata.NewImage()
	img.Members[1] = metadata.Member{ID: 1, Name: "a"}
	live := new(Keeper).liveness("a", img, []gossip.Member{{Name: "a", Meta: gossip.Meta{DiskFailed: true}}})
	if live[0].Disk != controller.DiskFailing {
		t.Errorf("got %+v, want DiskFails", live[0])
	}
}
