package quorum

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/gossip"
	"cistern/gossip/metadata"
)

// parseView parses a view from a space-separated list of gateways. Each gateway is a one-letter name followed
// by any of these marks:
//
//	v  voter
//	-  dead for an hour
//	x  dead for a second
//	~  suspect
//	?  unknown to gossip
//	!  not in the image
//	+  not in the raft configuration
//	0  has no site
//	@  has a new address
//	1  not registered
func parseView(text string) *view {
	v := &view{img: metadata.NewImage(), now: time.Now(), leaderFor: time.Hour, replaceAfter: 15 * time.Minute}
	v.img.Site = "site"
	for i, word := range strings.Fields(text) {
		name, marks := word[:1], word[1:]
		has := func(c string) bool { return strings.Contains(marks, c) }
		if i == 0 {
			v.self = name
		}
		m := gossip.Member{Name: name, Since: v.now.Add(-time.Hour), Meta: gossip.Meta{Address: name, SiteID: "site", Incarnation: 1}}
		if has("-") {
			m.State = gossip.Dead
		}
		if has("x") {
			m.State, m.Since = gossip.Dead, v.now.Add(-time.Second)
		}
		if has("~") {
			m.State = gossip.Suspect
		}
		if has("0") {
			m.Meta.SiteID = ""
		}
		if has("1") || has("0") {
			m.Meta.Incarnation = 0
		}
		if has("@") {
			m.Meta.Address += "'"
		}
		if !has("?") {
			v.members = append(v.members, m)
		}
		if !has("+") {
			v.servers = append(v.servers, Server{name, name, has("v")})
		}
		if !has("!") {
			id := metadata.NodeID(i)
			v.img.Members[id] = metadata.Member{ID: id, Name: name}
		}
	}
	return v
}

func TestServerSteps(t *testing.T) {
	for _, c := range []struct{ name, site, want string }{
		{"alone", "av", ""},
		{"three voters", "av bv cv", ""},
		{"a suspect is alive", "av bv cv~", ""},
		{"a new gateway", "av b!+0", "add b"},
		{"a new gateway that is dead", "av b!+0-", ""},
		{"a primary and a standby", "av b", ""},
		{"two of three are left", "av bv", "demote b"},
		{"a third gateway joins", "av b c", "promote b, promote c"},
		{"a dead standby is replaced", "av b- c", ""},
		{"three gateways", "av bv c", "promote c"},
		{"the third is dead", "av bv c-", ""},
		{"a fourth gateway", "av bv cv d", ""},
		{"a fifth gateway", "av bv cv d e", "promote d, promote e"},
		{"a sixth gateway", "av bv cv dv ev f", ""},
		{"a dead voter is replaced", "av bv cv- d", "promote d"},
		{"its replacement votes", "av bv cv- dv", "demote c"},
		{"its replacement votes, and a new leader has never seen it", "av bv cv? dv", "demote c"},
		{"it is back, and another voter has just died", "av bvx cv dv", "demote b"},
		{"a removed voter is replaced", "av bv cv! d", "promote d, remove c"},
		{"a removed gateway replaces nobody", "av bv cv- d!", "remove d"},
		{"a dead voter of five is replaced", "av bv cv dv ev- f", "promote f"},
		{"its replacement is the sixth voter", "av bv cv dv ev- fv", "demote e"},
		{"two of five are dead, and the spare may not be ready", "av bv cv dv- ev- f", "promote f, demote d"},
		{"a dead voter was demoted", "av bv c- d", "promote d"},
		{"no voter to replace it", "av bv cv- d-", ""},
		{"one of three is dead", "av bv cv-", ""},
		{"one of five is dead", "av bv cv dv ev-", ""},
		{"two of five are dead", "av bv cv dv- ev-", "demote d"},
		{"two of five are dead, one was demoted", "av bv cv d- ev-", "demote e"},
		{"two of five are dead, both were demoted", "av bv cv d- e-", ""},
		{"four voters", "av bv cv dv", "demote d"},
		{"the dead one of four", "av bv- cv dv", "demote b"},
		{"the leader is last by name", "dv bv cv", ""},
		{"another address", "av bv@ cv", "move b"},
		{"another address of a dead gateway", "av bv@- cv", ""},
		{"removed by an operator", "av bv cv!", "remove c"},
		{"removed while it was dead", "av bv cv!-", "remove c"},
		{"removed and unknown to gossip", "av bv cv!?", "remove c"},
		{"removed: isReady checks its log", "av b c!+", "add c"},
		{"removed, and has forgotten the site", "av b c!+0", "add c"},
		{"in the image, but not a raft server", "av b c+", "add c"},
		{"not registered yet", "av bv cv!1", ""},
		{"one of four has just died", "av bv cv dvx e", "promote e"},
		{"removed before gossip showed its registration", "av bv cv dv!1x e!1x", "demote d"},
		{"one of three dies before it registers", "av bv cv!1x", ""},
		{"dead before it registered", "av bv c!0-", "remove c"},
	} {
		var got []string
		for _, s := range parseView(c.site).steps() {
			got = append(got, fmt.Sprint(s.action, " ", s.server.Name))
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%s (%s): %q, want %q", c.name, c.site, got, c.want)
		}
	}
}

