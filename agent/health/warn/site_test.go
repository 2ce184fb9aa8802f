package warn

import (
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/api/apitest"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

func codes(h *Health) []api.Code {
	var all []api.Code
	for _, a := range h.Active() {
		all = append(all, a.Code)
	}
	return slices.Compact(all)
}

// with updates h from a document alone.
func (h *Health) with(d *api.Document) { h.Update(&Facts{Document: d}) }

// TestSiteWarnings checks when warnings begin and end. TestMessages in package fleet has their texts.
func TestSiteWarnings(t *testing.T) {
	now := time.Unix(1000, 0)
	h := Health{Now: func() time.Time { return now }}
	h.with(&api.Document{Streams: []api.Stream{{Partitions: []api.Partition{{}}}}})
	if got := codes(&h); got != nil {
		t.Fatalf("without a site: got %v, want no warning", got)
	}
	noSite := &api.Document{Storage: api.Storage{StoreStats: api.StoreStats{FlushSeconds: 3}}}
	h.with(noSite)
	now = now.Add(api.ElectionGrace)
	h.with(noSite)
	if got := codes(&h); !slices.Equal(got, []api.Code{api.DiskFailing}) {
		t.Fatalf("a slow disk without a site: got %v, want DISK_FAILING", got)
	}
	h.with(&api.Document{})
	d := apitest.SiteDocument() // each step changes it
	d.Site.ID, d.Site.Members[2].State = "", api.MemberLeft
	for _, step := range []struct {
		name   string
		change func(d *api.Document)
		want   []api.Code
	}{
		{"under-replicated within the grace period", func(d *api.Document) { d.Site.Repaired = 0 }, nil},
		{"under-replicated", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.UnderReplicated}},
		{"this gateway is out of sync as well", func(d *api.Document) {
			p := &d.Streams[0].Partitions[0]
			p.ISR, p.FetchError = []string{"b"}, "gateway b: its disk is full"
		}, []api.Code{api.UnderReplicated}},
		{"a spare gateway", func(d *api.Document) {
			d.Streams[0].Partitions[0].Replicas = []string{"b", "c"}
			d.Site.ReplaceSeconds, d.Site.Members[2].Since = 900, now.Add(-time.Minute)
		}, []api.Code{api.UnderReplicated}},
		{"all in sync", func(d *api.Document) { d.Streams[0].Partitions[0].UnderReplicated = false }, nil},
		{"replica is missing records", func(d *api.Document) {
			d.Streams[0].Partitions[0].MissingRecords = &api.MissingRange{First: 70, Last: 79}
		}, []api.Code{api.RecordsUnreadable}},
		{"replica resumes", func(d *api.Document) { d.Streams[0].Partitions[0].MissingRecords = nil }, nil},
		{"stopped replica", func(d *api.Document) { d.Streams[0].Partitions[0].Stopped = "the leader's epoch fell" }, []api.Code{api.TaskFailed}},
		{"replica can't be kept", func(d *api.Document) {
			d.Streams[0].Partitions[0].Stopped = ""
			d.Site.ReplicaError = "partition x/0 can't be kept here"
		}, []api.Code{api.TaskFailed}},
		{"records restored", func(d *api.Document) { d.Site.ReplicaError = ""; d.Site.Repaired = 12 }, []api.Code{api.DiskDamaged}},
		{"records to be restored", func(d *api.Document) {
			d.Site.Repaired = 0
			d.Site.Repairing = []api.PendingRepair{{Stream: "mqtt", First: 20, Last: 29, Awaits: []string{"b", "c"}, Reason: "no response"}}
		}, []api.Code{api.RecordsUnreadable}},
		{"all restored", func(d *api.Document) { d.Site.Repairing = nil }, nil},
		{"messages that wait for an election", func(d *api.Document) {
			d.Streams[0].Unacked = &api.Unacked{Records: 2, OldestSeconds: api.ElectionGrace.Seconds() - 1, Reason: "mqtt/0 has no leader"}
		}, nil},
		{"messages without an acknowledgment", func(d *api.Document) { d.Streams[0].Unacked.OldestSeconds++ }, []api.Code{api.MessagesUnacked}},
		{"all acknowledged", func(d *api.Document) { d.Streams[0].Unacked = &api.Unacked{} }, nil},
		{"a gateway dies", func(d *api.Document) { d.Site.Members[2].State = api.MemberDead }, []api.Code{api.GatewayDown}},
		{"it is suspected only", func(d *api.Document) { d.Site.Members[2].State = api.MemberSuspect }, nil},
		{"it was not seen since the start", func(d *api.Document) { d.Site.Members[2].State = api.MemberUnknown }, []api.Code{api.GatewayDown}},
		{"it is stopped", func(d *api.Document) { d.Site.Members[2].State = api.MemberLeft }, nil},
		{"no quorum within the grace period", func(d *api.Document) { d.Site.Quorum.HasQuorum, d.Site.Members[0].Address = false, "10.0.0.1:7611" }, nil},
		{"the site port is blocked", func(d *api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}},
		{"no majority", func(d *api.Document) { d.Site.Members[1].State = api.MemberLeft }, nil},
		{"no majority after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.SiteNoQuorum}},
		{"a voter has lost its data", func(d *api.Document) {
			d.Site.ID, d.Site.Members[0].SiteID, d.Site.Members[1].State = "x", "x", api.MemberAlive
		}, []api.Code{api.SiteNoQuorum}},
		{"removed from the site", func(d *api.Document) {
			d.Site.ID, d.Site.Members[0].SiteID, d.Site.Quorum.Removed = "", "", true
		}, []api.Code{api.ListenerDown}},
		{"removed, old metadata", func(d *api.Document) { d.Streams[0].Partitions[0].UnderReplicated = true }, []api.Code{api.ListenerDown}},
		{"site is forming", func(d *api.Document) {
			d.Streams[0].Partitions[0].UnderReplicated, d.Site.Members[1].State = false, api.MemberAlive
			d.Site.Formed, d.Site.Quorum.Removed = false, false
		}, nil},
		{"site is not formed after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.SiteForming}},
		{"fenced and evacuated", func(d *api.Document) {
			d.Site.Formed, d.Site.Quorum.HasQuorum = true, true
			d.Site.Members[0].Fenced, d.Site.Members[0].Evacuated = true, true
		}, []api.Code{api.Maintenance}},
		{"fenced after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive, api.Maintenance}},
		{"same key, same name", func(d *api.Document) {
			d.Site.Members[0].Fenced, d.Site.Members[0].Evacuated = false, false
			d.Site.Conflict, d.Site.NameConflict = "d of site y", "10.0.0.9"
		}, []api.Code{api.SiteConflict}},
		{"configuration differs", func(d *api.Document) {
			d.Site.Conflict, d.Site.NameConflict = "", ""
			d.Site.ConfigDiffs = []string{"1", "2", "3", "4", "5", "6", "7"}
		}, []api.Code{api.ConfigInvalid}},
		{"lost records", func(d *api.Document) {
			d.Site.ConfigDiffs = nil
			d.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 9, Records: 3}, {Stream: "mqtt", Partition: 1, First: 5, Last: 5, Records: 1, Seconds: (8*24*time.Hour - time.Second).Seconds()},
				{Stream: "mqtt", First: 20, Last: 29, Records: 2, Seconds: 60}}
		}, []api.Code{api.RecordsLost}},
		{"lost end of the journal", func(d *api.Document) {
			d.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 6, Unknown: 4 << 20}, {Stream: "mqtt", Partition: 1, First: 5, Last: 6, Records: 2, Unknown: 4 << 20}}
		}, []api.Code{api.RecordsLost, api.RecordsMaybeLost}},
		{"one lost record", func(d *api.Document) {
			d.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 7, Records: 1}}
		}, []api.Code{api.RecordsLost}},
		{"lost a month ago", func(d *api.Document) { d.Storage.Lost[0].Seconds = 30 * 24 * 3600 }, []api.Code{api.RecordsLost}},
		{"loss dismissed", func(d *api.Document) { d.Storage.Lost[0].Dismissed = true }, nil},
		{"dropped records", func(d *api.Document) {
			d.Streams[0].Partitions[0].Dropped, d.Streams[0].Partitions[0].NewlyDropped = 20, 8
		}, []api.Code{api.RecordsLost}},
		{"drop dismissed", func(d *api.Document) { d.Streams[0].Partitions[0].NewlyDropped = 0 }, nil},
		{"loss on a disk that was replaced since", func(d *api.Document) {
			d.Site.Losses = []metadata.Loss{{Cause: metadata.LossDamaged, Gateway: "b", Records: 4}}
		}, []api.Code{api.RecordsLost}},
		{"site's losses dismissed", func(d *api.Document) { d.Site.Losses = nil }, nil},
		{"slow disk within the grace period", func(d *api.Document) {
			m := &d.Site.Members[1]
			m.FlushSeconds, m.QuorumLeader, m.Leads = 4, true, 3
		}, nil},
		{"slow disk after the grace period", func(d *api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.DiskFailing}},
		{"disk replaced", func(d *api.Document) { d.Site.Members[1].FlushSeconds = 0 }, nil},
		{"another gateway not registered yet", func(d *api.Document) { d.Site.Members[1].ID = 0 }, nil},
		{"not registered after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}},
		{"this gateway not registered", func(d *api.Document) { d.Site.WaitsFor = "open TCP" }, []api.Code{api.GatewayInactive}},
		{"this gateway can't join its site", func(d *api.Document) { d.Site.Formed = false }, nil},
		{"this gateway can't join its site for long", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.SiteForming}},
		{"other site key", func(d *api.Document) { d.Site.WaitsFor, d.Site.KeyMismatch = "", []string{"10.0.0.9:7610"} }, []api.Code{api.SiteForming, api.SiteConflict}},
		{"version too old, within the grace period", func(d *api.Document) {
			d.Site.Members[1].ID, d.Site.Formed, d.Site.KeyMismatch = 2, true, nil
			d.Site.Behind = "at change 7"
		}, nil},
		{"version too old", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}},
		{"upgraded", func(d *api.Document) { d.Site.Behind = "" }, nil},
		{"metadata not written once", func(d *api.Document) { d.Site.Failure = "no space left" }, nil},
		{"metadata not written", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}},
		{"no leader within the grace period", func(d *api.Document) { d.Site.Failure, d.Streams[0].Partitions[1].Leader = "", "" }, nil},
		{"no leader", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.PartitionLeaderless}},
		{"new leader", func(d *api.Document) { d.Streams[0].Partitions[1].Leader = "a" }, nil},
		{"no leader again", func(d *api.Document) { d.Streams[0].Partitions[1].Leader = "" }, nil},
		{"unclean election", func(d *api.Document) {
			d.Streams[0].Partitions[1].Leader = "c"
			d.Site.Losses = []metadata.Loss{{Cause: metadata.LossUncleanElection, Gateway: "b", Stream: "mqtt"}}
		}, []api.Code{api.RecordsMaybeLost}},
		{"a year later", func(*api.Document) { now = now.Add(365 * 24 * time.Hour) }, []api.Code{api.RecordsMaybeLost}},
		{"election dismissed", func(d *api.Document) { d.Site.Losses = nil }, nil},
	} {
		step.change(d)
		h.with(d)
		if got := codes(&h); !slices.Equal(got, step.want) {
			t.Fatalf("%s: got %v, want %v", step.name, got, step.want)
		}
	}
}

