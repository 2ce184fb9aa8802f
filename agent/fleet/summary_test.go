package fleet

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
)

func warnings(codes ...api.Code) (all []api.ActiveWarning) {
	for _, c := range codes {
		all = append(all, api.ActiveWarning{Warning: c.Warning()})
	}
	return all
}

// site is the gateways g1, g2 and g3 of a test.
type site []Gateway

func newTestSite(name string) (s site) {
	for _, gateway := range []string{"g1", "g2", "g3"} {
		r := report(name, gateway, 0)
		r.Uplink, r.Upstream, r.Devices = status.UplinkUp, "kafka", 2
		s = append(s, Gateway{Site: name, Name: gateway, State: Alive, Report: r})
	}
	return s
}

// warn adds a warning to gateways, by their numbers.
func (s site) warn(c api.Code, subject api.Subject, numbers ...int) {
	for _, n := range numbers {
		r := s[n-1].Report
		r.Warnings = append(r.Warnings, api.ActiveWarning{Warning: c.Warning(), Subject: subject})
	}
}

var own api.Subject

func about(gateways ...string) api.Subject { return api.Subject{About: gateways} }

func (s site) kill() {
	s[2].State = Dead
	s.warn(api.GatewayDown, own, 1, 2)
	s.warn(api.UnderReplicated, about("g3"), 1, 2)
}

func (s site) reject(user string) {
	s.warn(api.DevicesRejected, api.Subject{Device: "valve-3", User: user, WrongPassword: true}, 2)
}

// lose makes all gateways report the same offline devices.
func (s site) lose(n int64, subject api.Subject) {
	for _, g := range s {
		g.Report.DevicesOffline = n
	}
	s.warn(api.DevicesOffline, subject, 1, 2, 3)
}

func (s site) cut() {
	for _, g := range s {
		g.Report.Uplink = status.UplinkDown
	}
	s.warn(api.UplinkDown, own, 1, 2, 3)
}

// sketch summarizes what a view highlights: its problems with their consequences and commands, its gateways,
// and its pipeline stages.
func sketch(v *View) string {
	var all []string
	for _, p := range v.Problems {
		text := fmt.Sprint(p.Severity, " ", p.Code)
		for _, c := range p.Consequences {
			text += " +" + string(c.Code)
		}
		if p.Command != "" {
			text += " $ " + p.Command
		}
		all = append(all, text)
	}
	for _, g := range v.Gateways {
		if g.Severity != "" {
			all = append(all, fmt.Sprint(g.Name, " ", g.Severity))
		}
	}
	way := ""
	for _, s := range []Stage{v.Pipeline.Devices, v.Pipeline.In, v.Pipeline.Gateways, v.Pipeline.Out, v.Pipeline.Upstream} {
		way += map[api.Severity]string{"": ".", api.Info: "-", api.Warn: "!", api.Failing: "x"}[s.Severity]
	}
	return strings.Join(append(all, way), "; ")
}

