package siteconfig

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

func edit(t *testing.T, text string) *Draft {
	t.Helper()
	d, err := Edit(&configdata.Document{Text: text})
	await.NoError(t, err)
	return d
}

// document returns a draft as a valid document.
func document(t *testing.T, d *Draft, revision int64) *configdata.Document {
	t.Helper()
	next, err := d.Document("", revision, configdata.DefaultTimeout)
	await.NoError(t, err)
	return next
}

func TestSetAndUnset(t *testing.T) {
	const start = "[mqtt]\nmax_keep_alive = '1h'\n\n[[stream]]\nname = 'alarms'\nreplicas = 2\n\n[[stream]]\nname = 'plant.values'\n"
	for _, c := range []struct{ set, unset, want string }{
		{"mqtt.max_keep_alive=30m", "", strings.Replace(start, "1h", "30m", 1)},
		{"uplink.bytes_per_second=64KiB", "", start + "\n[uplink]\nbytes_per_second = '64KiB'\n"},
		{"stream.alarms.replicas=3", "", strings.Replace(start, "= 2", "= 3", 1)},
		{"stream.plant.values.drain=false", "", strings.Replace(start, "[[stream]]\nname = 'plant", "[[stream]]\ndrain = false\nname = 'plant", 1)},
		{"stream.new.lane=bulk", "", start + "\n[[stream]]\nlane = 'bulk'\nname = 'new'\n"},
		{"uplink.schedule=['02:00-05:00']", "uplink.schedule", start},
		{"uplink.kafka.brokers=[a:9092, b:9092]", "", start + "\n[uplink]\n[uplink.kafka]\nbrokers = ['a:9092', 'b:9092']\n"},
		{"", "mqtt.max_keep_alive", start[strings.Index(start, "[[stream"):]},
		{"", "mqtt", start[strings.Index(start, "[[stream"):]},
		{"", "stream.alarms.replicas", strings.Replace(start, "replicas = 2\n", "", 1)},
		{"", "stream.alarms", start[:strings.Index(start, "[[stream")] + start[strings.LastIndex(start, "[[stream"):]},
	} {
		d := edit(t, start)
		if key, value, ok := strings.Cut(c.set, "="); ok {
			if err := d.Set(key, value); err != nil {
				t.Errorf("set %s: %v", c.set, err)
			}
		}
		if c.unset != "" {
			if err := d.Unset(c.unset); err != nil {
				t.Errorf("unset %s: %v", c.unset, err)
			}
		}
		if got := document(t, d, 1).Text; got != c.want {
			t.Errorf("set %q, unset %q:\n got %s\nwant %s", c.set, c.unset, got, c.want)
		}
	}
	for _, key := range []string{"log.level", "mqtt.acl_file", "stream.none", "stream.alarms.lane"} {
		if err := edit(t, start).Unset(key); !errors.Is(err, ErrNotSet) {
			t.Errorf("unset %s: got %v, want ErrNotSet", key, err)
		}
	}
	if err := edit(t, start).Replace("f", "[mqtt]\nmax_keep_alive = 1h"); err == nil || !strings.HasPrefix(err.Error(), "f:2:") {
		t.Errorf("invalid TOML: got error %v, want one with the position", err)
	}
	for _, key := range []string{"mqtt.max_keep_alive.x", "mqtt..x", ""} {
		if err := edit(t, start).Set(key, "1"); err == nil {
			t.Errorf("set %q: got no error", key)
		}
	}
}