// Streams from a gateway's previous site can be drained only by that gateway.
func TestUndrainedOrphans(t *testing.T) {
	for state, want := range map[string]bool{status.UplinkNone: true, status.UplinkDown: false, status.UplinkUp: false} {
		h, d := Health{}, apitest.SiteDocument()
		d.Uplink.State = state
		d.Streams = append(d.Streams, api.Stream{Name: "cistern.orphan.0a1b2c3d.mqtt", Origin: "mqtt", Backlog: api.Backlog{Records: 30}})
		h.with(d)
		i := slices.IndexFunc(h.Active(), func(a api.ActiveWarning) bool { return a.Code == api.ConfigInvalid })
		if (i >= 0) != want {
			t.Errorf("uplink %s: got %+v, want CONFIG_INVALID: %t", state, h.Active(), want)
		}
	}
}

// TestNoMajority checks that a gateway that has just started does not report a lost majority, since it has
// not heard from the others yet. Admin requests then wait instead of failing.
func TestNoMajority(t *testing.T) {
	for name, test := range map[string]struct {
		state  string
		since  time.Duration // ago
		voters []string
		lost   bool
	}{
		"others are dead":       {api.MemberDead, time.Hour, []string{"a", "b", "c"}, true},
		"raft is not running":   {api.MemberDead, time.Hour, nil, false},
		"others are not known":  {api.MemberUnknown, 0, []string{"a", "b", "c"}, false},
		"others were not found": {api.MemberUnknown, time.Hour, []string{"a", "b", "c"}, true},
		"others are alive":      {api.MemberAlive, time.Hour, []string{"a", "b", "c"}, false},
	} {
		s := apitest.SiteDocument().Site
		s.Quorum = api.Quorum{Voters: test.voters}
		for i := range s.Members[1:] {
			s.Members[1+i].State, s.Members[1+i].Since = test.state, time.Now().Add(-test.since)
		}
		if got := s.NoMajority(); (got != "") != test.lost {
			t.Errorf("%s: got %q, want a reason: %v", name, got, test.lost)
		}
	}
}

func TestLinkWarnings(t *testing.T) {
	now := time.Unix(1000, 0)
	h := Health{Now: func() time.Time { return now }}
	s := apitest.SiteDocument().Site
	a, b, dead := &s.Members[0], &s.Members[1], &s.Members[2]
	a.Address, b.Address = "a:7611", "b:7611"
	a.Unreachable, dead.Unreachable, dead.UDPBlocked, b.RoundTripSeconds = "c", "a", true, 0.5
	for i, want := range []bool{false, false, false, true} {
		if i == 2 {
			a.Unreachable = "b"
		}
		h.with(&api.Document{Site: s})
		if got := h.HasOwn(api.LinkFaulty); got != want {
			t.Errorf("step %d: got %+v, want %s: %t", i, h.Active(), api.LinkFaulty, want)
		}
		now = now.Add(linkGrace)
	}
}