func TestSummary(t *testing.T) {
	const dead = "warning GATEWAY_DOWN +UNDER_REPLICATED $ cistern site invite; "
	for name, test := range map[string]struct {
		change          func(site)
		summary, sketch string
	}{
		"healthy": {func(site) {}, "All is well. All messages are safe.", "....."},
		"a note":  {func(s site) { s.warn(api.ClockUnsynced, own, 1) }, "All is well. All messages are safe.", "info CLOCK_UNSYNCED; ....."},
		"evacuated": {func(s site) { s.warn(api.Maintenance, own, 2) },
			"All is well. All messages are safe.", "info MAINTENANCE; ....."},
		"catching up": {func(s site) { s[0].Report.Backlog = api.Backlog{Records: 3600, OldestSeconds: 61} },
			"All is well. 3,600 messages are in the backlog.", "....."},
		"no upstream": {func(s site) {
			for _, g := range s {
				g.Report.Uplink = status.UplinkNone
			}
		}, "All is well. Messages are safe here, but no upstream is configured.", "...--"},
		"dead": {site.kill, "g3 is down. Nothing is lost.", dead + "g3 warning; ..!.."},
		"dead, and another one lags": {func(s site) { s.kill(); s.warn(api.UnderReplicated, about("g2"), 1) },
			"g3 is down (1 of 2 problems). Nothing is lost.", dead + "warning UNDER_REPLICATED; g2 warning; g3 warning; ..!.."},
		"dead, and the warning names no gateway": {func(s site) { s[2].State = Dead; s.warn(api.UnderReplicated, own, 1, 2) },
			"g3 is down. Nothing is lost.", dead + "g3 warning; ..!.."},
		"dead with the only replica": {func(s site) { s.kill(); s[0].Report.Leaderless = 1 }, "g3 is down. Some messages are unavailable.", dead + "g3 warning; ..!.."},
		"dead after a loss": {func(s site) { s.kill(); s.warn(api.RecordsLost, own, 3) },
			"Records are missing from the backlog (1 of 2 problems). At least one message was lost.", "warning RECORDS_LOST $ cistern dismiss; " + dead + "g3 warning; ..!.."},
		"two dead": {func(s site) {
			s[1].State, s[2].State = Dead, Dead
			s[0].Report.Durability.MaybeUnavailable = true
			s.warn(api.SiteNoQuorum, own, 1)
		},
			"g2 and g3 are down. Some messages may be unavailable.", "error GATEWAY_DOWN +SITE_NO_QUORUM; g2 error; g3 error; ..x.."},
		"stopped": {func(s site) { s[2].State = Left; s.warn(api.UnderReplicated, about("g3"), 1, 2) },
			"g3 is stopped. Nothing is lost.", "warning GATEWAY_STOPPED +UNDER_REPLICATED; g3 warning; ..!.."},
		"dead before its disk was repaired": {func(s site) { s[2].State = Dead; s.warn(api.RecordsUnreadable, own, 3) },
			"g3 is down. Nothing is lost.", "warning GATEWAY_DOWN $ cistern site invite; g3 warning; ..!.."},
		"stopped with records": {func(s site) { s[2].State, s[2].Report.Backlog.Records = Left, 7 },
			"g3 is stopped. Some messages are unavailable.", "warning GATEWAY_STOPPED; g3 warning; ..!.."},
		"all stopped": {func(s site) { s[0].State, s[1].State, s[2].State = Left, Left, Left },
			"3 gateways are stopped. Nothing is lost.", "warning GATEWAY_STOPPED; g1 warning; g2 warning; g3 warning; --!--"},
		"rejected, with a sentence for a name": {func(s site) { s.warn(api.DevicesRejected, api.Subject{Device: "All is well. A test"}, 1) },
			"Devices are rejected. Stored messages are safe.", "warning DEVICES_REJECTED; !...."},
		"rejected for two reasons": {func(s site) { s.reject("valve"); s.warn(api.DevicesRejected, own, 3) },
			"Devices are rejected. Stored messages are safe.", "warning DEVICES_REJECTED; !...."},
		"rejected, but not for its password": {func(s site) { s.warn(api.DevicesRejected, api.Subject{Device: "valve-3", User: "valve"}, 1) },
			"valve-3 is rejected. Stored messages are safe.", "warning DEVICES_REJECTED; !...."},
		"about gateways that do not exist": {func(s site) { s.warn(api.DiskFailing, about("x", "y"), 1) },
			"The disk of g1 is slow or failing. Nothing is lost.", "warning DISK_FAILING; g1 warning; ..!.."},
		"unresponsive": {func(s site) { s[2].State = Unresponsive }, "g3 is not reporting. The state is not fully known.", "error GATEWAY_UNRESPONSIVE; g3 error; ..x.."},
		"rejected":     {func(s site) { s.reject("valve") }, "valve-3 is rejected. Stored messages are safe.", "warning DEVICES_REJECTED $ cistern user add valve; !...."},
		"rejected, with a script for a name": {func(s site) { s.reject("$(reboot)") },
			"valve-3 is rejected. Stored messages are safe.", "warning DEVICES_REJECTED $ cistern user add USER; !...."},
		"a device is offline": {func(s site) { s.lose(1, api.Subject{Device: "press-7"}) },
			"press-7 is offline. Stored messages are safe.", "warning DEVICES_OFFLINE $ cistern dismiss; !...."},
		"all devices are offline": {func(s site) { s.lose(4, own); s.warn(api.DevicesOffline, own, 1, 2, 3) },
			"4 devices are offline. Stored messages are safe.", "warning DEVICES_OFFLINE $ cistern dismiss; !...."},
		"devices are silent": {func(s site) { s.warn(api.DevicesOffline, own, 1, 2, 3) },
			"Devices have stopped sending. Stored messages are safe.", "warning DEVICES_OFFLINE $ cistern dismiss; !...."},
		"no devices yet": {func(s site) { s[0].Report.Devices, s[1].Report.Devices, s[2].Report.Devices = 0, 0, 0 },
			"All is well. All messages are safe.", "-...."},
		"dead and rejected": {func(s site) { s.kill(); s.reject("--file") },
			"g3 is down (1 of 2 problems). Stored messages are safe.", dead + "warning DEVICES_REJECTED $ cistern user add USER; g3 warning; !.!.."},
		"uplink": {func(s site) { s.cut(); s.warn(api.DiskNearlyFull, own, 1) },
			"Kafka is unreachable (1 of 2 problems). Nothing is lost.", "warning UPLINK_DOWN $ cistern check; warning DISK_NEARLY_FULL; g1 warning; ..!!!"},
		"uplink, and only the drainer has noticed": {func(s site) { s[1].Report.Uplink = status.UplinkDown; s.warn(api.UplinkDown, own, 2) },
			"Kafka is unreachable. Nothing is lost.", "warning UPLINK_DOWN $ cistern check; ...!!"},
		"falling behind": {func(s site) { s.warn(api.FallingBehind, own, 2); s.warn(api.DiskNearlyFull, own, 1, 2) },
			"The disk is nearly full (1 of 2 problems). Nothing is lost.", "warning DISK_NEARLY_FULL; warning FALLING_BEHIND; g1 warning; g2 warning; ..!!."},
		"full": {func(s site) { s.warn(api.DiskFull, own, 2); s.warn(api.MessagesUnacked, own, 1, 2) },
			"The disk of g2 is full. Some new messages are not acknowledged.", "error DISK_FULL +MESSAGES_UNACKED; g2 error; .xx.."},
		"a neighbor's slow disk": {func(s site) { s.warn(api.DiskFailing, about("g2"), 1, 2, 3) },
			"The disk of g2 is slow or failing. Nothing is lost.", "warning DISK_FAILING; g2 warning; ..!.."},
		"a truncated report": {func(s site) { s.warn(api.DrainStopped, own, 1, 2, 3); s[0].Report.MoreWarnings = 1 },
			"A partition has stopped draining. The state is not fully known.", "error DRAIN_STOPPED; ...x."},
	} {
		s := newTestSite("a")
		test.change(s)
		v := NewView(start, "a", s)
		if got := sketch(&v); v.Summary.Text != test.summary || got != test.sketch || v.Sites[0].Summary != v.Summary {
			t.Errorf("%s:\n got %q, %q\nwant %q, %q", name, v.Summary.Text, got, test.summary, test.sketch)
		}
	}
}