func TestDraftIncludesFiles(t *testing.T) {
	dir := t.TempDir()
	write := func(name, content string) string {
		path := filepath.Join(dir, name)
		await.NoError(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o600)))
		return path
	}
	d := edit(t, "")
	await.NoError(t, d.Set("mqtt.acl_file", write("rules", "topic a")))
	await.NoError(t, d.Set("mqtt.acl_file", write("new/rules", "topic b")))
	one := document(t, d, 1)
	if f := one.Files["rules"]; len(one.Files) != 1 || string(f.Content) != "topic b" || one.Text != "[mqtt]\nacl_file = 'rules'\n" {
		t.Errorf("the new file replaces the old one: got %+v", one)
	}

	next, err := Edit(one.WithoutContent())
	await.NoError(t, err)
	write("a/ca.pem", "A")
	write("b/ca.pem", "B")
	if err := next.Replace(filepath.Join(dir, "elsewhere", "f"), "mqtt.acl_file = 'rules'\nkafka.ca_file = 'a/ca.pem'\nuplink.kafka.tls.ca_file = 'b/ca.pem'"); err == nil {
		t.Error("a missing file: got no error")
	}
	await.NoError(t, next.Replace(filepath.Join(dir, "f"), "mqtt.acl_file = 'rules'\nkafka.ca_file = 'a/ca.pem'\nuplink.kafka.tls.ca_file = 'b/ca.pem'"))
	two := document(t, next, 2)
	if string(two.Files["rules"].Content) != "topic a" || len(two.Files) != 3 || (string(two.Files["ca.pem"].Content)+string(two.Files["2-ca.pem"].Content) != "AB" &&
		string(two.Files["ca.pem"].Content)+string(two.Files["2-ca.pem"].Content) != "BA") {
		t.Errorf("files with the same name: got %+v", two)
	}
	if next, err = Edit(one.WithoutContent()); err != nil {
		t.Fatal(err)
	}
	await.NoError(t, next.Replace("f", one.Text+"queue_qos0 = true"))
	three := document(t, next, 3)
	if err := three.Validate(); err == nil {
		t.Error("a document without the content of a file is valid")
	}
	three.Complete(nil, one)
	if err := three.Validate(); err != nil || string(three.Files["rules"].Content) != "topic b" {
		t.Errorf("Complete: got %+v, %v", three, err)
	}
	packed, err := three.Pack()
	await.NoError(t, err)
	same, err := configdata.Unpack(packed)
	if diff := cmp.Diff(three, same); err != nil || diff != "" {
		t.Errorf("Unpack: error %v; document (-want +got):\n%s", err, diff)
	}
}

// simulatedSite is a simulated site whose gateways go through the same steps as real ones.
type simulatedSite struct {
	configdata.Site
	states map[string]*configdata.State
	broken map[string]bool // gateways that fail with a new site config
	starts []string        // in order
}

func newSimulatedSite(names ...string) *simulatedSite {
	s := &simulatedSite{Site: configdata.Site{Alive: names, Reports: map[string]configdata.Report{}}, states: map[string]*configdata.State{}, broken: map[string]bool{}}
	for _, n := range names {
		s.states[n] = &configdata.State{}
		s.Reports[n] = configdata.Report{Phase: configdata.Running}
	}
	return s
}

// step lets a gateway take one step, and reports whether anything changed.
func (s *simulatedSite) step(name string) bool {
	state, before := s.states[name], s.Reports[name]
	if state.Candidate == nil {
		if d := s.Next(state); d != nil && before.Phase == configdata.Ready && before.Revision == d.Revision && s.MayStart(name, d) {
			state.Candidate = d
			s.starts = append(s.starts, name)
		}
	} else if c := s.Committed; c != nil && c.Revision == state.Candidate.Revision && !s.broken[name] {
		*state = configdata.State{Current: c}
	} else if s.IsCanceled(state.Candidate) {
		reject(state, "canceled")
	}
	missing := ""
	if s.broken[name] && state.Candidate != nil {
		missing = "broken"
	}
	s.Reports[name] = s.ReportFor(state, missing)
	return s.Reports[name] != before
}

// settle steps all live gateways until nothing changes. At most one of them may be starting at a time.
func (s *simulatedSite) settle(t *testing.T) {
	t.Helper()
	for changed := true; changed; {
		changed = false
		for _, name := range s.Alive {
			changed = s.step(name) || changed
		}
	}
}

