//go:build e2e && linux

package service

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/agent/install/mosquitto"
	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/porttest"
)

// testHost is a root directory with the package installed and no running systemd. The service runs as the
// user "nobody".
type testHost struct {
	*testing.T
	*Service
}

const noListener = "[gateway]\ndata = 'ROOT/var/lib/cistern'\n[mqtt]\nlistener = []\n"

func newTestHost(t *testing.T) *testHost {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to act as another user")
	}
	root, err := os.MkdirTemp("", "s") // other users cannot enter the parent of t.TempDir
	c := &testHost{t, &Service{root: root}}
	c.must(err, os.Chmod(root, 0o755))
	t.Cleanup(func() { os.RemoveAll(root) })
	t.Setenv(config.PackageRootEnv, root)
	t.Setenv("PATH", c.Path("bin")+":"+os.Getenv("PATH"))
	for _, assignment := range os.Environ() { // restores them after UseEnvironment
		name, value, _ := strings.Cut(assignment, "=")
		t.Setenv(name, value)
	}
	c.put("bin/systemctl", "#!/bin/sh\n", 0o755)
	c.put("lib/systemd/system/"+Unit, "[Service]\nUser=nobody\nStateDirectory=cistern\nProtectSystem=strict\nProtectHome=yes\nPrivateUsers=yes\n", 0o644)
	c.put("etc/cistern/cistern.toml", noListener, 0o644)
	c.find()
	c.must(os.Chown(c.Dir, 0, c.gid), os.Chmod(c.Dir, dirMode), c.setEnabled(Unit, true))
	return c
}

func (h *testHost) must(errs ...error) {
	h.Helper()
	if err := errors.Join(errs...); err != nil {
		h.Fatal(err)
	}
}

// find reads the unit again.
func (h *testHost) find() {
	var err error
	h.Service, err = Find()
	h.must(err)
}

// text replaces ROOT with the root directory.
func (h *testHost) text(s string) []byte { return []byte(strings.ReplaceAll(s, "ROOT", h.root)) }

func (h *testHost) put(name, text string, mode fs.FileMode) {
	h.Helper()
	h.must(os.MkdirAll(filepath.Dir(h.Path(name)), 0o755), os.WriteFile(h.Path(name), h.text(text), mode), os.Chmod(h.Path(name), mode))
}

// files returns the owner, mode and content of the files under /etc.
func (h *testHost) files() map[string]string {
	all := map[string]string{}
	h.must(filepath.Walk(h.Path("etc"), func(path string, info fs.FileInfo, err error) error {
		if content, readErr := os.ReadFile(path); readErr == nil {
			all[strings.TrimPrefix(path, h.Dir+"/")] = fmt.Sprintf("%d %o %s", info.Sys().(*syscall.Stat_t).Uid, info.Mode().Perm(), content)
		}
		return err
	}))
	return all
}

func TestCheckRunsAsServiceUser(t *testing.T) {
	rules := func(path string) string { return noListener + "acl_file = 'ROOT/" + path + "'\n" }
	data := func(path string) string { return strings.Replace(noListener, "var/lib/cistern", path, 1) }
	const low = "[gateway]\ndata = 'ROOT/var/lib/cistern'\n[[mqtt.listener]]\naddress = '127.0.0.1:1023'\n"
	for _, test := range []struct{ text, dropIn, want string }{
		{rules("srv/open"), "", ""},
		{rules("srv/of-root"), "", "the user nobody may not read it"},
		{rules("closed/deep/acl"), "", "may not enter ROOT/closed\n"},
		{rules("srv/link"), "", "may not enter ROOT/closed\n"},
		{rules("home/pi/acl"), "", "hides /home (ProtectHome)"},
		{rules("home/pi/acl"), "ProtectHome=read-only", ""},
		{data("srv/data"), "", "ReadWritePaths=ROOT/srv/data"},
		{data("srv/data"), "ReadWritePaths=-/srv", ""},
		{data("srv/data"), "ReadWritePaths=/srv\nReadWritePaths=", "read-only in the sandbox"},
		{data("srv/new"), "ReadWritePaths=/srv", "chown -R nobody: ROOT/srv/new"},
		{low, "", "such a low port"},
		{low, "AmbientCapabilities=CAP_NET_BIND_SERVICE", "such a low port"},
		{low, lowPorts, ""},
	} {
		c := newTestHost(t)
		for name, mode := range map[string]fs.FileMode{"srv/open": 0o644, "srv/of-root": 0o640, "closed/deep/acl": 0o644, "home/pi/acl": 0o644} {
			c.put(name, "", mode)
		}
		c.must(os.Chmod(c.Path("closed"), 0o700), os.Symlink(c.Path("closed/deep/acl"), c.Path("srv/link")),
			os.Mkdir(c.Path("srv/data"), 0o700), os.Chown(c.Path("srv/data"), c.uid, c.gid))
		c.put("etc/cistern/cistern.toml", test.text, 0o644)
		c.put(dropInDir+"/x.conf", test.dropIn, 0o644)
		c.find()
		if err := c.Diagnose(); (err == nil) != (test.want == "") || (err != nil && !strings.Contains(err.Error(), string(c.text(test.want)))) {
			t.Errorf("%s%s\ngot %v, want %q", test.text, test.dropIn, err, test.want)
		}
	}
}

