package warn

import (
	"maps"
	"slices"
	"strings"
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
	return all
}

func TestSiteWarnings(t *testing.T) {
	now := time.Unix(1000, 0)
	h := Health{Now: func() time.Time { return now }}
	j := new(Warner)
	j.Warn(&h, &api.Document{Streams: []api.Stream{{Partitions: []api.Partition{{}}}}})
	if got := codes(&h); got != nil {
		t.Fatalf("without a site: got %v, want no warning", got)
	}
	noSite := &api.Document{Storage: api.Storage{StoreStats: api.StoreStats{FlushSeconds: 3}}}
	j.Warn(&h, noSite)
	now = now.Add(api.ElectionGrace)
	j.Warn(&h, noSite)
	if got := codes(&h); !slices.Equal(got, []api.Code{api.DiskFailing}) {
		t.Fatalf("a slow disk without a site: got %v, want DISK_FAILING", got)
	}
	j.Warn(&h, &api.Document{})
	d := apitest.SiteDocument() // each step changes it
	d.Site.ID, d.Site.Members[2].State = "", api.MemberLeft
	for _, step := range []struct {
		name   string
		change func(d *api.Document)
		want   []api.Code
		detail string
	}{
		{"under-replicated within the grace period", func(d *api.Document) { d.Site.Repaired = 0 }, nil, ""},
		{"under-replicated", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.UnderReplicated}, "1 on c, until it is back or replaced"},
		{"this gateway is out of sync as well", func(d *api.Document) {
			p := &d.Streams[0].Partitions[0]
			p.ISR, p.FetchError = []string{"b"}, "gateway b: its disk is full"
		}, []api.Code{api.UnderReplicated}, "1 on a (gateway b: its disk is full); 1 on c, until it is back or replaced"},
		{"a spare gateway", func(d *api.Document) {
			d.Streams[0].Partitions[0].Replicas = []string{"b", "c"}
			d.Site.ReplaceSeconds, d.Site.Members[2].Since = 900, now.Add(-time.Minute)
		}, []api.Code{api.UnderReplicated}, "1 on c, which other gateways take over in 14m"},
		{"all in sync", func(d *api.Document) { d.Streams[0].Partitions[0].UnderReplicated = false }, nil, ""},
		{"replica is missing records", func(d *api.Document) {
			d.Streams[0].Partitions[0].MissingRecords = &api.MissingRange{First: 70, Last: 79}
		}, []api.Code{api.RecordsUnreadable}, "mqtt/0 offsets 70 to 79"},
		{"replica resumes", func(d *api.Document) { d.Streams[0].Partitions[0].MissingRecords = nil }, nil, ""},
		{"stopped replica", func(d *api.Document) { d.Streams[0].Partitions[0].Stopped = "the leader's epoch fell" }, []api.Code{api.TaskFailed}, "mqtt/0: the leader's epoch fell"},
		{"replica can't be kept", func(d *api.Document) {
			d.Streams[0].Partitions[0].Stopped = ""
			d.Site.ReplicaError = "partition x/0 can't be kept here"
		}, []api.Code{api.TaskFailed}, "partition x/0 can't be kept here"},
		{"records restored", func(d *api.Document) { d.Site.ReplicaError = ""; d.Site.Repaired = 12 }, []api.Code{api.DiskDamaged}, "12 records since the start"},
		{"records to be restored", func(d *api.Document) {
			d.Site.Repaired = 0
			d.Site.Repairing = []api.PendingRepair{{Stream: "mqtt", First: 20, Last: 29, Awaits: []string{"b", "c"}, Reason: "no response"}}
		}, []api.Code{api.RecordsUnreadable}, "mqtt/0 offsets 20 to 29: bring c back; `cistern site remove NAME` if one is permanently gone; waiting for b, which is up but has not sent them (no response)"},
		{"all restored", func(d *api.Document) { d.Site.Repairing = nil }, nil, ""},
		{"messages that wait for an election", func(d *api.Document) {
			d.Streams[0].Unacked = &api.Unacked{Records: 2, OldestSeconds: unackedAfter.Seconds() - 1, Reason: "mqtt/0 has no leader"}
		}, nil, ""},
		{"messages without an acknowledgment", func(d *api.Document) { d.Streams[0].Unacked.OldestSeconds++ }, []api.Code{api.MessagesUnacked}, "2 records of mqtt: mqtt/0 has no leader"},
		{"all acknowledged", func(d *api.Document) { d.Streams[0].Unacked = &api.Unacked{} }, nil, ""},
		{"a gateway dies", func(d *api.Document) { d.Site.Members[2].State = api.MemberDead }, []api.Code{api.GatewayDown}, "c"},
		{"it is suspected only", func(d *api.Document) { d.Site.Members[2].State = api.MemberSuspect }, nil, ""},
		{"it was not seen since the start", func(d *api.Document) { d.Site.Members[2].State = api.MemberUnknown }, []api.Code{api.GatewayDown}, "c"},
		{"it is stopped", func(d *api.Document) { d.Site.Members[2].State = api.MemberLeft }, nil, ""},
		{"no quorum within the grace period", func(d *api.Document) { d.Site.Quorum.HasQuorum, d.Site.Members[0].Address = false, "10.0.0.1:7611" }, nil, ""},
		{"the site port is blocked", func(d *api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}, "a, b are reachable by gossip but not by TCP: allow TCP to and from 10.0.0.1:7611, and check advertise in [site]"},
		{"no majority", func(d *api.Document) { d.Site.Members[1].State = api.MemberLeft }, nil, ""},
		{"no majority after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.SiteNoQuorum}, "reachable: a; voters: a, b, c"},
		{"a voter has lost its data", func(d *api.Document) {
			d.Site.ID, d.Site.Members[0].SiteID, d.Site.Members[1].State = "x", "x", api.MemberAlive
		}, []api.Code{api.SiteNoQuorum}, "reachable: a, b (unable to vote after losing their site metadata: b); voters: a, b, c"},
		{"removed from the site", func(d *api.Document) {
			d.Site.ID, d.Site.Members[0].SiteID, d.Site.Quorum.Removed = "", "", true
		}, []api.Code{api.ListenerDown}, ""},
		{"removed, old metadata", func(d *api.Document) { d.Streams[0].Partitions[0].UnderReplicated = true }, []api.Code{api.ListenerDown}, ""},
		{"site is forming", func(d *api.Document) {
			d.Streams[0].Partitions[0].UnderReplicated, d.Site.Members[1].State = false, api.MemberAlive
			d.Site.Formed, d.Site.Quorum.Removed = false, false
		}, nil, ""},
		{"site is not formed after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.SiteForming}, "2 gateways connected"},
		{"fenced and evacuated", func(d *api.Document) {
			d.Site.Formed, d.Site.Quorum.HasQuorum = true, true
			d.Site.Members[0].Fenced, d.Site.Members[0].Evacuated = true, true
		}, []api.Code{api.Maintenance}, ""},
		{"fenced after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive, api.Maintenance}, ""},
		{"same key, same name", func(d *api.Document) {
			d.Site.Members[0].Fenced, d.Site.Members[0].Evacuated = false, false
			d.Site.Conflict, d.Site.NameConflict = "d of site y", "10.0.0.9"
		}, []api.Code{api.SiteConflict, api.SiteConflict}, "10.0.0.9"},
		{"configuration differs", func(d *api.Document) {
			d.Site.Conflict, d.Site.NameConflict = "", ""
			d.Site.ConfigDiffs = []string{"1", "2", "3", "4", "5", "6", "7"}
		}, []api.Code{api.ConfigInvalid}, "1, 2, 3, 4, 5 and 2 more"},
		{"lost records", func(d *api.Document) {
			d.Site.ConfigDiffs = nil
			d.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 9, Records: 3}, {Stream: "mqtt", Partition: 1, First: 5, Last: 5, Records: 1, Seconds: (8*24*time.Hour - time.Second).Seconds()},
				{Stream: "mqtt", First: 20, Last: 29, Records: 2, Seconds: 60}}
		}, []api.Code{api.RecordsLost}, "5 records of mqtt/0 (offsets 7 to 29; found 0s ago), 1 record of mqtt/1 (offset 5; found 7d23h ago)"},
		{"lost end of the journal", func(d *api.Document) {
			d.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 6, Unknown: 4 << 20}, {Stream: "mqtt", Partition: 1, First: 5, Last: 6, Records: 2, Unknown: 4 << 20}}
		}, []api.Code{api.RecordsLost}, "up to 4.0M of mqtt/0 (from offset 7 on; found 0s ago), 2 records of mqtt/1 (offsets 5 to 6, and up to 4.0M after them; found 0s ago)"},
		{"one lost record", func(d *api.Document) {
			d.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 7, Records: 1}}
		}, []api.Code{api.RecordsLost}, "1 record of mqtt/0 (offset 7; found 0s ago)"},
		{"lost a month ago", func(d *api.Document) { d.Storage.Lost[0].Seconds = 30 * 24 * 3600 }, []api.Code{api.RecordsLost}, "1 record of mqtt/0 (offset 7; found 30d0h ago)"},
		{"loss dismissed", func(d *api.Document) { d.Storage.Lost[0].Dismissed = true }, nil, ""},
		{"dropped records", func(d *api.Document) {
			d.Streams[0].Partitions[0].Dropped, d.Streams[0].Partitions[0].NewlyDropped = 20, 8
		}, []api.Code{api.RecordsLost}, "8 records of mqtt so far"},
		{"drop dismissed", func(d *api.Document) { d.Streams[0].Partitions[0].NewlyDropped = 0 }, nil, ""},
		{"loss on a disk that was replaced since", func(d *api.Document) {
			d.Site.Losses = []metadata.Loss{{Cause: metadata.LossDamaged, Gateway: "b", Records: 4}}
		}, []api.Code{api.RecordsLost}, "4 records on b"},
		{"site's losses dismissed", func(d *api.Document) { d.Site.Losses = nil }, nil, ""},
		{"slow disk within the grace period", func(d *api.Document) {
			m := &d.Site.Members[1]
			m.FlushSeconds, m.QuorumLeader, m.Leads = 4, true, 3
		}, nil, ""},
		{"slow disk after the grace period", func(d *api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.DiskFailing}, "the disk of b takes 4 s to flush, and it leads the quorum and 3 partitions"},
		{"disk replaced", func(d *api.Document) { d.Site.Members[1].FlushSeconds = 0 }, nil, ""},
		{"another gateway not registered yet", func(d *api.Document) { d.Site.Members[1].ID = 0 }, nil, ""},
		{"not registered after the grace period", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}, "at b"},
		{"this gateway not registered", func(d *api.Document) { d.Site.WaitsFor = "open TCP" }, []api.Code{api.GatewayInactive}, "open TCP"},
		{"this gateway can't join its site", func(d *api.Document) { d.Site.Formed = false }, nil, ""},
		{"this gateway can't join its site for long", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.SiteForming}, "open TCP"},
		{"other site key", func(d *api.Document) { d.Site.WaitsFor, d.Site.KeyMismatch = "", []string{"10.0.0.9:7610"} }, []api.Code{api.SiteForming, api.SiteConflict}, "2 gateways connected"},
		{"version too old, within the grace period", func(d *api.Document) {
			d.Site.Members[1].ID, d.Site.Formed, d.Site.KeyMismatch = 2, true, nil
			d.Site.Behind = "at change 7"
		}, nil, ""},
		{"version too old", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}, "the other gateways have a newer version, install it here: at change 7"},
		{"upgraded", func(d *api.Document) { d.Site.Behind = "" }, nil, ""},
		{"metadata not written once", func(d *api.Document) { d.Site.Failure = "no space left" }, nil, ""},
		{"metadata not written", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.GatewayInactive}, "the metadata can't be written, free up space on the disk or replace it: no space left"},
		{"no leader within the grace period", func(d *api.Document) { d.Site.Failure, d.Streams[0].Partitions[1].Leader = "", "" }, nil, ""},
		{"no leader", func(*api.Document) { now = now.Add(api.ElectionGrace) }, []api.Code{api.PartitionLeaderless}, "mqtt/1"},
		{"new leader", func(d *api.Document) { d.Streams[0].Partitions[1].Leader = "a" }, nil, ""},
		{"no leader again", func(d *api.Document) { d.Streams[0].Partitions[1].Leader = "" }, nil, ""},
		{"unclean election", func(d *api.Document) {
			d.Streams[0].Partitions[1].Leader = "c"
			d.Site.Losses = []metadata.Loss{{Cause: metadata.LossUncleanElection, Gateway: "b", Stream: "mqtt"}}
		}, []api.Code{api.RecordsMaybeLost}, "any records of mqtt that only b had before an unclean election"},
		{"a year later", func(*api.Document) { now = now.Add(365 * 24 * time.Hour) }, []api.Code{api.RecordsMaybeLost}, "any records of mqtt that only b had before an unclean election"},
		{"election dismissed", func(d *api.Document) { d.Site.Losses = nil }, nil, ""},
	} {
		step.change(d)
		j.Warn(&h, d)
		if got := codes(&h); !slices.Equal(got, step.want) {
			t.Fatalf("%s: got %v, want %v", step.name, got, step.want)
		}
		if len(step.want) > 0 && h.Active()[0].Detail != step.detail {
			t.Errorf("%s: got detail %q, want %q", step.name, h.Active()[0].Detail, step.detail)
		}
	}
}

