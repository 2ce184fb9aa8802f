package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// siteDocuments returns the documents of gateways a, b and c of one site. alive are those in touch. Each
// document has the backlog of the replicas on its gateway.
func siteDocuments(alive ...string) map[string]*Document {
	names := []string{"a", "b", "c"}
	var members []Member
	for _, name := range names {
		state := MemberDead
		if slices.Contains(alive, name) {
			state = MemberAlive
		}
		members = append(members, Member{Name: name, State: state})
	}
	partition := func(self, leader string, replicas ...string) Partition {
		p := Partition{Backlog: Backlog{OldestSeconds: -1}, Replication: Replication{Leader: leader, Replicas: replicas}}
		if slices.Contains(replicas, self) {
			p.Role, p.Backlog = RoleFollower, Backlog{10, 1000, 7}
		}
		if self == leader {
			p.Role = RoleLeader
		}
		return p
	}
	all := map[string]*Document{}
	for _, name := range alive {
		d := &Document{Gateway: Gateway{Name: name, Site: "plant"}, Site: &Site{Members: slices.Clone(members)}}
		d.Site.Member(name).Self = true
		d.Streams = []Stream{
			{Name: "alarms", Parked: &Parked{Records: 1, Bytes: 100, OldestSeconds: 3}, Partitions: []Partition{
				partition(name, "a", "a", "b", "c"), partition(name, "b", "b", "c", "a"), partition(name, "", "c", "b")}},
			{Name: metadata.TablePrefix + "users", Partitions: []Partition{partition(name, "a", "a", "b", "c")}},
		}
		if name == "b" { // records from its former site
			d.Streams = append(d.Streams, Stream{Name: metadata.ForeignPrefix + "01234567.alarms", Origin: "alarms",
				Partitions: []Partition{partition("b", "b", "b")}})
		}
		all[name] = d
	}
	return all
}

// The reports of the gateways in touch add up to the backlog of their site, each partition once.
func TestReportsSumUp(t *testing.T) {
	for _, c := range []struct {
		alive   []string
		records int64
		leads   int
	}{
		{[]string{"a", "b", "c"}, 3*10 + 10 + 3, 3},
		{[]string{"b", "c"}, 3*10 + 10 + 2, 2}, // before the election of a leader for partition 0
		{[]string{"b"}, 3*10 + 10 + 1, 2},
		{[]string{"a"}, 2*10 + 1, 1}, // no replica of partition 2 is left
	} {
		var sum Backlog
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

// The last report before a stop has only the records that no other gateway has: the others lead its partitions then.
func TestLastReport(t *testing.T) {
	for _, c := range []struct {
		alive   []string
		gateway string
		records int64
	}{
		{[]string{"a", "b", "c"}, "a", 1},
		{[]string{"a", "b", "c"}, "b", 10 + 1}, // 10 were set aside
		{[]string{"a"}, "a", 10 + 1},           // it can't hand partition 0 over
	} {
		if r := NewReport(siteDocuments(c.alive...)[c.gateway], 0); r.Backlog.Records != c.records {
			t.Errorf("%s stops, alive %v: got %d records, want %d", c.gateway, c.alive, r.Backlog.Records, c.records)
		}
	}
}

// Records that wait in memory are not confirmed, so a report has neither their number nor their age.
func TestReportOfUnconfirmedRecords(t *testing.T) {
	r := NewReport(&Document{Streams: []Stream{{Name: "mqtt", Parked: &Parked{Held: 20, OldestSeconds: 13}}}}, time.Minute)
	if want := (Backlog{OldestSeconds: -1}); r.Backlog != want {
		t.Errorf("got the backlog %+v, want %+v", r.Backlog, want)
	}
}

// A report stays small, however long the status is.
func TestReportIsSmall(t *testing.T) {
	d := &Document{Gateway: Gateway{Name: "gw-1", Site: "plant", Version: "1.9.0"}, Health: []ActiveWarning{}}
	for i := range 4 {
		d.Streams = append(d.Streams, Stream{Name: fmt.Sprintf("stream-%d", i), Partitions: make([]Partition, 8)})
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
		d.Streams = append(d.Streams, Stream{Name: fmt.Sprintf("stream-%0190d", i), Partitions: make([]Partition, 1)})
	}
	for _, w := range Warnings {
		d.Health = append(d.Health, ActiveWarning{Warning: w, Detail: strings.Repeat("é", 5000)})
	}
	if n := size(); n > 20_000 {
		t.Errorf("the longest report has %d bytes, want 20,000 at most", n)
	}
	r := NewReport(d, time.Minute)
	if len(r.Streams)+r.MoreStreams != 1004 || len(r.Warnings)+r.MoreWarnings != len(Warnings) {
		t.Errorf("got %d+%d streams and %d+%d warnings, want 1004 and %d in all", len(r.Streams), r.MoreStreams, len(r.Warnings), r.MoreWarnings, len(Warnings))
	}
}

// The example in the documentation has the fields of a report, and each field is explained or in the example.
func TestReportDocs(t *testing.T) {
	text, err := os.ReadFile("REPORT.md")
	await.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "\n## The report\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, example, _ := strings.Cut(section, "```json\n")
	example, _, _ = strings.Cut(example, "```")
	var r Report
	d := json.NewDecoder(strings.NewReader(example))
	d.DisallowUnknownFields()
	await.NoError(t, d.Decode(&r))
	again, err := json.Marshal(&r)
	await.NoError(t, err)
	var short bytes.Buffer
	if err := json.Compact(&short, []byte(example)); err != nil || short.String() != string(again) {
		t.Errorf("the example is\n%s, %v\nthe same report is\n%s", &short, err, again)
	}
	if w := r.Warnings[0]; w.Warning != w.Code.Warning() {
		t.Errorf("the warning of the example is %+v, want %+v", w.Warning, w.Code.Warning())
	}
	for i := range reflect.TypeFor[Report]().NumField() {
		name, _, _ := strings.Cut(reflect.TypeFor[Report]().Field(i).Tag.Get("json"), ",")
		if !strings.Contains(section, `"`+name+`"`) && !strings.Contains(section, "`"+name+"`") {
			t.Errorf("%s is not documented", name)
		}
	}
}

// A stolen gateway may send a giant report, which the others would store and send to the centre.
func TestGiantReport(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", path)
	await.NoError(t, err)
	size := 0
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "%q", strings.Repeat("x", size))
	})}
	defer server.Close()
	go func() { _ = server.Serve(l) }()
	for _, size = range []int{ReportBytesMax - 2, ReportBytesMax - 1} {
		value, err := NewClient(path).Report(t.Context())
		if isAccepted := size+2 <= ReportBytesMax; isAccepted != (err == nil && len(value) == size+2) {
			t.Errorf("%d bytes: got %d bytes, %v", size+2, len(value), err)
		}
	}
}