func TestInstallAndUndo(t *testing.T) {
	c := newTestHost(t)
	c.put("etc/secret", "of root", 0o600)
	c.must(os.Symlink("../secret", c.Path("etc/cistern/link")), os.Symlink("..", c.Path("etc/cistern/up")))
	before := c.files()
	good := "[gateway]\ndata = 'ROOT/var/lib/cistern'\n[mqtt]\nacl_file = 'rules/acl'\n[[mqtt.listener]]\naddress = '127.0.0.1:1023'\n"
	for _, name := range []string{"other", "link", "up/new", "../new"} {
		files := map[string][]byte{config.MainFile: c.text(good), "rules/acl": nil, name: nil}
		if name == "other" {
			delete(files, "rules/acl")
		}
		if err := c.Install(Change{Name: "x", Files: files}); err == nil || !maps.Equal(c.files(), before) {
			t.Errorf("%s: got %v, and the files %q", name, err, c.files())
		}
	}
	c.must(c.Install(Change{Name: "x", Files: map[string][]byte{config.MainFile: c.text(good), "rules/acl": []byte("#")}}))
	c.find()
	if err := c.Diagnose(); err != nil || c.files()["rules/acl"] != "0 640 #" {
		t.Errorf("got %v, and the files %q", err, c.files())
	}
	c.must(c.Undo("x"))
	if !maps.Equal(c.files(), before) {
		t.Errorf("after Undo: got %q, want %q", c.files(), before)
	}
}

// The rest of the configuration is kept, including its files and users. A bridge to the
// Mosquitto is removed.
func TestMerge(t *testing.T) {
	c := newTestHost(t)
	c.put("etc/cistern/users", "both:gateway\nown:gateway\n", 0o600)
	c.put("etc/cistern/cistern.toml", noListener+`password_file = "users" # ours
[[bridge]]
name = "near"
url = "mqtt://localhost"
client_id = "local"
topics = ["#"]
[[bridge]]
name = "far"
url = "mqtt://elsewhere"
client_id = "far"
topics = ["#"]
# The upstream.
[uplink.kafka]
brokers = ["k:9092"]
`, 0o644)
	c.put("m/passwd", "both:mosquitto", 0o600)
	c.put("m/m.conf", "listener 1883\npassword_file passwd\nconnection up\naddress h\ntopic # out\nconnection in\naddress h\nclientid in\ntopic a in\nusername u\npassword p\n", 0o600)
	m, err := c.merge(c.Path("m/m.conf"))
	c.must(err)
	text := m.files[config.MainFile]
	got, err := config.Parse("merged", text)
	c.must(err)
	s := got.Bridges
	if len(s) != 3 {
		t.Fatalf("got %d bridges, want 3, in\n%s", len(s), text)
	}
	gotFields := map[string]string{
		"client ID": s[0].ClientID,
		"password":  string(m.files[s[2].PasswordFile]),
		"listener":  got.MQTT.Listeners[0].Address,
	}
	wantFields := map[string]string{"client ID": "far", "password": "p\n", "listener": ":1883"}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("merged config (-want +got):\n%s", diff)
	}
	if !strings.Contains(string(text), "# The upstream.\n[uplink.kafka]") {
		t.Errorf("the upstream has lost its comment in\n%s", text)
	}
	if len(m.notes) != 0 {
		t.Errorf("got the notes %v, want none", m.notes)
	}
	if name := got.MQTT.PasswordFile; name == "users" || string(m.files[name]) != "both:mosquitto\nown:gateway\n" {
		t.Errorf("got the users %q in %s", m.files[name], name)
	}
	for _, lines := range []string{"listener 1883", "plugin dynsec.so", "acl_file nowhere"} {
		c.put("m/m.conf", lines, 0o600)
		if _, err := c.merge(c.Path("m/m.conf")); !errors.As(err, new(*mosquitto.DifferencesError)) {
			t.Errorf("%s: got %v", lines, err)
		}
	}
}