// Streams from a gateway's previous site can be drained only by that gateway.
func TestUndrainedOrphans(t *testing.T) {
	for state, want := range map[string]bool{status.UplinkNone: true, status.UplinkDown: false, status.UplinkUp: false} {
		h, d := Health{}, apitest.SiteDocument()
		d.Uplink.State = state
		d.Streams = append(d.Streams, api.Stream{Name: "cistern.orphan.0a1b2c3d.mqtt", Origin: "mqtt", Backlog: api.Backlog{Records: 30}})
		new(Warner).Warn(&h, d)
		i := slices.IndexFunc(h.Active(), func(a api.ActiveWarning) bool { return a.Code == api.ConfigInvalid })
		if (i >= 0) != want || want && h.Active()[i].Detail != "30 records of mqtt, kept as cistern.orphan.0a1b2c3d.mqtt" {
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

// The text about lost records names the gateways that can help, and what the operator should do about each.
func TestRepairTexts(t *testing.T) {
	for _, c := range []struct {
		name string
		m    api.PendingRepair
		want string
	}{
		{"unreachable gateways", api.PendingRepair{Awaits: []string{"b", "c"}, Reason: "r"}, "bring b or c back"},
		{"records that may differ", api.PendingRepair{Unverified: []string{"b", "c"}, Reason: "r"}, "let b or c lead (`cistern site evacuate`"},
		{"both", api.PendingRepair{Awaits: []string{"b"}, Unverified: []string{"c"}, Reason: "r"}, "bring b back; `cistern site remove NAME` if one is permanently gone; let c lead"},
		{"no gateway can help", api.PendingRepair{Reason: "patches are full"}, "patches are full: replace the disk"},
	} {
		c.m.Stream, c.m.First, c.m.Last = "mqtt", 20, 29
		s := api.Site{Repairing: []api.PendingRepair{c.m}}
		if got := repairTexts(&s); len(got) != 1 || !strings.HasPrefix(got[0], "mqtt/0 offsets 20 to 29: "+c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestLinkWarnings(t *testing.T) {
	now := time.Unix(1000, 0)
	h := Health{Now: func() time.Time { return now }}
	s := apitest.SiteDocument().Site
	a, b, dead := &s.Members[0], &s.Members[1], &s.Members[2]
	a.Address, b.Address = "a:7611", "b:7611"
	check := func(want map[api.Code]string) {
		t.Helper()
		checkLinks(&h, s, "a")
		now = now.Add(linkGrace)
		checkLinks(&h, s, "a")
		got := map[api.Code]string{}
		for _, w := range h.Active() {
			got[w.Code] = w.Detail
		}
		if !maps.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	a.Unreachable, dead.Unreachable, dead.UDPBlocked, b.RoundTripSeconds = "c", "a", true, 0.5
	check(nil)
	a.Unreachable, a.DropsLargePackets, b.DropsLargePackets = "b,c", "b", "a"
	check(map[api.Code]string{api.LinkFaulty: "from a to b (b:7611): large packets are dropped", api.LinkFaulty: "from b to a (a:7611)"})
	a.Unreachable, a.DropsLargePackets, b.DropsLargePackets, b.UDPBlocked, b.RoundTripSeconds = "", "", "", true, 1.02
	check(map[api.Code]string{api.LinkFaulty: "between a and b", api.LinkFaulty: "the round trip from a to b takes 1.0 s"})
}

func TestVIPConflictNamesTheHost(t *testing.T) {
	var h Health
	a := &api.VirtualIP{Address: "10.0.0.10", Owner: "a", Conflict: "02:00:00:00:00:01"}
	checkVirtualIP(&h, a)
	const want = "02:00:00:00:00:01 responds for 10.0.0.10, which a holds"
	if got := h.Active(); len(got) != 1 || got[0].Code != api.VIPFaulty || got[0].Detail != want {
		t.Errorf("got %+v, want %s with %q", got, api.VIPFaulty, want)
	}
	a.Conflict = ""
	if checkVirtualIP(&h, a); len(h.Active()) > 0 {
		t.Errorf("got %+v after the conflict, want no warning", h.Active())
	}
}
