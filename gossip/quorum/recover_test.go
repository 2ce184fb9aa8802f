package quorum

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

func TestRecover(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		s.propose("a", putStream("kept"))
		s.await("the stream on all gateways", func() bool { return s.hasStream("a", "kept") && s.hasStream("b", "kept") && s.hasStream("c", "kept") })
		id := s.nodes["a"].q.Image().Site
		old := maps.Clone(s.nodes)
		s.crashAll()

		r, err := Inspect(old["a"].dir)
		if err != nil {
			t.Fatal(err)
		}
		if r.Image.Streams["kept"] == nil {
			t.Fatal("the stream \"kept\" is missing")
		}
		type summary struct {
			Site            string
			Members, Voters int
		}
		got := summary{r.Site, len(r.Members), len(voterNames(r.Servers))}
		want := summary{Site: id, Members: 3, Voters: 3}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("inspection (-want +got):\n%s", diff)
		}
		p := r.Image.Streams["kept"].Partitions[0]
		var insync, others []string
		for _, m := range r.Members {
			if p.InISR(m.ID) {
				insync = append(insync, m.Name)
			} else {
				others = append(others, m.Name)
			}
		}
		if lost := r.Lost(insync[:1]); len(lost) != 0 {
			t.Errorf("lost partitions with %v: got %v, want none", insync, lost)
		}
		if lost := r.Lost(others); !slices.Equal(lost, []metadata.PartitionID{{Stream: "kept"}}) {
			t.Errorf("lost partitions with %v: got %v, want kept/0", others, lost)
		}

		r, err = Recover(old["a"].dir, Server{Name: "a", Address: old["a"].addr}, highWatermarks(0))
		if err != nil || r.NewSite == "" || r.NewSite == id {
			t.Fatalf("got %+v, %v, want a new site ID", r, err)
		}
		s.boot("a", old["a"].addr, old["a"].dir)
		s.propose("a", putStream("after"))
		if img := s.nodes["a"].q.Image(); img.Site != r.NewSite || img.Streams["kept"] == nil || len(img.Members) != 3 {
			t.Errorf("got %+v, want the new site ID %s, 3 members and the stream \"kept\"", img, r.NewSite)
		}

		// A gateway from the old site comes back. It can join only after Forget.
		s.boot("b", old["b"].addr, old["b"].dir)
		s.await("the conflict", func() bool { return s.nodes["a"].q.Status().Conflict != "" && s.nodes["b"].q.Status().Conflict != "" })
		s.nodes["b"].crash()
		if err := Forget(old["b"].dir); err != nil {
			t.Fatal(err)
		}
		s.boot("b", old["b"].addr, old["b"].dir)
		s.await("b to join", func() bool { return s.hasStream("b", "after") })
	})
}

// A promoted standby is the whole site. The previous primary can't take it back, even with a later term.
func TestPromote(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b")
		s.propose("a", putStream("kept"))
		s.await("the stream on the standby", func() bool { return s.hasStream("b", "kept") })
		a, b := s.nodes["a"], s.nodes["b"]
		s.crashAll()
		for i := range 3 {
			s.boot("a", a.addr, a.dir)
			s.propose("a", putStream(fmt.Sprint("alone", i)))
			s.nodes["a"].crash()
		}

		r, err := Recover(b.dir, Server{Name: "b", Address: b.addr}, highWatermarks(7))
		if err != nil || !Supersedes(r.NewSite, r.Site) {
			t.Fatalf("got %+v, %v; want a site ID that supersedes the previous one", r, err)
		}
		primary, _ := r.Image.Member("a")
		missing := metadata.MissingDisk{Logs: primary.Logs(), MinOffsets: 7 * int64(len(r.Image.Streams["kept"].Partitions))}
		r, err = Inspect(b.dir)
		if err := errors.Join(err, controller.ValidateImage(r.Image)); err != nil {
			t.Fatal(err)
		}
		if leader := r.Image.NameOf(r.Image.Streams["kept"].Partitions[0].Leader); leader != "b" || len(r.Members) != 1 {
			t.Errorf("got the leader %s and the members %v, want only b", leader, r.Members)
		}
		if want := []metadata.Loss{{Cause: metadata.LossRecovered, Gateway: "b", Missing: missing}}; !slices.Equal(r.Image.Losses, want) {
			t.Errorf("got the losses %v, want %v", r.Image.Losses, want)
		}

		s.boot("b", b.addr, b.dir)
		s.propose("b", putStream("after"))
		term := s.nodes["b"].q.Status().Term
		s.boot("a", a.addr, a.dir)
		s.propose("a", putStream("returned"))
		time.Sleep(time.Minute)
		if q := s.nodes["b"].q; q.hasDiverged() || q.Status().Term != term {
			t.Errorf("the previous primary has disturbed the new one: %+v", q.Status())
		}
	})
}

func TestSupersedes(t *testing.T) {
	for ids, want := range map[[2]string]bool{
		{"a1-1", "a1"}: true, {"a1-10", "a1-9"}: true, {"a1-2", "a1"}: true,
		{"a1", "a1"}: false, {"a1-1", "a1-1"}: false, {"a1", "a1-1"}: false, {"b2-1", "a1"}: false, {"a1-1", ""}: false,
	} {
		if got := Supersedes(ids[0], ids[1]); got != want {
			t.Errorf("Supersedes(%q, %q) = %t, want %t", ids[0], ids[1], got, want)
		}
	}
}

func TestRecoverWithoutSite(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if _, err := Inspect(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("inspect: got %v, want %v", err, os.ErrNotExist)
	}
	s := openTestStore(t, dir)
	if _, err := Inspect(dir); err == nil {
		t.Error("Inspect opened a store that is in use")
	}
	s.close()
	if _, err := Recover(dir, Server{Name: "a", Address: "a:1"}, highWatermarks(0)); err == nil {
		t.Error("Recover succeeded without a site")
	}
}

func highWatermarks(offset int64) func(metadata.PartitionID) int64 {
	return func(metadata.PartitionID) int64 { return offset }
}
