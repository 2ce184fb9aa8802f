package rolling

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/rollout/upgrade/upgradetest"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
)

// Members are written as NAME/ZONE. A * marks the one that the command is connected to.
func TestRolloutOrder(t *testing.T) {
	for name, test := range map[string]struct{ members, want string }{
		"one zone":            {"b a* c", "[b c a]"},
		"two zones":           {"a1/x b1/y a2/x* b2/y", "[b1 b2 a1 a2]"},
		"connected to first":  {"a1/x* b1/y a2/x b2/y c1/z", "[b1 b2 c1 a2 a1]"},
		"some without a zone": {"a1/x b1 a2/x b2*", "[a1 a2 b1 b2]"},
		"connected to none":   {"c b/x a", "[b a c]"},
		"single node":         {"a*", "[a]"},
		"already in order":    {"a b c*", "[a b c]"},
	} {
		var members []api.Member
		for _, word := range strings.Fields(test.members) {
			word, self := strings.CutSuffix(word, "*")
			name, zone, _ := strings.Cut(word, "/")
			members = append(members, api.Member{Name: name, Self: self, Meta: api.Meta{Zone: zone}})
		}
		var got []string
		for _, m := range upgradeOrder(members) {
			got = append(got, m.Name)
		}
		if fmt.Sprint(got) != test.want {
			t.Errorf("%s: got %v, want %s", name, got, test.want)
		}
	}
}