func TestGatewaysStartOneAtATime(t *testing.T) {
	s := newSimulatedSite("a", "b", "c")
	s.Alive = []string{"a", "c"} // b is offline
	first := &configdata.Document{Revision: s.NextRevision()}
	s.Proposed = first
	s.broken["a"] = true
	s.settle(t)
	if !slices.Equal(s.starts, []string{"a"}) || !slices.Equal(s.Missing(1), []string{"a", "c"}) {
		t.Errorf("the first gateway does not work: started %v, missing %v; want only a to have started", s.starts, s.Missing(1))
	}
	reject(s.states["a"], "broken")
	s.broken["a"] = false
	s.settle(t)
	r := s.Reports["a"]
	if len(s.starts) != 1 {
		t.Errorf("after the rejection: started %v, want no other start", s.starts)
	}
	got := map[string]any{"phase of a": r.Phase, "reason of a": r.Reason, "phase of c": s.Reports["c"].Phase}
	want := map[string]any{"phase of a": configdata.Rejected, "reason of a": "broken", "phase of c": configdata.Ready}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("reports after the rejection (-want +got):\n%s", diff)
	}
	s.Canceled.Revision = 1
	s.settle(t)

	s.Proposed = &configdata.Document{Revision: s.NextRevision()}
	s.starts = nil
	s.settle(t)
	if s.Proposed.Revision != 2 || !slices.Equal(s.starts, []string{"a", "c"}) || len(s.Missing(2)) > 0 {
		t.Errorf("second revision %d: started %v, missing %v; want both", s.Proposed.Revision, s.starts, s.Missing(2))
	}
	s.Committed = &configdata.Document{Revision: 2, Committed: true}
	s.settle(t)
	s.Alive = []string{"a", "b", "c"} // b returns
	s.settle(t)
	for name, state := range s.states {
		if state.Current == nil || state.Current.Revision != 2 {
			t.Errorf("%s: the current config is %+v, want revision 2", name, state.Current)
		}
		if state.Candidate != nil {
			t.Errorf("%s: state.Candidate = %v, want nil", name, state.Candidate)
		}
		if s.Reports[name].Phase != configdata.Running {
			t.Errorf("%s: s.Reports[name].Phase = %v, want %v", name, s.Reports[name].Phase, configdata.Running)
		}
	}
}

// A gateway admits no clients without the committed site config, so it does not wait for one that fails with it.
func TestLateGatewaysStartAtOnce(t *testing.T) {
	s := newSimulatedSite("a", "b", "c")
	s.Committed = &configdata.Document{Revision: 4, Committed: true}
	s.broken["b"] = true
	s.settle(t)
	if !slices.Equal(s.starts, []string{"a", "b", "c"}) {
		t.Errorf("started %v, want all", s.starts)
	}
	for range configdata.MaxTries {
		reject(s.states["b"], "broken")
		s.settle(t)
	}
	if s.Reports["b"].Phase != configdata.Rejected || s.states["b"].Rejected.Tries != configdata.MaxTries {
		t.Errorf("reports %v; want b to give up", s.Reports)
	}
}

func TestDir(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "cistern.toml")
	await.NoError(t, os.WriteFile(file, []byte("[log]\nlevel = 'info'"), 0o600))
	base, err := config.Load(file, "")
	await.NoError(t, err)
	base.Gateway.Data = dir
	check := func(c config.Config) error {
		if c.Uplink.Envelope {
			return errors.New("no JSON here")
		}
		return nil
	}
	start := func() (*Dir, config.Config) {
		t.Helper()
		f, err := Open(dir, check)
		await.NoError(t, err)
		c, err := f.Start(base.Sources())
		await.NoError(t, err)
		return f, c
	}
	end := func(f *Dir) { f.lock.Close() }
	level := document(t, edit(t, "log.level = 'warn'"), 1)
	limit := document(t, edit(t, "uplink.bytes_per_second = '64KiB'\nuplink.order = 'live_first'"), 2)

	f, _ := start()
	if _, err := f.Begin(document(t, edit(t, "uplink.envelope = true"), 1), false); err == nil {
		t.Error("a document that the check rejects: got no error")
	}
	if needsRestart, err := f.Begin(level, false); needsRestart || err != nil {
		t.Errorf("a log level: got restart %t, %v; want none", needsRestart, err)
	}
	if c, err := f.Reload(); err != nil || c.Log.Level != "warn" {
		t.Errorf("Reload: got %s, %v; want the config being rolled out", c.Log.Level, err)
	}
	if _, err := Open(dir, check); !errors.Is(err, ErrInUse) {
		t.Errorf("a second process: got %v, want ErrInUse", err)
	}
	end(f)

	f, c := start() // the process was killed
	if r := f.State().Rejected; c.Log.Level != "info" || r == nil || r.Reason != reasonExited {
		t.Errorf("after a crash during the rollout: got %s, %+v; want the previous config", c.Log.Level, r)
	}
	await.NoError(t, f.Commit(level))
	end(f)
	f, _ = start()
	if needsRestart, err := f.Begin(limit, false); !needsRestart || err != nil {
		t.Errorf("a live option and another one: got restart %t, %v; want one", needsRestart, err)
	}
	end(f)
	if f, c = start(); c.Uplink.BytesPerSecond != 64<<10 || c.Log.Level != "info" {
		t.Errorf("during the rollout: got %+v", c.Uplink)
	}
	if needsRestart, err := f.Reject(limit, "no operator"); !needsRestart || err != nil {
		t.Errorf("Reject: got restart %t, %v; want one", needsRestart, err)
	}
	end(f)
	if f, c = start(); c.Uplink.BytesPerSecond != 0 || c.Log.Level != "warn" || f.State().Rejected.Reason != "no operator" {
		t.Errorf("after the rollout: got %+v, %+v; want the previous config", c.Uplink, f.State())
	}
	end(f)
}

