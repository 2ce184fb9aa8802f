package quorum

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/metadata"
)

// copyDir copies the directory of an idle gateway and returns the path of the copy.
func (s *site) copyDir(name string) string {
	s.t.Helper()
	synctest.Wait()
	b, err := os.ReadFile(filepath.Join(s.nodes[name].dir, FileName))
	dir := s.t.TempDir()
	if err = errors.Join(err, os.WriteFile(filepath.Join(dir, FileName), b, 0o600)); err != nil {
		s.t.Fatal(err)
	}
	return dir
}

// setTerm changes the raft term in the directory of a stopped gateway.
func setTerm(t *testing.T, dir string, term uint64) {
	t.Helper()
	s, err := openStore(dir)
	if err == nil {
		err = errors.Join(s.SetUint64(keyTerm, term), s.close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// crashAll stops all gateways without a clean shutdown.
func (s *site) crashAll() {
	for name, n := range s.nodes {
		n.crash()
		s.set(name, func(m *gossip.Member) { m.State = gossip.Dead })
	}
	clear(s.nodes)
}

// restoreAll crashes all gateways and restarts some of them from copies of their directories.
func (s *site) restoreAll(copies map[string]string) {
	s.crashAll()
	for name, dir := range copies {
		s.boot(name, name+":9000", dir)
	}
}

// awaitEqualImages waits until all gateways have the same image.
func (s *site) awaitEqualImages() {
	s.t.Helper()
	s.await("the same image everywhere", func() bool {
		var first *metadata.Image
		for _, n := range s.nodes {
			switch img := n.q.Image(); {
			case first == nil:
				first = img
			case !reflect.DeepEqual(first, img):
				return false
			}
		}
		return true
	})
}

// All gateways are restored from copies of their disks. The newest copy starts last, after the others have
// committed different changes with the same terms and indexes. It must detect that its log has diverged.
func TestAllRestoredFromBackups(t *testing.T) {
	for _, c := range []struct {
		name    string
		changes int // between the copies
	}{{"few changes ago", 3}, {"behind a snapshot", 2 * snapshotThreshold}} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) { allRestored(t, c.changes) })
		})
	}
}

func allRestored(t *testing.T, changes int) {
	s := newFormedSite(t, "a", "b", "c")
	s.propose("a", putStream("old"))
	copies := map[string]string{"a": s.copyDir("a"), "b": s.copyDir("b")}
	first := s.leader()
	s.nodes[first].q.transferLeadership() // the next term
	s.await("another leader", func() bool { l := s.leader(); return l != first })
	for i := range changes {
		s.propose("c", metadata.Change{PutClock: &metadata.PutClock{Boot: fmt.Sprint(i), Node: 1, BootAt: int64(i) + 1}})
	}
	s.propose("c", putStream("newer"))
	copies["c"] = s.copyDir("c")
	epoch := s.nodes["c"].q.Image().Streams["old"].Partitions[0].LeaderEpoch
	s.crashAll()

	s.boot("a", "a:9000", copies["a"])
	s.boot("b", "b:9000", copies["b"])
	s.leader()
	s.propose("a", putStream("other"))
	if now := s.nodes["a"].q.Image().Streams["old"].Partitions[0].LeaderEpoch; now <= epoch+100 {
		t.Errorf("leader epoch %d, want a gap above the previous %d", now, epoch)
	}
	n := s.boot("c", "c:9000", copies["c"])
	s.await("c to follow or stop", func() bool { return n.exited() || s.hasStream("c", "other") })
	if n.exited() {
		if !errors.Is(n.err, ErrDiverged) {
			t.Fatalf("c stopped with %v, want %v", n.err, ErrDiverged)
		}
		n.crash()
		s.boot("c", "c:9000", n.dir)
	}
	s.await("the current streams at c", func() bool { return s.hasStream("c", "other") && !s.hasStream("c", "newer") })
	s.propose("c", putStream("after"))
	s.awaitEqualImages()
}

// All gateways are restored from copies of their disks and start together. The newest copy becomes the
// leader.
func TestNewestBackupLeads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		copies := map[string]string{}
		for _, name := range []string{"a", "b", "c"} {
			s.propose("a", putStream("at-"+name))
			copies[name] = s.copyDir(name)
		}
		s.restoreAll(copies)
		s.leader()
		for name := range copies {
			s.await("the newest stream at "+name, func() bool { return s.hasStream(name, "at-c") })
		}
		s.awaitEqualImages()
	})
}

// One gateway is restored from an older copy of its disk and catches up on the missing changes.
func TestOneRestoredFromBackup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		older := s.copyDir("b")
		for i := range 10 {
			s.propose("a", putStream(fmt.Sprint("s", i)))
		}
		s.nodes["b"].crash()
		s.boot("b", "b:9000", older)
		s.await("the missing streams at b", func() bool { return s.hasStream("b", "s9") })
		s.propose("b", putStream("after"))
		s.awaitEqualImages()
	})
}