// The installed configuration contains everything in the printed one, even when it is reinstalled after
// --undo.
func TestMergeKeepsEverything(t *testing.T) {
	c := newTestHost(t)
	c.put("m.conf", `queue_qos0_messages true
message_size_limit 9
persistent_client_expiration 2d
log_type debug
allow_anonymous true
listener 1 localhost
protocol websockets
connection up
address up.example
topic a/# both 1 "" site/
connection other
address other.example
topic b/# in 1 other/ ""
`, 0o600)
	r, err := mosquitto.Import(c.Path("m.conf"), mosquitto.Options{})
	c.must(err, r.Err())
	want, err := config.Parse("printed", []byte(r.Text))
	c.must(err)
	text := []byte(noListener)
	for _, round := range []string{"first", "after an undo"} {
		m := &merger{s: c.Service, old: want}
		text, err = m.mergeText(text, r)
		c.must(err)
		got, err := config.Parse("merged", text)
		c.must(err)
		got.Gateway.Data = want.Gateway.Data
		if changes := want.Changes(&got); len(changes) > 0 {
			t.Errorf("%s: %q differ from the printed configuration:\n%s", round, changes, text)
		}
		text, err = m.without(text)
		c.must(err)
		if strings.Contains(string(text), ".example") {
			t.Errorf("%s: a bridge is left after the undo:\n%s", round, text)
		}
	}
	const inline = "[mqtt]\nlistener = [{address = '127.0.0.1:2'}]\n"
	if _, err := (&merger{s: c.Service}).mergeText([]byte(inline), r); !strings.Contains(fmt.Sprint(err), "with the header [[mqtt.listener]]") {
		t.Errorf("a listener in an inline list: got %v, want an error instead of its removal", err)
	}
}

// The gateway's ACL still protects its own listener, and each imported listener keeps the ACL it had in
// Mosquitto.
func TestMergeKeepsBothACLs(t *testing.T) {
	c := newTestHost(t)
	c.put("etc/cistern/acl", "topic own", 0o600)
	c.put("etc/cistern/cistern.toml", "[mqtt]\nacl_file = 'acl'\n[[mqtt.listener]]\naddress = '127.0.0.1:3'\n", 0o644)
	c.put("m/acl", "topic theirs", 0o600)
	c.put("m/passwd", "", 0o600)
	c.put("m/m.conf", "per_listener_settings true\nlistener 1\npassword_file passwd\nacl_file acl\nlistener 2\npassword_file passwd\n", 0o600)
	m, err := c.merge(c.Path("m/m.conf"))
	c.must(err)
	got, err := config.Parse("merged", m.files[config.MainFile])
	c.must(err)
	l := got.MQTT.Listeners
	if got.MQTT.ACLFile != "acl" || m.files["acl"] != nil {
		t.Errorf("the gateway's ACL was replaced:\n%s", m.files[config.MainFile])
	}
	if string(m.files[l[1].ACLFile]) != "topic theirs" || !l[2].SkipACL {
		t.Errorf("the imported listeners have other ACLs than before:\n%s", m.files[config.MainFile])
	}
	if steps := strings.Join(m.steps, "\n"); !strings.Contains(steps, "its own listener 127.0.0.1:3") {
		t.Errorf("the steps don't name the gateway's own listener: %s", steps)
	}
}

func TestTakeoverChangesNothingUntilAllDifferencesAreAccepted(t *testing.T) {
	c := newTestHost(t)
	cert, key := certstest.New(t, "ca").Issue("gateway")
	c.put("m.conf", fmt.Sprintf("listener %d 127.0.0.1\nmax_qos 1\nretain_available false\nallow_anonymous true\ncertfile %s\nkeyfile %s\n", porttest.Number(t), cert, key), 0o600)
	o, before := Takeover{File: c.Path("m.conf")}, c.files()
	for _, id := range []string{"m.conf:2", "m.conf:3"} {
		if _, err := c.ReplaceMosquitto(t.Context(), o); !errors.As(err, new(*mosquitto.DifferencesError)) || !maps.Equal(c.files(), before) {
			t.Errorf("with %q accepted: got %v, and the files %q", o.Accept, err, c.files())
		}
		o.Accept = append(o.Accept, id)
	}
	r, err := c.ReplaceMosquitto(t.Context(), o)
	c.must(err)
	if steps, want := strings.Join(r.Steps, "\n"), "-m 640 "+key+" "+filepath.Join(c.Dir, "gateway.key"); !strings.Contains(steps, want) {
		t.Errorf("the steps lack %q:\n%s", want, steps)
	}
}

