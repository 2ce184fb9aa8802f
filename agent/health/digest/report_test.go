package digest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// siteDocuments returns the documents of gateways a, b and c of one site, of which those in alive are
// reachable. Each document has the backlog of its gateway's replicas.
func siteDocuments(alive ...string) map[string]*api.Document {
	names := []string{"a", "b", "c"}
	var members []api.Member
	for _, name := range names {
		state := api.MemberDead
		if slices.Contains(alive, name) {
			state = api.MemberAlive
		}
		members = append(members, api.Member{Name: name, State: state})
	}
	partition := func(self, leader string, replicas ...string) api.Partition {
		p := api.Partition{Backlog: api.Backlog{OldestSeconds: -1}, Replication: api.Replication{Leader: leader, Replicas: replicas}}
		if slices.Contains(replicas, self) {
			p.Role, p.Backlog = api.RoleFollower, api.Backlog{Records: 10, Bytes: 1000, OldestSeconds: 7}
		}
		if self == leader {
			p.Role = api.RoleLeader
		}
		return p
	}
	all := map[string]*api.Document{}
	for _, name := range alive {
		d := &api.Document{Gateway: api.Gateway{Name: name, Site: "plant"}, Site: &api.Site{Members: slices.Clone(members)}}
		d.Site.Member(name).Self = true
		d.Streams = []api.Stream{
			{Name: "alarms", Partitions: []api.Partition{
				partition(name, "a", "a", "b", "c"), partition(name, "b", "b", "c", "a"), partition(name, "", "c", "b")}},
			{Name: metadata.TablePrefix + "users", Partitions: []api.Partition{partition(name, "a", "a", "b", "c")}},
		}
		if name == "b" { // records from its previous site
			d.Streams = append(d.Streams, api.Stream{Name: metadata.OrphanPrefix + "01234567.alarms", Origin: "alarms",
				Partitions: []api.Partition{partition("b", "b", "b")}})
		}
		all[name] = d
	}
	return all
}

// The reports of the reachable gateways add up to the site's backlog, counting each partition once.
func TestReportsSumUp(t *testing.T) {
	for _, c := range []struct {
		alive   []string
		records int64
		leads   int
	}{
		{[]string{"a", "b", "c"}, 3*10 + 10, 3},
		{[]string{"b", "c"}, 3*10 + 10, 2}, // before the election of a leader for partition 0
		{[]string{"b"}, 3*10 + 10, 2},
		{[]string{"a"}, 2 * 10, 1}, // no replica of partition 2 is left
	} {
		var sum api.Backlog
		leads := 0
		for _, d := range siteDocuments(c.alive...) {
			r := NewReport(d, time.Minute)
			if len(r.Streams) != 1 || r.Streams[0].Name != "alarms" || r.Streams[0].Backlog != r.Backlog {
				t.Errorf("alive %v: got the streams %+v of %s, want only alarms with the whole backlog", c.alive, r.Streams, r.Gateway)
			}
			sum.Add(r.Backlog)
			leads += r.Leads
		}
		if sum.Records != c.records || leads != c.leads {
			t.Errorf("alive %v: got %d records and %d led partitions, want %d and %d", c.alive, sum.Records, leads, c.records, c.leads)
		}
	}
}

// The final report at shutdown counts only the records that no other gateway has, because the others take
// over its partitions.
func TestLastReport(t *testing.T) {
	for _, c := range []struct {
		alive   []string
		gateway string
		records int64
	}{
		{[]string{"a", "b", "c"}, "a", 0},
		{[]string{"a", "b", "c"}, "b", 10}, // 10 are orphaned
		{[]string{"a"}, "a", 10},           // it can't hand partition 0 over
	} {
		if r := NewReport(siteDocuments(c.alive...)[c.gateway], 0); r.Backlog.Records != c.records {
			t.Errorf("%s stops, alive %v: got %d records, want %d", c.gateway, c.alive, r.Backlog.Records, c.records)
		}
	}
}

// A report stays small, however long the status is.
func TestReportIsSmall(t *testing.T) {
	d := &api.Document{Gateway: api.Gateway{Name: "gw-1", Site: "plant", Version: "1.9.0"}, Health: []api.ActiveWarning{}}
	for i := range 4 {
		d.Streams = append(d.Streams, api.Stream{Name: fmt.Sprintf("stream-%d", i), Partitions: make([]api.Partition, 8)})
	}
	size := func() int {
		b, err := json.Marshal(NewReport(d, time.Minute))
		await.NoError(t, err)
		return len(b)
	}
	if n := size(); n > 1000 {
		t.Errorf("the report of a healthy gateway with 4 streams has %d bytes, want 1000 at most", n)
	}
	for i := range 1000 {
		d.Streams = append(d.Streams, api.Stream{Name: fmt.Sprintf("stream-%0190d", i), Partitions: make([]api.Partition, 1)})
	}
	for _, w := range api.Definitions {
		d.Health = append(d.Health, api.ActiveWarning{Warning: w.Warning, Detail: strings.Repeat("é", 5000)})
	}
	if n := size(); n > 20_000 {
		t.Errorf("the longest report has %d bytes, want 20,000 at most", n)
	}
	r := NewReport(d, time.Minute)
	if len(r.Streams)+r.MoreStreams != 1004 || len(r.Warnings)+r.MoreWarnings != len(api.Definitions) {
		t.Errorf("got %d+%d streams and %d+%d warnings, want 1004 and %d in all", len(r.Streams), r.MoreStreams, len(r.Warnings), r.MoreWarnings, len(api.Definitions))
	}
}
