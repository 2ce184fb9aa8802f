package mosquitto

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/bridge/mqtt"
	"cistern/gossip/base/await"
)

// writeFiles writes files, given as pairs of name and text, to a new directory. DIR in a text is replaced
// with that directory.
func writeFiles(t *testing.T, files ...string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for file := range slices.Chunk(files, 2) {
		path := filepath.Join(dir, file[0])
		await.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		text := file[1]
		if !strings.HasPrefix(text, "-----BEGIN") { // random base64 can have these letters too
			text = strings.ReplaceAll(text, "DIR", dir)
		}
		await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	return dir
}

// importFiles writes files like writeFiles and imports the first one. The result must load and start with all
// the notes.
func importFiles(t *testing.T, files ...string) (config.Config, *Result) {
	t.Helper()
	dir := writeFiles(t, files...)
	r, err := Import(filepath.Join(dir, files[0]), Options{})
	await.NoError(t, err)
	path := filepath.Join(dir, "cistern.toml")
	await.NoError(t, os.WriteFile(path, []byte(r.Text), 0o600))
	c, err := config.Load(path, "")
	if err != nil {
		t.Errorf("the result has errors: %v\n%s", err, r.Text)
	}
	for _, n := range r.Notes {
		if !strings.Contains(r.Text, n.Position()+": "+n.Directive+"\n") {
			t.Errorf("the result lacks the note %s", n)
		}
	}
	return c, r
}

// namesOf returns the names of the directives that have notes of a kind.
func namesOf(r *Result, kind Kind) (names []string) {
	for _, n := range r.Notes {
		if name, _, _ := strings.Cut(n.Directive, " "); n.Kind == kind {
			names = append(names, name)
		}
	}
	return names
}

// checkDifferences checks that no line is invalid, and that exactly these directives are differences, in this order.
func checkDifferences(t *testing.T, r *Result, names ...string) {
	t.Helper()
	if got := namesOf(r, Difference); !slices.Equal(got, names) || len(namesOf(r, Invalid)) > 0 {
		t.Errorf("got the differences %q, want %q and no invalid line:\n%s", got, names, r.Text)
	}
	if (r.Err() != nil) != (len(names) > 0) {
		t.Errorf("got the error %v with %d differences", r.Err(), len(names))
	}
}

// isClosed reports whether nobody can connect to a listener.
func isClosed(l mqtt.Listener) bool {
	return l.Passwords == mqtt.RejectPasswords && !l.Anonymous && l.CAFile == ""
}

func TestEveryDirectiveOfMosquittoIsKnown(t *testing.T) {
	list, err := os.ReadFile("testdata/directives.txt")
	await.NoError(t, err)
	unseen := maps.Clone(specs)
	for name := range strings.Lines(string(list)) {
		if name = strings.TrimSpace(name); name[0] == '#' {
			continue
		}
		if _, ok := specs[canonicalName(name)]; !ok {
			t.Errorf("%s has no spec", name)
		}
		delete(unseen, canonicalName(name))
	}
	for name := range unseen {
		t.Errorf("%s is not a Mosquitto directive", name)
	}
}

// Every directive outside a bridge is explicitly classified for every kind of value. None gets the fallback
// text.
func TestEveryDirectiveIsClassified(t *testing.T) {
	dir := writeFiles(t)
	file := filepath.Join(dir, "m.conf")
	results, comments := map[string]string{}, regexp.MustCompile(`(?m)^#.*\n`)
	for name, spec := range specs {
		if spec.scope == scopeBridge {
			continue
		}
		valid := 0
		for _, value := range []string{"true", "false", "0", "2", "4096", "2d", "ipv4", "websockets", "error", "stdout"} {
			if _, err := spec.syntax(value); err != nil {
				continue
			}
			valid++
			line := strings.Replace(name, "*", "x", 1) + " " + value + "\n"
			for _, above := range []string{"", "listener 1883\nplugin p.so\n", "per_listener_settings true\nlistener 1883\nallow_anonymous true\n"} {
				await.NoError(t, os.WriteFile(file, []byte(above+line), 0o600))
				r, err := Import(file, Options{})
				await.NoError(t, err)
				_, options, _ := strings.Cut(r.Text, "[mqtt]")
				results[comments.ReplaceAllString("[mqtt]"+options, "")] = above + line
				if slices.ContainsFunc(r.Notes, func(n Note) bool { return n.Reason == unclassified }) {
					t.Errorf("%s%sis not classified", above, line)
				}
			}
		}
		if valid == 0 {
			t.Errorf("%s: this test has no valid value", name)
		}
	}
	for text, lines := range results {
		if _, err := config.Parse("imported", []byte(text)); err != nil {
			t.Errorf("%sgives an invalid configuration: %v", lines, err)
		}
	}
}

func TestImportDebianConfiguration(t *testing.T) {
	c, r := importFiles(t, "mosquitto.conf", "# comment\npid_file /run/mosquitto.pid\npersistence true\npersistence_location /var/lib/mosquitto/\n"+
		"log_dest file /var/log/mosquitto/mosquitto.log\ninclude_dir DIR/conf.d\n", "conf.d/README", "not read")
	checkDifferences(t, r)
	if got, want := namesOf(r, Irrelevant), []string{"pid_file", "persistence", "persistence_location", "log_dest"}; !slices.Equal(got, want) {
		t.Errorf("got the irrelevant lines %q, want %q", got, want)
	}
	if l := c.MQTT.Listeners; len(l) != 1 || l[0].Address != "localhost:1883" || !l[0].Anonymous {
		t.Errorf("got listeners %+v, want one on localhost:1883", l)
	}
}

func TestImportGeneralDirectives(t *testing.T) {
	for _, test := range []struct{ line, want, difference string }{
		{"max_packet_size 1000", "max_packet_bytes = 1000\n", ""},
		{"max_packet_size 20", "max_packet_bytes = 128\n", "max_packet_size"},
		{"max_packet_size 10000000", "", "max_packet_size"},
		{"max_packet_size 268435456", "", ""},
		{"message_size_limit 10KB", "max_payload_bytes = 10\n", ""},
		{"message_size_limit 0", "", ""},
		{"message_size_limit 268435455", "", ""},
		{"max_keepalive 120 # seconds", "max_keep_alive = \"120s\"\n", ""},
		{"max_keepalive 65535", "", ""},
		{"global_max_connections 7", "max_connections = 7\n", ""},
		{"queue_qos0_messages true", "queue_qos0 = true\n", ""},
		{"queue_qos0_messages false", "", ""},
		{"retain_available true", "", ""},
		{"retain_available false", "", "retain_available"},
		{"retain_available false\nretain_available 1", "", ""},
		{"upgrade_outgoing_qos true", "", "upgrade_outgoing_qos"},
		{"check_retain_source true", "", ""},
		{"log_dest topic\nlog_dest stderr", "", "log_dest"},
		{"sys_interval 0", "", "sys_interval"},
	} {
		_, r := importFiles(t, "m.conf", test.line+"\n")
		checkDifferences(t, r, strings.Fields(test.difference)...)
		if !strings.Contains(r.Text, "\n[mqtt]\n"+test.want+"\n[[") {
			t.Errorf("%s: want only %q in [mqtt], got\n%s", test.line, test.want, r.Text)
		}
	}
}

func TestImportSessionExpiry(t *testing.T) {
	const day = 24 * time.Hour
	for value, want := range map[string]time.Duration{"90s": 90 * time.Second, "2h": 2 * time.Hour, "14d # two weeks": 14 * day, "2w": 14 * day, "2m": 60 * day, "1y": 365 * day, "100y": 0} {
		c, r := importFiles(t, "m.conf", "persistent_client_expiration "+value+"\n")
		checkDifferences(t, r)
		if c.MQTT.SessionExpiry != want {
			t.Errorf("%s: got %s, want %s", value, c.MQTT.SessionExpiry, want)
		}
	}
}

func TestAccept(t *testing.T) {
	dir := writeFiles(t, "m.conf", "retain_available false\ninclude_dir DIR/d\nlistener 1883\nplugin p.so\n", "d/m.conf", "upgrade_outgoing_qos true\n")
	file := filepath.Join(dir, "m.conf")
	all := []string{file + ":1", filepath.Join(dir, "d", "m.conf:1"), "m.conf:4"}
	before, err := Import(file, Options{})
	await.NoError(t, err)
	for n := range len(all) + 1 {
		r, err := Import(file, Options{Accept: all[:n]})
		await.NoError(t, err)
		if got := len(namesOf(r, Difference)); got != len(all)-n || (r.Err() == nil) != (got == 0) {
			t.Errorf("with %d accepted: got %d differences and the error %v", n, got, r.Err())
		}
		if r.Tables != before.Tables {
			t.Errorf("with %d accepted: the tables have changed from\n%s\nto\n%s", n, before.Tables, r.Tables)
		}
	}
	for id, want := range map[string]string{"m.conf:1": "ambiguous", "m.conf:3": "no difference", "all": "no difference"} {
		if _, err := Import(file, Options{Accept: []string{id}}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", id, err, want)
		}
	}
}

func TestNotesHaveNoSecrets(t *testing.T) {
	_, r := importFiles(t, "m.conf", "plugin p.so\nauth_opt_db_pass hunter2\nremote_password hunter2\nremote_password\thunter2\npasword hunter2\n")
	if strings.Contains(r.Text+r.Err().Error(), "hunter2") {
		t.Errorf("the password is in\n%s", r.Text)
	}
}
