package health

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// reportingSite is the site and the upstream of the gateway g.
type reportingSite struct {
	Site
	t           *testing.T
	cfg         Config
	reports     *Reports
	image       *metadata.Image
	incarnation uint64 // of g; 0 until it has registered
	uplink      string
	isRemoved   bool
	rows        map[string]bool // the keys that the upstream has
}

func (s *reportingSite) ID() string                              { return s.image.Site }
func (s *reportingSite) IsStandalone() bool                      { return false }
func (s *reportingSite) Agreed() *metadata.Image                 { return s.image }
func (s *reportingSite) Registration() (metadata.NodeID, uint64) { return 1, s.incarnation }

func (s *reportingSite) Post(_ context.Context, _, key string, value []byte) error {
	s.rows[key] = true
	if value == nil {
		delete(s.rows, key)
	}
	return nil
}

func keyIn(site, gateway string) string { return api.ReportKey("default", gateway, ShortID(site)) }

// newReportingSite returns the site "old", in which g, h and i have reported.
func newReportingSite(t *testing.T) *reportingSite {
	s := &reportingSite{t: t, cfg: newReporter(t).cfg, uplink: status.UplinkUp}
	s.rows = map[string]bool{keyIn("old", "h"): true, keyIn("old", "i"): true}
	s.cfg.Site, s.cfg.Poster, s.cfg.InstanceID, s.cfg.Logger = s, s, "instance", slog.New(slog.DiscardHandler)
	s.restart()
	s.become("old", "disk", "h", "i")
	s.report()
	return s
}

// become registers g with a store ID in a site that has these other members.
func (s *reportingSite) become(site, store string, others ...string) {
	s.incarnation = 2
	s.image = metadata.NewImage()
	s.image.Site = site
	s.image.Members[1] = metadata.Member{ID: 1, Name: "g", StoreID: store, Incarnation: s.incarnation}
	for i, name := range others {
		s.image.Members[metadata.NodeID(i+2)] = metadata.Member{Name: name}
	}
}

func (s *reportingSite) restart() {
	s.incarnation = 0
	s.reports = newReports(&s.cfg, func() *api.Document {
		d := &api.Document{Gateway: api.Gateway{Name: "g", Site: "default", ID: s.cfg.reportID()}, Site: new(api.Site)}
		d.Gateway.PreviousKeys = s.reports.previousKeys(&d.Gateway)
		d.Uplink.State = s.uplink
		d.Site.Quorum.Removed = s.isRemoved
		return d
	})
}

func (s *reportingSite) report() { s.reports.report(s.t.Context(), 0) }

// restartOffline lets g report without an uplink, and restarts it.
func (s *reportingSite) restartOffline() {
	s.uplink = status.UplinkDown
	s.report()
	s.restart()
	s.uplink = status.UplinkUp
}

// The upstream keeps the report of each gateway that may have a backlog, and no other.
func TestUnusedKeysAreDeleted(t *testing.T) {
	g, h, i := keyIn("old", "g"), keyIn("old", "h"), keyIn("old", "i")
	for name, c := range map[string]struct {
		events func(s *reportingSite)
		want   []string
	}{
		"a removal": {func(s *reportingSite) { s.become("old", "disk", "h") }, []string{g, h}},
		"a removal while this gateway is off": {func(s *reportingSite) {
			s.restart()
			s.become("old", "disk", "h")
		}, []string{g, h}},
		"a removal and a restart during an outage": {func(s *reportingSite) {
			s.become("old", "disk", "h")
			s.restartOffline()
			s.become("old", "disk", "h")
		}, []string{g, h}},
		"a report arrives after the tombstone": {func(s *reportingSite) {
			s.become("old", "disk", "h")
			s.report()
			s.rows[i] = true
		}, []string{g, h}},
		"a name returns during an outage": {func(s *reportingSite) {
			s.become("old", "disk", "h")
			s.restartOffline()
			s.become("old", "disk", "h", "i")
		}, []string{g, h, i}},
		"a promotion or a recovery": {func(s *reportingSite) {
			s.restart()
			s.become("new", "disk")
		}, []string{keyIn("new", "g")}},
		"two of them during an outage, and a replacement": {func(s *reportingSite) {
			s.become("new", "disk", "h")
			s.rows[keyIn("new", "h")] = true
			s.restartOffline()
			s.become("newer", "disk", "h")
			s.rows[keyIn("newer", "h")] = true
		}, []string{keyIn("newer", "g"), keyIn("newer", "h")}},
		"a move to another site": {func(s *reportingSite) {
			s.restart()
			s.become("other", "orphaned disk")
		}, []string{keyIn("other", "g"), h, i}},
		"Raft replays old metadata": {func(s *reportingSite) {
			s.become("old", "disk")
			s.restart()
			s.report()
			s.incarnation = 3
		}, []string{g, h, i}},
		"this gateway learns of its removal": {func(s *reportingSite) { s.isRemoved = true }, []string{h, i}},
		"a standalone gateway joins and fails during an outage": {func(s *reportingSite) {
			s.rows["default/j@standalone"] = true
			s.become("old", "disk", "h", "i", "j")
			members, _ := s.reports.currentMembers()
			s.reports.trackMembers(members, []report{{}, {gateway: "j", id: ShortID("old"), previousKeys: []string{"default/j@standalone"}}})
			s.restartOffline()
			s.become("old", "disk", "h", "i")
		}, []string{g, h, i}},
		"it has not joined yet": {func(s *reportingSite) {
			s.rows["default/j@standalone"] = true
			members, _ := s.reports.currentMembers()
			s.reports.trackMembers(members, []report{{}, {gateway: "j", id: "its own", previousKeys: []string{"default/j@standalone"}}})
		}, []string{g, h, i, "default/j@standalone"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newReportingSite(t)
			c.events(s)
			s.report()
			slices.Sort(c.want)
			if diff := cmp.Diff(c.want, slices.Sorted(maps.Keys(s.rows))); diff != "" {
				t.Errorf("keys upstream (-want +got):\n%s", diff)
			}
		})
	}
}

// A new member's key is stored without waiting for the interval, since the site may be recovered before it ends.
func TestNewMemberTriggersReport(t *testing.T) {
	s := newReportingSite(t)
	for step, want := range []int{1, 0} {
		s.reports.checkMembers()
		if got := len(s.reports.urgent); got != want {
			t.Fatalf("check %d: %d reports are due, want %d", step, got, want)
		}
		if want > 0 {
			<-s.reports.urgent
		}
	}
}

// A removed gateway may still respond as if it were a member.
func TestRemovedGatewayStaysRemoved(t *testing.T) {
	s := newReportingSite(t)
	h := &api.Report{Gateway: "h", ID: ShortID("old")}
	if s.reports.isRemoved(h) || s.reports.isRemoved(&api.Report{Gateway: "not joined yet"}) {
		t.Error("a member or a new gateway counts as removed")
	}
	s.become("old", "disk")
	if !s.reports.isRemoved(h) {
		t.Error("a removed gateway's reports are still accepted")
	}
}