func TestValidateDocument(t *testing.T) {
	good := func() *configdata.Document {
		return &configdata.Document{Revision: 1, Timeout: time.Minute, Files: map[string]configdata.File{"a": configdata.NewFile([]byte("x"))}}
	}
	for name, change := range map[string]func(*configdata.Document){
		"revision":      func(d *configdata.Document) { d.Revision = 0 },
		"short timeout": func(d *configdata.Document) { d.Timeout = time.Second },
		"long timeout":  func(d *configdata.Document) { d.Timeout = 48 * time.Hour },
		"directory":     func(d *configdata.Document) { d.Files["../a"] = d.Files["a"] },
		"own name":      func(d *configdata.Document) { d.Files[textFile] = d.Files["a"] },
		"content": func(d *configdata.Document) {
			d.Files["a"] = configdata.File{SHA256: d.Files["a"].SHA256, Content: []byte("y")}
		},
	} {
		d := good()
		change(d)
		if d.Validate() == nil {
			t.Errorf("%s: got no error", name)
		}
	}
	if err := good().Validate(); err != nil {
		t.Error(err)
	}
}

// Two operators may get the same revision from different gateways. A gateway only commits the document that
// it rolled out.
func TestDifferentDocumentCommitted(t *testing.T) {
	candidate := &configdata.Document{Revision: 3, Text: "a = 1"}
	for text, same := range map[string]bool{"a = 1": true, "a = 2": false} {
		s := configdata.Site{Committed: &configdata.Document{Revision: 3, Text: text, Committed: true}}
		if s.IsCommitted(candidate) != same || s.IsCanceled(candidate) == same {
			t.Errorf("%s: got committed %t, canceled %t", text, s.IsCommitted(candidate), s.IsCanceled(candidate))
		}
	}
}

// loadEmpty returns the configuration of an empty file.
func loadEmpty(t *testing.T) config.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "cistern.toml")
	await.NoError(t, os.WriteFile(file, nil, 0o600))
	c, err := config.Load(file, "")
	await.NoError(t, err)
	return c
}

// start starts a gateway with the site config in dir. The caller releases the directory's lock.
func start(t *testing.T, dir string, base config.Config) (*Dir, config.Config) {
	t.Helper()
	f, err := Open(dir, func(config.Config) error { return nil })
	await.NoError(t, err)
	c, err := f.Start(base.Sources())
	await.NoError(t, err)
	return f, c
}

// A gateway can roll back on a full disk, both while running and after a power failure.
func TestFullDisk(t *testing.T) {
	base := loadEmpty(t)
	for _, cut := range []bool{false, true} {
		dir := t.TempDir()
		candidate := document(t, edit(t, "uplink.envelope = true"), 2)
		f, _ := start(t, dir, base)
		await.NoError(t, f.Commit(document(t, edit(t, "log.level = 'warn'"), 1)))
		f.lock.Close()
		f, _ = start(t, dir, base)
		if _, err := f.Begin(candidate, false); err != nil {
			t.Fatal(err)
		}
		f.lock.Close()
		f, _ = start(t, dir, base)
		// Directories in place of the temporary files make every write fail.
		for _, name := range []string{stateFile, filesDir + "/" + textFile} {
			path := filepath.Join(dir, filepath.Dir(name), "."+filepath.Base(name)+".new", "full")
			await.NoError(t, os.MkdirAll(path, 0o700))
		}
		if !cut {
			if needsRestart, err := f.Reject(candidate, "no operator"); !needsRestart || err != nil {
				t.Errorf("Reject: got restart %t, %v; want one", needsRestart, err)
			}
		}
		f.lock.Close()
		f, c := start(t, dir, base)
		if c.Uplink.Envelope || c.Log.Level != "warn" || f.State().Candidate != nil {
			t.Errorf("after the rollout (power cut %t): got %+v, want the previous config", cut, c.Log)
		}
		f.lock.Close()
	}
}