func TestFindBlocker(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*api.Document)
		want   string
	}{
		"healthy site":   {func(*api.Document) {}, ""},
		"evacuated":      {func(d *api.Document) { d.Site.Members[1].Evacuated = true }, ""},
		"alone":          {func(d *api.Document) { d.Site = nil }, "not formed"},
		"not formed":     {func(d *api.Document) { d.Site.Formed = false }, "not formed"},
		"no majority":    {func(d *api.Document) { d.Site.Quorum.HasQuorum = false }, "no majority"},
		"dead":           {func(d *api.Document) { d.Site.Members[1].State = api.MemberDead }, "b is dead"},
		"suspect":        {func(d *api.Document) { d.Site.Members[1].State = api.MemberSuspect }, "b is suspect"},
		"left":           {func(d *api.Document) { d.Site.Members[1].State = api.MemberLeft }, "b was stopped"},
		"not registered": {func(d *api.Document) { d.Site.Members[1].ID = 0 }, "b is not registered"},
		"fenced":         {func(d *api.Document) { d.Site.Members[1].Fenced = true }, "b is fenced"},
		"removed":        {func(d *api.Document) { d.Site.Members = d.Site.Members[:1] }, "b was removed"},
		"leaderless":     {func(d *api.Document) { d.Streams[0].Partitions[0].Leader = "" }, "mqtt/4 has no leader"},
		"behind":         {func(d *api.Document) { d.Streams[0].Partitions[0].ISR = []string{"a"} }, "mqtt/4 has 1 of 2 replicas in sync"},
	} {
		both := []string{"a", "b"}
		d := &api.Document{
			Site: &api.Site{Formed: true, Quorum: api.Quorum{HasQuorum: true}, Members: []api.Member{
				{Name: "a", ID: 1, State: api.MemberAlive}, {Name: "b", ID: 2, State: api.MemberAlive}}},
			Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{
				{Partition: 4, Replication: api.Replication{Leader: "a", Replicas: both, ISR: both}}}}},
		}
		test.change(d)
		if got := findBlocker(d, both); (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

// fakeSite is a site of gateways that only have status servers. All of them return the same status.
type fakeSite struct {
	mu        sync.Mutex
	doc       *api.Document
	packages  []*fakePackage   // by gateway
	listeners []*porttest.Pipe // by gateway
	isolated  string           // the gateway that cannot undo an evacuation because it cannot reach the others
}

// fakePackage is one gateway's package. Every upgrade is committed immediately.
type fakePackage struct {
	mu        sync.Mutex
	state     api.UpgradeState
	onReceive func() // called after a package was received; may be nil
	onInstall func() // called before the installation; may be nil
}

// State handles api.GetUpgradeState.
func (f *fakePackage) State(context.Context) (*api.UpgradeState, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return new(f.state), nil
}

func (f *fakePackage) Receive(_ context.Context, file io.Reader, _ string) error {
	_, err := io.Copy(io.Discard, file)
	if f.onReceive != nil {
		f.onReceive()
	}
	return err
}

// Install handles api.InstallUpgrade.
func (f *fakePackage) Install(_ context.Context, o api.InstallRequest) error {
	if f.onInstall != nil {
		f.onInstall()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.Version, f.state.Last = o.Version, api.UpgradeAttempt{ID: "1", Version: o.Version, Result: api.AttemptCommitted}
	return nil
}

func (f *fakePackage) version() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.Version
}

func admitAll(tls.ConnectionState) (operator.PublicKey, error) { return operator.PublicKey{}, nil }

// fakeGateway is one gateway of a fakeSite.
type fakeGateway struct {
	*fakeSite
	name string
}

// Evacuate handles api.Evacuate.
func (g fakeGateway) Evacuate(ctx context.Context, o api.MemberRequest) error {
	if g.name == g.isolated && !o.On {
		<-ctx.Done()
		return ctx.Err()
	}
	return g.fakeSite.Evacuate(ctx, o.Name, o.On)
}

// Status implements admin.Gatherer.
func (s *fakeSite) Status() *api.Document {
	s.mu.Lock()
	defer s.mu.Unlock()
	d, site := *s.doc, *s.doc.Site
	site.Members = slices.Clone(site.Members)
	d.Site = &site
	d.Streams = slices.Clone(d.Streams)
	for i := range d.Streams {
		d.Streams[i].Partitions = slices.Clone(d.Streams[i].Partitions)
	}
	return &d
}

// Devices implements admin.Gatherer.
func (s *fakeSite) Devices(context.Context, api.DeviceQuery) *api.DeviceList {
	return new(api.DeviceList)
}

// Tail implements admin.Gatherer.
func (s *fakeSite) Tail(context.Context, api.TailQuery, func(*api.TailRecord) error) error {
	return nil
}

// Evacuate moves a gateway's leaderships to other in-sync replicas.
func (s *fakeSite) Evacuate(_ context.Context, name string, on bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.doc.Site.Member(name)
	m.Evacuated, m.Leads = on, 0
	for i := range s.doc.Streams[0].Partitions {
		p := &s.doc.Streams[0].Partitions[i]
		for _, n := range p.ISR {
			if other := s.doc.Site.Member(n); on && p.Leader == name && !other.Evacuated {
				p.Leader = n
			}
		}
		if p.Leader == name {
			m.Leads++
		}
	}
	return nil
}

func (s *fakeSite) change(f func(d *api.Document)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.doc)
}

// newRollout returns a site and a rollout for it. The gateways are named a, b and so on. Each leads one
// partition, which is replicated to the next gateway.
func newRollout(t *testing.T, gateways int, out io.Writer) (*fakeSite, *Site) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "good.deb")
	upgradetest.WritePackage(t, path, "1.1", "arm64")
	file, err := ReadFile(path)
	await.NoError(t, err)
	site := &fakeSite{doc: &api.Document{Site: &api.Site{Formed: true, Quorum: api.Quorum{HasQuorum: true}}, Streams: []api.Stream{{Name: "mqtt"}}}}
	r := &Site{File: file, Progress: testProgress{out}}
	name := func(n int) string { return string(rune('a' + n%gateways)) }
	for n := range gateways {
		both := slices.Compact([]string{name(n), name(n + 1)})
		site.doc.Site.Members = append(site.doc.Site.Members, api.Member{Name: name(n), ID: metadata.NodeID(n + 1), State: api.MemberAlive, Leads: 1})
		site.doc.Streams[0].Partitions = append(site.doc.Streams[0].Partitions,
			api.Partition{Partition: int32(n), Replication: api.Replication{Leader: name(n), Replicas: both, ISR: both}})
		installed := &fakePackage{state: api.UpgradeState{Package: api.Package{Version: "1.0", Architecture: "arm64"}}}
		l := porttest.NewPipe()
		server := &admin.Server{Remote: l, AdmitOperator: admitAll, Gatherer: site, ReceiveUpgrade: installed.Receive}
		api.Evacuate.Handle(server, fakeGateway{site, name(n)}.Evacuate)
		api.GetUpgradeState.Handle(server, installed.State)
		api.InstallUpgrade.Handle(server, installed.Install)
		serve(t, server)
		site.packages, site.listeners = append(site.packages, installed), append(site.listeners, l)
		r.Targets = append(r.Targets, &Target{Name: name(n), client: api.NewRemoteClient(name(n), l.Dial)})
	}
	return site, r
}