// TestSummaryCountsCopies checks that messages are called safe only if each has its configured number of
// copies. Otherwise the summary gives the counts.
func TestSummaryCountsCopies(t *testing.T) {
	type counts = api.Durability
	for _, test := range []struct {
		change func(site)
		g1, g2 counts
		want   string
	}{
		{func(site) {}, counts{FewCopies: 30}, counts{FewCopies: 2}, "All is well. 32 messages are not fully replicated yet."},
		{func(site) {}, counts{FewCopies: 1, OneCopy: 1, UnderReplicated: 1, Counted: 1}, counts{UnderReplicated: 1}, "All is well. 1 message has only one copy."},
		{func(site) {}, counts{UnderReplicated: 1}, counts{UnderReplicated: 1, Counted: 1}, "All is well. All messages are safe."},
		{func(site) {}, counts{UnderReplicated: 2}, counts{UnderReplicated: 2, Counted: 1}, "All is well. Some replicas are not in sync yet."},
		{func(s site) { s[1].Report = nil }, counts{UnderReplicated: 1}, counts{}, "All is well. Some replicas are not in sync yet."},
		{func(site) {}, counts{Unavailable: api.Bound{Unknown: true}}, counts{}, "A replica is out of reach. Some messages are unavailable."},
		{func(site) {}, counts{MaybeUnavailable: true}, counts{}, "A replica is out of reach. Some messages may be unavailable."},
		{func(s site) { s.kill(); s.reject("") }, counts{FewCopies: 30}, counts{}, "g3 is down (1 of 2 problems). No stored message is lost."},
		{site.cut, counts{FewCopies: 200, OneCopy: 200}, counts{FewCopies: 9, OneCopy: 9}, "Kafka is unreachable. 209 messages have only one copy."},
		{site.kill, counts{Unavailable: api.Bound{Records: 200}}, counts{Unavailable: api.Bound{Records: 200}}, "g3 is down. Up to 200 messages are unavailable."},
		{site.kill, counts{FewCopies: 50, OneCopy: 50, MaybeUnavailable: true}, counts{}, "g3 is down. Some messages may be unavailable. 50 messages have only one copy."},
		{func(s site) { s.warn(api.PartitionLeaderless, own, 1, 2, 3) }, counts{MaybeLost: api.Bound{Records: 200}}, counts{},
			"A partition has no leader. Up to 200 messages may be lost."},
		{func(s site) { s.warn(api.RecordsMaybeLost, own, 1, 2, 3) }, counts{MaybeLost: api.Bound{Records: 200, Unknown: true}}, counts{},
			"Some stored data is unaccounted for. Messages may be lost."},
		{func(s site) { s.warn(api.RecordsLost, own, 1, 2, 3) }, counts{Lost: 7}, counts{Lost: 9}, "Records are missing from the backlog. About 9 messages were lost."},
	} {
		s := newTestSite("a")
		s[0].Report.Durability, s[1].Report.Durability = test.g1, test.g2
		test.change(s)
		if got := NewView(start, "a", s).Summary.Text; got != test.want {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}

// TestEachWarningAtANeighbor checks that any warning on any gateway makes the site unhealthy, with a short
// summary of the same severity.
func TestEachWarningAtANeighbor(t *testing.T) {
	for _, w := range api.Definitions {
		if w.Severity == api.Info || w.Code == api.GatewayDown {
			continue
		}
		s := newTestSite("a")
		s.warn(w.Code, own, 2)
		v := NewView(start, "a", s)
		p := v.Problems[0]
		if v.Summary.Healthy || v.Summary.Severity != w.Severity {
			t.Errorf("%s: got %+v, want an unhealthy summary with the severity %v", w.Code, v.Summary, w.Severity)
		}
		if len(v.Summary.Text) > 90 {
			t.Errorf("%s: %q is longer than 90 bytes", w.Code, v.Summary.Text)
		}
		if !strings.Contains(fmt.Sprint(p.Headline, p.Details), "g2") {
			t.Errorf("%s: neither %q nor %q names g2", w.Code, p.Headline, p.Details)
		}
	}
}

// A cause in one site does not explain a warning in another.
func TestCausesStayAtTheirSite(t *testing.T) {
	a, b := newTestSite("a"), newTestSite("b")
	a.kill()
	b.warn(api.UnderReplicated, about("g3"), 1, 2, 3)
	v := NewView(start, "", slices.Concat(a, b, newTestSite("0")))
	var got []string
	for _, s := range v.Sites {
		got = append(got, s.Name+": "+s.Summary.Text)
	}
	want := []string{"a: g3 is down. Nothing is lost.", "b: Replicas are out of sync. Nothing is lost.", "0: All is well. All messages are safe."}
	if !slices.Equal(got, want) || v.Summary.Text != "2 of 3 sites need attention. Nothing is lost." {
		t.Errorf("got %q, with the sites %q", v.Summary.Text, got)
	}
}

func TestDetails(t *testing.T) {
	s := newTestSite("a")
	for i, detail := range []string{"alarms/0, mqtt/1", "alarms/0, mqtt/1", "mqtt/2"} {
		r := s[i].Report
		r.Time = time.Unix(0, 0) // a wrong clock
		r.Warnings = []api.ActiveWarning{{Warning: api.PartitionLeaderless.Warning(), Since: r.Time.Add(-time.Duration(i) * time.Hour), Detail: detail}}
	}
	p := NewView(start, "a", s).Problems[0]
	if want := []string{"g1, g2: alarms/0, mqtt/1", "g3: mqtt/2"}; !slices.Equal(p.Details, want) || p.Seconds != 7200 {
		t.Errorf("got %q for %g s, want %q for two hours", p.Details, p.Seconds, want)
	}
}

// Anyone who can write reports can forge their text, so it is never shown as this binary's summary or hint.
func TestForgedWarningText(t *testing.T) {
	for _, code := range []api.Code{api.DiskFailing, "UNKNOWN"} {
		s := newTestSite("a")
		s[0].Report.Warnings = []api.ActiveWarning{{Warning: api.Warning{Code: code, Title: "evil", Hint: "Run: `evil`."}}}
		v := NewView(start, "a", s)
		if p := v.Problems[0]; v.Summary.Healthy || strings.Contains(v.Summary.Text+p.Headline+p.Hint+p.Command, "evil") {
			t.Errorf("got %+v, %+v", v.Summary, p)
		}
	}
}

func TestEmptySeconds(t *testing.T) {
	gateway := func(name, state, uplink string, codes ...api.Code) Gateway {
		r := report("a", name, 100)
		r.Uplink, r.Rates = uplink, api.Rates{Received: 5, Drained: 10}
		for _, c := range codes {
			r.Warnings = append(r.Warnings, api.ActiveWarning{Warning: c.Warning()})
		}
		return Gateway{Site: "a", Name: name, State: state, Report: r}
	}
	up := gateway("g", Alive, status.UplinkUp)
	for name, test := range map[string]struct {
		other                Gateway
		seconds, siteSeconds float64
		received             float64 // of the site
	}{
		"up":          {gateway("h", Alive, status.UplinkUp), 10, 10, 10},
		"uplink down": {gateway("h", Alive, status.UplinkDown, api.UplinkDown), -1, 20, 10},
		"paused":      {gateway("h", Alive, status.UplinkUp, api.DrainPaused), -1, -1, 10},
		"stopped":     {gateway("h", Alive, status.UplinkUp, api.DrainStopped), -1, -1, 10},
		"silent":      {gateway("h", Unresponsive, status.UplinkUp), -1, 20, 5},
		"dead":        {gateway("h", Dead, status.UplinkUp), -1, 10, 5},
	} {
		v := NewView(start, "a", []Gateway{up, test.other})
		if s := v.Sites[0]; v.Gateways[1].EmptySeconds != test.seconds || s.EmptySeconds != test.siteSeconds || s.Rates.Received != test.received {
			t.Errorf("%s: got %g seconds, and the site %+v; want %+v", name, v.Gateways[1].EmptySeconds, s, test)
		}
	}
}

// TestSiteView uses the documents of a site whose other gateway is first unresponsive and then dead, and
// finally of a site that has not formed.
func TestSiteView(t *testing.T) {
	d := &api.Document{Gateway: api.Gateway{Site: "a", Name: "g1"}, Site: &api.Site{Formed: true, Members: []api.Member{
		{Name: "g1", Self: true, ID: 1, State: api.MemberAlive}, {Name: "g2", ID: 2, State: api.MemberAlive}}}}
	if got, want := SiteView(d, nil).Summary.Text, "g2 is not reporting. The state is not fully known."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	d.Site.Members[1].State, d.LastReports = api.MemberDead, []*api.Report{{Gateway: "g2", Warnings: warnings(api.RecordsLost)}}
	if got, want := SiteView(d, nil).Summary.Text, "Records are missing from the backlog (1 of 2 problems). At least one message was lost."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	d.Site = &api.Site{}
	if got, want := OwnSummary(d).Text, "The site has not formed yet. New messages are rejected."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Each gateway reports the offline devices of its whole site, so they add up only across sites.
func TestOfflineDevicesAreCountedOnce(t *testing.T) {
	a, b := newTestSite("a"), newTestSite("b")
	a.lose(2, own)
	b.lose(1, own)
	want := Stage{"15 devices, 3 offline", "12 connected", api.Warn}
	if got := NewView(start, "", append(a, b...)).Pipeline.Devices; got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// A gateway that is down has gone on for up to two minutes after its last report.
func TestDownSinceTheOthersNoticed(t *testing.T) {
	s := newTestSite("a")
	s[2].State, s[2].SeenSeconds = Dead, 140
	r := s[0].Report
	s[0].SeenSeconds, r.Time, r.Unreachable = 30, start, []string{"g3"}
	r.Warnings = []api.ActiveWarning{{Warning: api.GatewayDown.Warning(), Since: start.Add(-2 * time.Second)}}
	if got := NewView(start, "a", s).Problems[0].Seconds; got != 32 {
		t.Errorf("g3 is down for %g s, want 32", got)
	}
}