// If its state file is damaged, a gateway starts with the same site config and then fetches it from its site
// again.
func TestDamagedState(t *testing.T) {
	base, dir := loadEmpty(t), t.TempDir()
	damage := func(f *Dir) {
		t.Helper()
		f.lock.Close()
		await.NoError(t, os.WriteFile(filepath.Join(dir, stateFile), []byte(`{"current":{"rev`), 0o600))
	}
	f, _ := start(t, dir, base)
	committed := document(t, edit(t, "log.level = 'warn'"), 1)
	await.NoError(t, f.Commit(committed))
	f.lock.Close()
	f, _ = start(t, dir, base)
	damage(f)
	f, c := start(t, dir, base)
	if c.Log.Level != "warn" {
		t.Errorf("got level %s, want the config from before the damage", c.Log.Level)
	}
	state := f.State()
	if next := (&configdata.Site{Committed: committed}).Next(&state); next != committed {
		t.Errorf("got next %+v, want the site's config", next)
	}
	if _, err := f.Begin(document(t, edit(t, "log.level = 'error'"), 2), false); err != nil {
		t.Fatal(err)
	}
	if _, err := f.Reload(); err != nil {
		t.Fatal(err)
	}
	damage(f)
	if f, c = start(t, dir, base); c.Log.Level != "warn" {
		t.Errorf("damaged during a rollout: got level %s, want the previous config", c.Log.Level)
	}
	f.lock.Close()
	await.NoError(t, os.Remove(filepath.Join(dir, stateFile)))
	if f, c = start(t, dir, base); c.Log.Level != "warn" {
		t.Errorf("deleted: got level %s, want the previous config", c.Log.Level)
	}
	f.lock.Close()
}

// A gateway that has rejected a committed document retries it once after every start, except the restart for
// the rollback itself.
func TestRetryAfterRepair(t *testing.T) {
	base, dir := loadEmpty(t), t.TempDir()
	site := &configdata.Site{Committed: document(t, edit(t, "uplink.order = 'live_first'"), 1)}
	site.Committed.Committed = true
	f, _ := start(t, dir, base)
	restart := func(wantRetry bool) {
		t.Helper()
		f.lock.Close()
		f, _ = start(t, dir, base)
		if state := f.State(); state.Candidate == nil && (site.Next(&state) != nil) != wantRetry {
			t.Fatalf("got %+v, want a retry: %t", state.Rejected, wantRetry)
		}
	}
	for range configdata.MaxTries {
		_, err := f.Reject(site.Committed, "RATE is not set")
		await.NoError(t, err)
	}
	restart(true)
	_, err := f.Begin(site.Committed, false)
	await.NoError(t, err)
	restart(false)
	_, err = f.Reject(site.Committed, "the port is taken")
	await.NoError(t, err)
	restart(false)
	restart(true)
	f.lock.Close()
}

// A member that can't load its site config starts, but does not drain to the upstream of its local config.
func TestStartWithUnusableSiteConfig(t *testing.T) {
	dir := t.TempDir()
	key, err := sitekey.Generate()
	await.NoError(t, err)
	await.NoError(t, key.Save(filepath.Join(dir, "site.key")))
	file := filepath.Join(dir, "cistern.toml")
	await.NoError(t, os.WriteFile(file, []byte("site.key_file = 'site.key'\nuplink.kafka.brokers = ['previous:9092']"), 0o600))
	base, err := config.Load(file, "")
	await.NoError(t, err)
	f, err := Open(dir, nil)
	await.NoError(t, err)
	await.NoError(t, f.Commit(&configdata.Document{Revision: 1, Text: "uplink.kafka.brokers = ['${UNSET_BROKER}']"}))
	c, err := f.Start(base.Sources())
	await.NoError(t, err)
	if f.LoadError() == nil {
		t.Error("got no load error")
	}
	if c.Uplink.Upstream() != config.UpstreamNone {
		t.Errorf("got the upstream %v, want none", c.Uplink.Addresses())
	}
}
