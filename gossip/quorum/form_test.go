package quorum

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	bolt "go.etcd.io/bbolt"

	"cistern/gossip"
)

// Gateways that lose power while forming a site finish forming it after they restart, no matter which write
// was the last.
func TestFormAfterPowerCut(t *testing.T) {
	for _, names := range [][]string{{"a"}, {"a", "b"}} {
		t.Run(fmt.Sprint(names), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				for i, dirs := range formAndCopy(t, names) {
					t.Logf("power failure before write %d", i)
					s := newSite(t, len(names))
					for _, name := range names {
						s.boot(name, name+":9000", dirs[name])
					}
					s.formed(names...)
					s.stopAll()
				}
			})
		})
	}
}

// Gateway b disappears permanently after an arbitrary write while the site is being formed. Gateway a must
// then either have a site or name b in its status.
func TestFounderLeaves(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		for i, dirs := range formAndCopy(t, []string{"a", "b"}) {
			s := newSite(t, 1)
			q := s.boot("a", "a:9000", dirs["a"]).q
			s.await(fmt.Sprintf("a site or a reason, after write %d", i), func() bool {
				status := q.Status()
				return status.Site != "" || strings.Contains(status.Forming, "with a, b")
			})
			s.stopAll()
		}
	})
}

// Disks are swapped or replaced after an arbitrary write, before either gateway knows the site's ID. That can
// leave b with a log whose only voter, a, has none. The site must form anyway, or once b follows its status.
func TestDisksChangeWhileForming(t *testing.T) {
	for name, change := range map[string]func(a, b, empty string) (newA, newB string){
		"swapped":  func(a, b, _ string) (string, string) { return b, a },
		"replaced": func(_, b, empty string) (string, string) { return empty, b },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				for i, dirs := range formAndCopy(t, []string{"a", "b"}) {
					dirA, dirB := change(dirs["a"], dirs["b"], t.TempDir())
					s := newSite(t, 2)
					a, b := s.boot("a", "a:9000", dirA), s.boot("b", "b:9000", dirB)
					if a.q.Site() != "" || b.q.Site() != "" {
						break
					}
					time.Sleep(10 * time.Second) // virtual time, in which a site forms if it can
					t.Logf("disks changed before write %d", i)
					if strings.Contains(b.q.Status().Forming, "`cistern site remove` without a name") {
						b.stop()
						if err := Forget(dirB); err != nil {
							t.Fatal(err)
						}
						s.boot("b", "b:9000", dirB)
					}
					s.formed("a", "b")
					s.stopAll()
				}
			})
		})
	}
}

// A gateway that belongs to a site is offline, perhaps for Recover. The others do not form a second site, and
// their status names the missing gateway.
func TestSiteIsOffline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.start("a")
		s.await("a site in gossip", func() bool { return s.list()[0].Meta.SiteID != "" })
		s.nodes["a"].crash()
		s.set("a", func(m *gossip.Member) { m.State = gossip.Dead })
		s.start("b")
		s.await("a reason", func() bool { return strings.Contains(s.nodes["b"].q.Status().Forming, "start a.") })
		if s.nodes["b"].q.Bootstrapped() {
			t.Error("b has formed a second site")
		}
	})
}

// formAndCopy forms a site and copies the directories of all gateways before each write. It returns the
// copies, keyed by gateway.
func formAndCopy(t *testing.T, names []string) (cuts []map[string]string) {
	s := newSite(t, len(names))
	var mu sync.Mutex
	formed := false
	stores := map[string]*store{}
	s.flushing = func(name string, from *store) {
		mu.Lock()
		defer mu.Unlock()
		if formed {
			return
		}
		stores[name] = from
		dirs := map[string]string{}
		for _, name := range names {
			dirs[name] = t.TempDir()
			if stores[name] == nil {
				continue // nothing was written yet
			}
			copyTo := filepath.Join(dirs[name], FileName)
			if err := stores[name].db.View(func(tx *bolt.Tx) error { return tx.CopyFile(copyTo, 0o600) }); err != nil {
				t.Error(err)
			}
		}
		cuts = append(cuts, dirs)
	}
	s.start(names...)
	s.formed(names...)
	mu.Lock()
	defer mu.Unlock()
	formed = true
	return cuts
}

// Raft bootstraps only if the store has no state. A term or a promise by itself does not count as state.
func TestStoreWithoutState(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		write func(s *store) error
		isNew bool
	}{
		"term":     {func(*store) error { return nil }, true},
		"promise":  {func(s *store) error { return s.Set(keyPromise, []byte("x")) }, true},
		"vote":     {func(s *store) error { return s.Set(keyVote, []byte("b")) }, false},
		"site":     {func(s *store) error { return s.Set(keySite, []byte("x")) }, false},
		"log":      {func(s *store) error { return s.StoreLog(entry(1)) }, false},
		"snapshot": {func(s *store) error { writeSnapshot(t, s, 1, "image"); return nil }, false},
	} {
		s := openTestStore(t, t.TempDir())
		if err := s.SetUint64(keyTerm, 7); err != nil {
			t.Fatal(err)
		}
		if err := c.write(s); err != nil {
			t.Fatal(err)
		}
		if has, err := raft.HasExistingState(s, s, snapshots{s}); err != nil || has == c.isNew {
			t.Errorf("%s: HasExistingState is %v, %v, want %v", name, has, err, !c.isNew)
		}
	}
}