func TestTakeoverOpensNoListenerThatMosquittoLacks(t *testing.T) {
	c := newTestHost(t)
	c.put("m.conf", "listener 0 /run/m.sock\n", 0o600)
	m, err := c.merge(c.Path("m.conf"), "m.conf:1")
	c.must(err)
	got, err := config.Parse("merged", m.files[config.MainFile])
	c.must(err)
	if len(got.MQTT.Listeners) > 0 {
		t.Errorf("got the listeners %+v, want none", got.MQTT.Listeners)
	}
}

func TestTakeoverLosesNoRetainedMessagesSilently(t *testing.T) {
	c := newTestHost(t)
	c.put("m/mosquitto.db", "damaged", 0o600)
	c.put("m.conf", fmt.Sprintf("listener %d 127.0.0.1\nallow_anonymous true\npersistence true\npersistence_location ROOT/m\n", porttest.Number(t)), 0o600)
	o, before := Takeover{File: c.Path("m.conf")}, c.files()
	if _, err := c.ReplaceMosquitto(t.Context(), o); !errors.Is(err, ErrRetained) || !maps.Equal(c.files(), before) {
		t.Errorf("got %v, and the files %q", err, c.files())
	}
	o.LoseRetained = true
	if r, err := c.ReplaceMosquitto(t.Context(), o); err != nil || !strings.Contains(strings.Join(r.Steps, ""), "not a Mosquitto database") {
		t.Errorf("got %v, %v", r, err)
	}
}

// In a chroot, systemd's runtime directory exists but systemctl does nothing. Mosquitto is disabled anyway.
func TestTakeoverWithIdleSystemctl(t *testing.T) {
	c := newTestHost(t)
	c.put("run/systemd/system/x", "", 0o644)
	c.put("lib/systemd/system/"+mosquitto.Unit, "[Service]\nType=notify\n", 0o644)
	c.put(mosquitto.ConfigFile, fmt.Sprintf("listener %d 127.0.0.1\nallow_anonymous true\n", porttest.Number(t)), 0o644)
	c.must(c.setEnabled(mosquitto.Unit, true))
	_, err := c.ReplaceMosquitto(t.Context(), Takeover{File: c.Path(mosquitto.ConfigFile)})
	c.must(err, c.Diagnose())
	if mosquitto.IsEnabled(c.root) {
		t.Error("the Mosquitto is still enabled")
	}
	_, err = c.RestoreMosquitto(t.Context())
	c.must(err)
	if !mosquitto.IsEnabled(c.root) {
		t.Error("the Mosquitto is not enabled again")
	}
}

func TestUseEnvironment(t *testing.T) {
	c := newTestHost(t)
	t.Setenv("OF_ROOT", "secret")
	want := map[string]string{"OF_ROOT": "", "A": "one two", "B": `"3"`, "C": "a$b\\n", "D": "x\ny", "E": "long line", "F": "", "PATH": os.Getenv("PATH")}
	for name := range want {
		t.Setenv(name, os.Getenv(name))
	}
	c.put(dropInDir+"/x.conf", `Environment="A=one two" B="\"3\"" C=unit PATH=/x`+"\nEnvironmentFile=-/missing\nEnvironmentFile=/etc/env\n", 0o644)
	c.put("etc/env", `C="a\$b\n"`+"\nD='x\ny'\n E = long \\\nline \n#F=comment\n", 0o600)
	c.find()
	c.must(c.UseEnvironment())
	for name, value := range want {
		if got := os.Getenv(name); got != value {
			t.Errorf("%s: got %q, want %q", name, got, value)
		}
	}
	c.must(os.Chown(c.Path("etc/env"), c.uid, 0))
	if !errors.Is(c.UseEnvironment(), privdrop.ErrNotRootOnly) {
		t.Error("root takes variables from a file of the service")
	}
}
