package interest

import (
	"testing"
	"testing/synctest"
)

// A live interest tells the publisher's gateway where to send a message, and lets its record wait.
func TestLiveInterest(t *testing.T) {
	for _, name := range []string{ThisGateway, "b"} {
		synctest.Test(t, func(t *testing.T) {
			_, publisher, subscriber := newPair(t)
			close(publisher.committed)
			if name == ThisGateway {
				subscriber = publisher
			}
			targets := func() []Target {
				synctest.Wait()
				return publisher.AppendTargets(nil, "tele/a")
			}
			subscriber.Add("tele/#")
			subscriber.AddLive("cmnd/#")
			if got := targets(); len(got) != 0 {
				t.Errorf("%q has no live interest in the topic, but the targets are %v", name, got)
			}
			subscriber.Remove("tele/#")

			release := subscriber.AwaitLive(t.Context(), []string{"+/a"})
			first := targets()
			if len(first) != 1 || first[0].Gateway != name {
				t.Fatalf("the targets are %v, want only %q", first, name)
			}
			if publisher.IsWanted("tele/a") {
				t.Errorf("a live interest of %q keeps the record from waiting", name)
			}
			subscriber.AddLive("+/a")
			release()
			if got := targets(); len(got) != 1 || got[0] != first[0] {
				t.Errorf("after a known filter was added, the targets are %v, want %v", got, first)
			}
			subscriber.AddLive("other")
			if got := targets(); len(got) != 1 || got[0].Version == first[0].Version {
				t.Errorf("after a new filter was added, the targets are %v, want another version than in %v", got, first)
			}
			subscriber.RemoveLive("+/a")
			if got := targets(); len(got) != 0 {
				t.Errorf("after the last matching filter was removed, the targets are %v", got)
			}
		})
	}
}

// Version 0.10.0 has one set for all keys. It must see a live interest, and commit at once.
func TestLiveKeyMatchesLikeItsFilter(t *testing.T) {
	for _, filter := range []string{"#", "a/b", "+/b", "a/#"} {
		var s set
		s.add(liveKey(filter))
		if !s.matches("a/b") {
			t.Errorf("the live key of %q does not match a/b", filter)
		}
	}
}