// A member comes back with the first entry of a site that was never formed. It must not keep that site's
// voters.
func TestFirstEntryOfAnotherSite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, dir := newFormedSite(t, "a", "b", "c"), t.TempDir()
		s.nodes["c"].crash()
		store, err := openStore(dir)
		if err != nil {
			t.Fatal(err)
		}
		others := toRaftConfiguration([]Server{{"c", "c:9000", true}, {"z", "z:9000", true}})
		config := raftConfig(&Config{Name: "c", Profile: Wired(), Logger: slog.New(slog.DiscardHandler)})
		if err := errors.Join(raft.BootstrapCluster(config, store, store, snapshots{store}, nil, others), store.close()); err != nil {
			t.Fatal(err)
		}
		n := s.boot("c", "c:9000", dir)
		s.await("c to follow or stop", func() bool { return n.exited() || n.q.Site() != "" })
		if n.exited() {
			n.crash()
			n = s.boot("c", "c:9000", dir)
		}
		s.await("c to follow", func() bool { return n.q.Site() != "" })
		if got := voterNames(n.q.Servers()); !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("c has voters %v", got)
		}
	})
}

// Entries from a previous leader differ from the log. Raft rejects them, but that does not mean that the log
// has diverged. Only conflicting entries in the current term prove that.
func TestEntriesOfPreviousLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		s.propose("a", putStream("x"))
		synctest.Wait()
		q := s.nodes["a"].q
		term, last := q.raft.CurrentTerm(), q.raft.AppliedIndex()
		for _, c := range []struct {
			of   uint64
			want error
		}{{term - 1, nil}, {term, ErrDiverged}} {
			other := &raft.AppendEntriesRequest{Term: c.of, PrevLogEntry: last, PrevLogTerm: term + 7}
			if err := q.compareEntries(other); !errors.Is(err, c.want) {
				t.Errorf("entries of term %d in %d: got %v, want %v", c.of, term, err, c.want)
			}
			if err := q.compareSnapshot(&raft.InstallSnapshotRequest{Term: c.of, LastLogIndex: 1}); !errors.Is(err, c.want) {
				t.Errorf("a snapshot of term %d in %d: got %v, want %v", c.of, term, err, c.want)
			}
		}
	})
}

// A previous leader's raft goroutines may send one more request that has their old term but the current log
// and commit index.
func TestLateRequestsOfPreviousLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		synctest.Wait()
		a, b := s.nodes["a"].q, s.nodes["b"]
		to, previous, last := raft.ServerAddress(joinPeer(b.name, b.addr)), a.raft.CurrentTerm()-1, a.raft.LastIndex()
		for name, send := range map[string]func() error{
			"entries": func() error {
				return a.trans.AppendEntries("b", to, &raft.AppendEntriesRequest{RPCHeader: rpcHeader, Term: previous, LeaderCommitIndex: last}, new(raft.AppendEntriesResponse))
			},
			"snapshot": func() error {
				r := &raft.InstallSnapshotRequest{RPCHeader: rpcHeader, Term: previous, LastLogIndex: last, Configuration: raft.EncodeConfiguration(toRaftConfiguration(a.Servers()))}
				return a.trans.InstallSnapshot("b", to, r, new(raft.InstallSnapshotResponse), strings.NewReader(""))
			},
		} {
			if err := send(); b.q.hasDiverged() {
				t.Fatalf("%s: b deleted its log: %v", name, err)
			}
		}
	})
}

// The newest copy was taken after the site restarted. The older copies start first and begin the same cluster
// generation again. Their changes must not get the same terms and indexes as those in the newest copy, or
// raft would treat them as identical.
func TestRestoredSiteRepeatsAGeneration(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		s.propose("a", putStream("old"))
		older := map[string]string{"a": s.copyDir("a"), "b": s.copyDir("b")}
		same := map[string]string{"a": s.copyDir("a"), "b": s.copyDir("b"), "c": s.copyDir("c")}
		restart := func(copies map[string]string, streams ...string) {
			s.restoreAll(copies)
			s.leader()
			for _, name := range streams {
				s.propose("a", putStream(name))
			}
		}
		restart(same, "newer")
		s.await("the newer stream at c", func() bool { return s.hasStream("c", "newer") })
		newest := s.copyDir("c")
		restart(older, "other", "more", "last")
		n := s.boot("c", "c:9000", newest)
		s.await("c to follow or stop", func() bool { return n.exited() || s.hasStream("c", "last") })
		if n.exited() { // with ErrDiverged
			n.crash()
			s.boot("c", "c:9000", n.dir)
		}
		s.await("the current streams at c", func() bool { return s.hasStream("c", "last") && !s.hasStream("c", "newer") })
		s.awaitEqualImages()
	})
}