// lineWriter calls a function for each line that the rollout prints.
type lineWriter func(line string)

func (w lineWriter) Write(b []byte) (int, error) {
	w(strings.TrimSuffix(string(b), "\n"))
	return len(b), nil
}

// plan plans the rollout again. The command is connected to the last gateway.
func plan(t *testing.T, site *fakeSite, r *Site, maxWait time.Duration) error {
	t.Helper()
	site.change(func(d *api.Document) {
		for i := range d.Site.Members {
			d.Site.Members[i].Address, d.Site.Members[i].Self = fmt.Sprint(i), i == len(d.Site.Members)-1
		}
	})
	last := site.listeners[len(site.listeners)-1]
	return r.Plan(t.Context(), api.NewRemoteClient("last", last.Dial), func(ctx context.Context, address, protocol string) (net.Conn, error) {
		i, err := strconv.Atoi(address)
		if err != nil {
			return nil, err
		}
		return site.listeners[i].Dial(ctx, address, protocol)
	}, maxWait)
}

// Plan waits for temporary blockers and prints them once. It does not wait for a gateway that is dead or was
// stopped.
func TestPlanWaitsForTemporaryBlockers(t *testing.T) {
	suspect := func(d *api.Document) { d.Site.Member("a").State = api.MemberSuspect }
	behind := func(d *api.Document) { d.Streams[0].Partitions[1].ISR = []string{"b"} }
	for name, test := range map[string]struct {
		change  func(d *api.Document)
		maxWait time.Duration
		ends    bool // the blocker clears as soon as it is printed
		lines   int  // number of lines printed
		want    string
	}{
		"no blocker":        {func(*api.Document) {}, time.Hour, false, 0, ""},
		"suspect":           {suspect, time.Hour, true, 1, ""},
		"replica is behind": {behind, time.Hour, true, 1, ""},
		"stays behind":      {behind, 2*pollInterval - pollInterval/2, false, 1, "mqtt/1 has 1 of 2 replicas in sync"},
		"dead":              {func(d *api.Document) { d.Site.Member("a").State = api.MemberDead }, time.Hour, false, 0, "a is dead"},
		"stopped":           {func(d *api.Document) { d.Site.Member("a").State = api.MemberLeft }, time.Hour, false, 0, "a was stopped"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var site *fakeSite
				lines := 0
				site, r := newRollout(t, 3, lineWriter(func(line string) {
					lines++
					if !strings.HasPrefix(line, "waiting up to ") {
						t.Errorf("printed %q, want only the waiting message", line)
					}
					if test.ends {
						site.change(func(d *api.Document) {
							d.Site.Member("a").State, d.Streams[0].Partitions[1].ISR = api.MemberAlive, d.Streams[0].Partitions[1].Replicas
						})
					}
				}))
				site.change(test.change)
				err := plan(t, site, r, test.maxWait)
				if err != nil || r.Blocker != test.want || lines != test.lines {
					t.Errorf("got %v, blocker %q, %d lines; want blocker %q, %d lines", err, r.Blocker, lines, test.want, test.lines)
				}
				if len(r.Targets) != 3 || r.Targets[2].Name != "c" {
					t.Errorf("got %d targets, want a, b and c", len(r.Targets))
				}
			})
		})
	}
}

