package fleet

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
)

// sentAt is the revision of a change through Kafka.
const sentAt = 1_800_000_000

type outcomes = []configdata.Outcome

func committed(revision int64, label string) configdata.Outcome {
	return configdata.Outcome{Revision: revision, Label: label, State: configdata.Committed}
}

func rolledBack(revision int64, label, reason string) configdata.Outcome {
	return configdata.Outcome{Revision: revision, Label: label, State: configdata.RolledBack, Reason: reason}
}

func changed(site, gateway string, changes ...configdata.Outcome) *api.Report {
	r := report(site, gateway, 0)
	r.Changes = changes
	return r
}

// rolloutsOf returns the view of the reports, with the changes that were sent.
func rolloutsOf(t *testing.T, sent []Sent, reports ...*api.Report) View {
	var f Fleet
	for _, r := range reports {
		add(t, &f, r, 0)
	}
	v := f.View(start, "")
	v.setRollouts(sent)
	return v
}

func TestStateOfAChangeAtASite(t *testing.T) {
	later := outcomes{committed(sentAt+1, "a"), committed(sentAt+2, "b"), committed(sentAt+3, "c"), committed(sentAt+4, "c")}
	for name, test := range map[string]struct {
		changes outcomes
		sent    int64 // revision; 0 if it is not known to have been sent
		want    string
	}{
		"committed":                    {outcomes{committed(sentAt, "v42")}, 0, "committed"},
		"with another revision":        {outcomes{committed(7, "v42")}, 0, "committed"},
		"the sender has not seen it":   {outcomes{committed(sentAt, "v42")}, sentAt, "committed"},
		"rolled back":                  {outcomes{rolledBack(sentAt, "v42", "why")}, 0, "rolled back"},
		"repeated":                     {outcomes{rolledBack(sentAt, "v42", "why"), committed(sentAt+9, "v42")}, 0, "committed"},
		"repeated, and offline":        {outcomes{rolledBack(sentAt, "v42", "why")}, sentAt + 9, "waiting"},
		"offline":                      {outcomes{committed(sentAt-1, "v41")}, sentAt, "waiting"},
		"not known to be sent":         {outcomes{committed(sentAt-1, "v41")}, 0, "not reported"},
		"only a later one":             {later[:1], 0, "not reported"},
		"sent, but only a later one":   {later[:1], sentAt, "unknown"},
		"displaced":                    {later, 0, "unknown"},
		"full, but reaches back":       {append(outcomes{committed(sentAt-1, "a")}, later[1:]...), 0, "not reported"},
		"full of direct changes":       {outcomes{committed(1, ""), committed(2, ""), committed(3, ""), committed(4, "")}, 0, "unknown"},
		"no labels":                    {outcomes{committed(sentAt, "")}, 0, "unknown"},
		"no labels, but sent":          {outcomes{committed(sentAt, "")}, sentAt, "committed"},
		"no labels, and only earlier":  {outcomes{committed(sentAt-1, "")}, 0, "not reported"},
		"the state of a later version": {outcomes{{Revision: sentAt, Label: "v42", State: "paused"}}, 0, "unknown"},
	} {
		s := siteChanges{config: test.changes, users: outcomes{committed(sentAt+99, "v42")}}
		if test.sent > 0 {
			s.sent = []Sent{{Label: "v42", Revision: test.sent}}
		}
		if got, _ := s.stateOf(change{label: "v42"}, sentAt); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestRollouts(t *testing.T) {
	revoked := changed("a", "g", committed(sentAt, "v42"))
	revoked.UserChanges = outcomes{committed(sentAt+5, "revoke")}
	sent := []Sent{{Site: "e", Label: "v42", Revision: sentAt}, {Site: "never-booted", Label: "v42", Revision: sentAt}}
	v := rolloutsOf(t, sent, revoked, changed("b", "g", rolledBack(sentAt, "v42", "rare")),
		changed("c", "g", rolledBack(sentAt, "v42", "usual")), changed("d", "g", rolledBack(sentAt+1, "v42", "usual")), changed("e", "g"))
	want := []Rollout{
		{Label: "revoke", ToUsers: true, Text: "1 committed, 5 not reported", Groups: []RolloutGroup{
			{NotReported, "", 5, []string{"b", "c", "d", "e", "never-booted"}}, {configdata.Committed, "", 1, []string{"a"}}}},
		{Label: "v42", Text: "1 committed, 3 rolled back, 2 waiting", Groups: []RolloutGroup{
			{configdata.RolledBack, "usual", 2, []string{"c", "d"}}, {configdata.RolledBack, "rare", 1, []string{"b"}},
			{Waiting, "", 2, []string{"e", "never-booted"}}, {configdata.Committed, "", 1, []string{"a"}}}},
	}
	if diff := cmp.Diff(want, v.Rollouts); diff != "" {
		t.Error(diff)
	}
	if !v.Summary.Healthy || len(v.Problems) > 0 {
		t.Errorf("got %q and %v, but a rollback is no problem", v.Summary.Text, v.Problems)
	}
}

func TestAwaitedRolloutStaysListed(t *testing.T) {
	busy := changed("busy", "g", committed(sentAt+1, "a"), committed(sentAt+2, "b"), committed(sentAt+3, "c"), committed(7, "direct"))
	v := rolloutsOf(t, []Sent{{Site: "offline", Label: "revoke", Revision: sentAt - 9, ToUsers: true}}, busy, changed("offline", "g", committed(sentAt, "old")))
	var got []string
	for _, r := range v.Rollouts {
		got = append(got, r.Label)
	}
	if diff := cmp.Diff([]string{"direct", "c", "b", "a", "revoke"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestReaderAsksWhatWasSent(t *testing.T) {
	r := NewReader(kafka.Config{Brokers: []string{"127.0.0.1:1"}}, "status", "a") // it never connects
	defer r.Close()
	r.Sent = func() []Sent {
		return []Sent{{Site: "a", Label: "v42", Revision: sentAt}, {Site: "not-selected", Label: "v43", Revision: sentAt + 1}}
	}
	if v := r.View(t.Context(), ""); len(v.Rollouts) != 1 || v.Rollouts[0].Text != "0 committed, 1 waiting" {
		t.Errorf("got %+v, want v42 with one site waiting", v.Rollouts)
	}
}

func TestChangesAreTheMostCurrent(t *testing.T) {
	first, second := committed(sentAt, "v1"), committed(sentAt+1, "v2")
	started := configdata.Outcome{Revision: second.Revision, Label: "v2", State: configdata.RollingOut}
	for name, test := range map[string]struct {
		older, newer, want outcomes // in the reports of two gateways
		olderID            string
	}{
		"the newer report knows more": {outcomes{first}, outcomes{first, second}, outcomes{first, second}, ""},
		"it is cut off":               {outcomes{first, second}, outcomes{first}, outcomes{first, second}, ""},
		"it has missed the end":       {outcomes{second}, outcomes{started}, outcomes{second}, ""},
		"it has seen the end":         {outcomes{started}, outcomes{second}, outcomes{second}, ""},
		"it is catching up":           {outcomes{first}, nil, outcomes{first}, ""},
		"the site has a new disk":     {outcomes{first}, nil, nil, "previous"},
	} {
		var f Fleet
		older := changed("a", "g1", test.older...)
		older.ID = test.olderID
		add(t, &f, older, 0)
		add(t, &f, changed("a", "g2", test.newer...), time.Second)
		v := f.View(start.Add(time.Second), "")
		got, _ := v.Changes("a")
		if diff := cmp.Diff(test.want, got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestOutcomesAreBounded(t *testing.T) {
	long := strings.Repeat("x", 1000)
	r := report("a", "g", 0)
	for i := range int64(10) {
		r.Changes = append(r.Changes, configdata.Outcome{Revision: 1<<63 - 10 + i, Label: fmt.Sprint(i, long), State: long, Reason: long})
	}
	r.UserChanges = r.Changes
	v := rolloutsOf(t, nil, r)
	config, users := v.Changes("a")
	if len(config) != configdata.MaxOutcomes || len(users) != configdata.MaxOutcomes {
		t.Fatalf("got %d and %d outcomes, want %d", len(config), len(users), configdata.MaxOutcomes)
	}
	if o := config[0]; len(o.Label+o.State+o.Reason) > 600 {
		t.Errorf("got an outcome of %d bytes", len(o.Label+o.State+o.Reason))
	}
	if got := v.Rollouts[0].Label; !strings.HasPrefix(got, "9") {
		t.Errorf("the newest label is %.5q, want the last", got)
	}
}

// rollingFleet returns sites with a full history, of which every tenth has its own reason for a rollback.
func rollingFleet(tb testing.TB, sites int) (f *Fleet, sent []Sent) {
	f = new(Fleet)
	for i := range sites {
		r := report(fmt.Sprint("plant-", i), "g", 0)
		for n := range int64(configdata.MaxOutcomes) {
			r.Changes = append(r.Changes, committed(sentAt+2*n, fmt.Sprint("routes-", n)))
			r.UserChanges = append(r.UserChanges, committed(sentAt+2*n+1, fmt.Sprint("users-", n)))
		}
		if i%10 == 0 {
			r.Changes[3] = rolledBack(r.Changes[3].Revision, r.Changes[3].Label, fmt.Sprint("reason ", i))
		}
		value, err := json.Marshal(r)
		await.NoError(tb, err)
		f.Add(r.Key(), value, start)
		sent = append(sent, Sent{Site: r.Site, Label: "next", Revision: sentAt + 99})
	}
	return f, sent
}

func TestRolloutsOfTheWebUIDoNotGrow(t *testing.T) {
	f, _ := rollingFleet(t, 4000)
	v := f.View(start, "")
	v.Shorten("", 20)
	text, err := json.Marshal(v.Rollouts)
	await.NoError(t, err)
	if len(text) > 4000 {
		t.Errorf("the rollouts take %d bytes", len(text))
	}
	if r := v.Rollouts[1]; r.Text != "3,600 committed, 400 rolled back" || r.MoreFailures != 400-maxShownFailures {
		t.Errorf("got %q and %d more failures", r.Text, r.MoreFailures)
	}
}

func BenchmarkViewWithRollouts(b *testing.B) {
	for _, sites := range []int{40, 400, 4000} {
		b.Run(fmt.Sprint(sites), func(b *testing.B) {
			f, sent := rollingFleet(b, sites)
			b.ReportAllocs()
			for b.Loop() {
				v := f.View(start, "")
				v.setRollouts(sent) // as a Reader does
			}
		})
	}
}