// A site is restored twice from the same copies. Upstream producer IDs are derived from terms, epochs and
// salts, so no run may reuse those of another run, not even for the first change that is proposed to it.
func TestEachStartBeginsAGeneration(t *testing.T) {
	for _, names := range [][]string{{"a"}, {"a", "b", "c"}} {
		t.Run(fmt.Sprint(len(names), " voters"), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newFormedSite(t, names...)
				s.propose("a", putStream("old"))
				lives := []map[string]string{{}, {}}
				for _, name := range names {
					lives[0][name], lives[1][name] = s.copyDir(name), s.copyDir(name)
				}
				salts := map[uint64]bool{s.nodes["a"].q.Image().Salt: true}
				for _, copies := range lives {
					s.restoreAll(copies)
					s.propose("a", putStream("new"))
					s.await("the new stream", func() bool { return s.hasStream("a", "new") })
					img := s.nodes["a"].q.Image()
					before, after := img.Streams["old"].Partitions[0].LeaderEpoch, img.Streams["new"].Partitions[0].LeaderEpoch
					if before < metadata.EpochGap || after >= metadata.EpochGap || salts[img.Salt] {
						t.Errorf("epoch %d of the old stream, %d of the new one, salt %d after %v: want a new generation before the first change",
							before, after, img.Salt, salts)
					}
					salts[img.Salt] = true
				}
			})
		})
	}
}

// A voter that begins a generation by itself, fails and is demoted, returns as a non-voter with a much later term. The
// others must continue from there, even if they have just started and need a while for their first commit.
func TestNonvoterIsGenerationsAhead(t *testing.T) {
	for name, restarts := range map[string]bool{"running": false, "restarted": true} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newFormedSite(t, "a", "b", "c", "d")
				voters := []string{"a", "b", "c"}
				s.await("d to be the only non-voter", func() bool { return slices.Equal(voterNames(s.nodes["d"].q.Servers()), voters) })
				if restarts {
					for _, name := range voters {
						s.nodes[name].crash()
					}
				}
				const generation = 3
				if err := s.nodes["d"].q.adoptTerm(t.Context(), generation*termsPerGeneration); err != nil {
					t.Fatal(err)
				}
				for _, name := range voters {
					if old := s.nodes[name]; restarts {
						s.boot(name, old.addr, old.dir)
					}
					s.nodes[name].flush.Store(int64(50 * time.Millisecond))
				}
				s.await("the new generation on d", func() bool { return s.nodes["d"].q.Image().Generation == generation })
				s.propose("d", putStream("new"))
			})
		})
	}
}

// A pair's primary is restored from a copy that lacks several changes of its own term, and all later generations. It must
// not adopt the standby's term before the standby has noticed that their logs differ.
func TestStandbyIsAheadOfRestoredPrimary(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b")
		older := s.copyDir("a")
		for i := range 8 {
			s.propose("a", putStream(fmt.Sprint("newer-", i)))
		}
		for i := range 2 {
			s.nodes["a"].crash()
			s.boot("a", "a:9000", s.nodes["a"].dir)
			s.propose("b", putStream(fmt.Sprint("newest-", i)))
		}
		s.restoreAll(map[string]string{"a": older, "b": s.nodes["b"].dir})
		b := s.nodes["b"]
		s.await("b to stop or follow", func() bool { return b.exited() || b.q.Image().Site != "" })
		if !b.exited() || !errors.Is(b.err, ErrDiverged) {
			t.Error("b was not told that its log has diverged")
		}
	})
}

// After its last cluster generation, a site continues with the remaining epochs.
func TestLastGeneration(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a")
		for _, term := range []uint64{maxGeneration*termsPerGeneration - 10, maxGeneration * termsPerGeneration} {
			n := s.nodes["a"]
			n.crash()
			setTerm(t, n.dir, term)
			n = s.boot("a", "a:9000", n.dir)
			s.propose("a", putStream(fmt.Sprint("s", term)))
			if generation := n.q.Image().Generation; generation != maxGeneration {
				t.Errorf("generation %d after term %d, want %d", generation, term, maxGeneration)
			}
		}
	})
}

// A second gateway joins a single-node site, which is then restored from a copy taken before the join. The
// second gateway was never removed, and it may hold the only replica of acknowledged records.
func TestRestoredFromBeforeAJoin(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("the other one restarts: ", restarts), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newFormedSite(t, "a")
				older := s.copyDir("a")
				s.nodes["a"].crash()
				s.boot("a", "a:9000", s.nodes["a"].dir)
				s.start("b")
				s.formed("a", "b")
				s.nodes["a"].crash()
				b := s.nodes["b"]
				if restarts {
					b.crash()
					b = s.boot("b", "b:9000", b.dir)
				}
				s.boot("a", "a:9000", older)
				s.await("b to stop or be reported as removed", func() bool { return b.exited() || b.q.Removed() })
				if !b.exited() || !errors.Is(b.err, ErrDiverged) {
					t.Fatalf("b was not told that its log has diverged")
				}
				// A later term makes the leader step down. Its reelection must not depend on the vote of a
				// gateway with an empty log.
				b.crash()
				setTerm(t, b.dir, s.nodes["a"].q.raft.CurrentTerm()+3)
				s.boot("b", "b:9000", b.dir)
				s.formed("a", "b")
			})
		})
	}
}