// Gateway c dies while the package is sent to a. The rollout waits for c before it restarts a.
func TestRolloutWaitsForDeadGatewayBeforeRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var site *fakeSite
		waited := false
		site, r := newRollout(t, 3, lineWriter(func(line string) {
			if line != "waiting: c is dead" {
				return
			}
			waited = true
			if v := site.packages[0].version(); v != "1.0" {
				t.Errorf("a was restarted while c was dead: got version %s, want 1.0", v)
			}
			site.change(func(d *api.Document) { d.Site.Member("c").State = api.MemberAlive })
		}))
		site.packages[0].onReceive = func() {
			site.change(func(d *api.Document) { d.Site.Member("c").State = api.MemberDead })
		}
		await.NoError(t, r.Run(t.Context()))
		if !waited {
			t.Error("the rollout did not wait for c")
		}
		site.change(func(d *api.Document) {
			for _, m := range d.Site.Members {
				if m.Evacuated {
					t.Errorf("%s is still evacuated", m.Name)
				}
			}
		})
	})
}

// Another command evacuates gateway b while the package is sent to a.
func TestRolloutWaitsForOtherEvacuation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var site *fakeSite
		waited := false
		site, r := newRollout(t, 3, lineWriter(func(line string) {
			if strings.HasPrefix(line, "waiting: b ") {
				waited = true
				site.change(func(d *api.Document) { d.Site.Member("b").Evacuated = false })
			}
		}))
		site.packages[0].onReceive = func() {
			site.change(func(d *api.Document) { d.Site.Member("b").Evacuated = true })
		}
		await.NoError(t, r.Run(t.Context()))
		if !waited {
			t.Error("the rollout did not wait for b")
		}
	})
}

// The rollout is interrupted while a restarts, and gateway c cannot reach the others. The evacuation of a is
// then undone through gateway b.
func TestInterruptedRolloutEndsEvacuation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, r := newRollout(t, 3, io.Discard)
		ctx, cancel := context.WithCancel(t.Context())
		site.isolated = "c"
		site.packages[0].onInstall = cancel
		err := r.Run(ctx)
		if err == nil || strings.Contains(err.Error(), "still evacuated") {
			t.Errorf("got %v, want only the interruption", err)
		}
		if site.Status().Site.Member("a").Evacuated {
			t.Error("a is still evacuated")
		}
	})
}

// Gateway a has the only replica of a partition, which therefore cannot move. The upgrade does not wait for
// it.
func TestRolloutWithSingleReplica(t *testing.T) {
	for _, gateways := range []int{1, 2} {
		t.Run(fmt.Sprint(gateways), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site, r := newRollout(t, gateways, io.Discard)
				site.change(func(d *api.Document) {
					p := &d.Streams[0].Partitions[0]
					p.Replicas, p.ISR = []string{"a"}, []string{"a"}
				})
				await.NoError(t, r.Run(t.Context()))
				for i, installed := range site.packages {
					if v := installed.version(); v != "1.1" {
						t.Errorf("gateway %d runs %s, want 1.1", i, v)
					}
				}
			})
		})
	}
}

func TestRolloutOfAnotherArchitectureFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, r := newRollout(t, 2, io.Discard)
		r.File.Architecture = "armhf"
		if err := errors.Join(plan(t, site, r, 0), r.Run(t.Context())); err == nil || !strings.Contains(err.Error(), "no gateway") {
			t.Errorf("got %v, want an error saying that no gateway can install it", err)
		}
	})
}

// serve runs a fake gateway's server until the test ends.
func serve(t *testing.T, server *admin.Server) {
	await.NoError(t, server.Listen())
	ended := make(chan error, 1)
	go func() { ended <- server.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// testProgress writes each step to out, and ignores uploads.
type testProgress struct{ out io.Writer }

func (p testProgress) Logf(format string, args ...any) { fmt.Fprintf(p.out, format+"\n", args...) }

func (testProgress) StartUpload(string, int64) Upload { return ignoredUpload{io.Discard} }

type ignoredUpload struct{ io.Writer }

func (ignoredUpload) End() {}