// While a voter of a site of four is replaced, the voters never become so few that one more failure stops the site.
func TestSwapKeepsThreeVoters(t *testing.T) {
	for _, site := range []string{"av bv cv- d", "av bv- cv d", "av bv cv! d", "av bv cv!- d", "av bv cv!1x d"} {
		v := parseView(site)
		for steps := v.steps(); len(steps) > 0; steps = v.steps() {
			s := steps[0]
			i := slices.Index(v.servers, s.server)
			v.servers[i].Voter = s.action == promote
			if s.action == remove {
				v.servers = slices.Delete(v.servers, i, i+1)
				v.members = slices.Delete(v.members, i, i+1)
			}
			if voters := voterNames(v.servers); len(voters) < 3 {
				t.Errorf("%s: the voters are %v after %v, want at least three", site, voters, s)
			}
		}
		if voters := voterNames(v.servers); len(voters) != 3 || !slices.Contains(voters, "d") {
			t.Errorf("%s: the voters are %v in the end, want three with d", site, voters)
		}
	}
}

func TestNoStepsDuringConflict(t *testing.T) {
	v := parseView("av b!+0")
	v.conflict = true
	if s := v.steps(); len(s) > 0 {
		t.Errorf("got steps %v, want none", s)
	}
	v.members = append(v.members, gossip.Member{Name: "z", Meta: gossip.Meta{SiteID: "other"}})
	if c := describeConflict("site", v.members); !strings.Contains(c, "other: [z]") || !strings.Contains(c, "site: [a]") {
		t.Errorf("got %q, want the gateways of both sites", c)
	}
	if c := describeConflict("other", v.members[2:]); c != "" {
		t.Errorf("got %q, want no conflict", c)
	}
}

func TestFounders(t *testing.T) {
	member := func(name string, expect int, formed string, s gossip.State) gossip.Member {
		return gossip.Member{Name: name, State: s, Meta: gossip.Meta{Address: name, BootstrapExpect: expect, SiteID: formed}}
	}
	a, b, c, d := member("a", 3, "", gossip.Alive), member("b", 3, "", gossip.Suspect), member("c", 3, "", gossip.Alive), member("d", 3, "", gossip.Alive)
	for _, x := range []struct {
		name    string
		members []gossip.Member
		want    string
	}{
		{"too few", []gossip.Member{a, b}, ""},
		{"enough", []gossip.Member{c, b, a}, "abc"},
		{"more than enough", []gossip.Member{d, c, b, a}, "abc"},
		{"one is dead", []gossip.Member{member("a", 3, "", gossip.Dead), b, c, d}, "bcd"},
		{"one expects fewer", []gossip.Member{a, b, member("c", 2, "", gossip.Alive)}, "abc"},
		{"two expect fewer", []gossip.Member{a, member("b", 2, "", gossip.Alive), member("c", 2, "", gossip.Alive)}, "bc"},
		{"one expects more", []gossip.Member{a, b, member("c", 4, "", gossip.Alive)}, ""},
		{"one only joins", []gossip.Member{a, b, member("c", 0, "", gossip.Alive)}, ""},
		{"a site exists", []gossip.Member{a, b, c, member("z", 3, "x", gossip.Dead)}, ""},
	} {
		var got string
		for _, s := range founders(x.members) {
			got += s.Name
		}
		if got != x.want {
			t.Errorf("%s: %q, want %q", x.name, got, x.want)
		}
	}
}

func TestVotersFor(t *testing.T) {
	for n, want := range []int{0, 1, 1, 3, 3, 5, 5, 5, 5} {
		if got := votersFor(n); got != want {
			t.Errorf("%d gateways: %d voters, want %d", n, got, want)
		}
	}
}

// A gateway promises to join only one new site, so two sites that form concurrently never share a gateway.
func TestPromises(t *testing.T) {
	dir := t.TempDir()
	s := openTestStore(t, dir)
	keeper := func() *promiseStore {
		k := new(promiseStore)
		if err := k.load(s); err != nil {
			t.Fatal(err)
		}
		return k
	}
	k := keeper()
	if k.includes("b") {
		t.Error("an empty store has a promise")
	}
	give := func(by, with string, agreed ...string) error {
		return k.save(&promise{Inviter: by, Members: strings.Split(with, ""), Agreed: agreed})
	}
	for i, step := range []struct {
		by, with string
		agreed   []string
		ok       bool
	}{
		{by: "b", with: "bcd", ok: true},
		{by: "b", with: "bcd", ok: true},
		{by: "a", with: "abd"},
		{by: "a", with: "abd", agreed: []string{"a"}},
		{by: "b", with: "bde", ok: true},                             // the inviter has not formed the site yet
		{by: "a", with: "abd", agreed: []string{"a", "b"}, ok: true}, // b has agreed to the other site
		{by: "b", with: "bcd"},
	} {
		if err := give(step.by, step.with, step.agreed...); (err == nil) != step.ok {
			t.Errorf("step %d: got %v, want accepted: %v", i, err, step.ok)
		}
		k = keeper() // promises are persistent
	}
	if !k.includes("a") || !k.includes("b") || k.includes("c") {
		t.Errorf("got %+v, want a promise to a and b", k.current)
	}
	if !slices.Equal(k.current.Members, []string{"a", "b", "d"}) {
		t.Errorf("got %+v, want the members a, b, d", k.current)
	}
	if err := s.close(); err != nil {
		t.Fatal(err)
	}
	if r, err := Inspect(dir); err != nil || r.LogIndex != 0 || !slices.Equal(r.Promised, k.current.Members) {
		t.Errorf("Inspect: got %+v, %v; want only the promise", r, err)
	}
}
