package mosquitto

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// syntaxTests maps lines that follow a listener to the value of the last one, or to "" if Mosquitto rejects
// them.
var syntaxTests = map[string]string{
	"require_certificate true # only our devices": "true",
	"require_certificate 1 false":                 "true",
	"   require_certificate    0   \r":            "false",
	"require_certificate true#comment":            "",
	"require_certificate true\t# comment":         "",
	"require_certificate True":                    "",
	"require_certificate yes":                     "",
	`require_certificate "true"`:                  "",
	"require_certificate # true":                  "",
	"require_certificate":                         "",
	"require_certificate\ttrue":                   "",
	"\trequire_certificate true":                  "",
	"Require_certificate true":                    "",
	"require_certificate=true":                    "",
	"  # an indented comment":                     "",
	"max_connections 10k # many":                  "10",
	"max_connections many":                        "0",
	"max_connections +010":                        "10",
	"max_qos 3":                                   "",
	"max_packet_size 19":                          "",
	"message_size_limit -1":                       "",
	"message_size_limit 268435456":                "",
	"clientid_prefixes  \"a b\" # c \t":           `"a b" # c`,
	"clientid_prefixes a\tb":                      "",
	"clientid_prefixes a\nclientid_prefixes a":    "",
	"persistence true\npersistence false":         "false",
	"persistent_client_expiration 2w # long":      "1209600",
	"persistent_client_expiration 0d":             "",
	"persistent_client_expiration 14":             "",
	"protocol mqtt # or websockets":               "mqtt",
	"protocol websocket":                          "",
	"log_type all # everything":                   "all",
	"log_type info":                               "",
	"log_dest console":                            "",
	"listener 65536":                              "",
	"listener mqtt":                               "",
	"topic # out":                                 "",
	"auth_opt_backends files":                     "",
	"include_dir /nowhere":                        "",

	"allow_zero_length_clientid true\nper_listener_settings true": "",
}

func TestSyntax(t *testing.T) {
	for lines, want := range syntaxTests {
		c, err := readConf(filepath.Join(writeFiles(t, "m.conf", "listener 1\n"+lines+"\n"), "m.conf"))
		await.NoError(t, err)
		got := ""
		for _, d := range slices.Concat(c.sections()...) {
			if d.line == 2+strings.Count(lines, "\n") && len(c.invalid) == 0 {
				got = d.value
			}
		}
		if got != want || (want == "" && len(c.invalid) != 1) {
			t.Errorf("%q: got %q and %d invalid lines, want %q", lines, got, len(c.invalid), want)
		}
	}
}

func TestInvalidLineClosesAllListeners(t *testing.T) {
	for _, lines := range []string{"acl_fil acl", "require_certificate yes", "include_dir DIR/nowhere", "listener 1 127.0.0.1", "port 1", "bind_address 127.0.0.1 # local"} {
		c, r := importFiles(t, "m.conf", "allow_anonymous true\nlistener 1\nlistener 2 127.0.0.1\n"+lines+"\n")
		if len(namesOf(r, Invalid)) != 1 || r.Err() == nil {
			t.Errorf("%s: want one invalid line and an error, got\n%s", lines, r.Text)
		}
		for _, l := range c.MQTT.Listeners {
			if !isClosed(l) {
				t.Errorf("%s: the listener %s is open", lines, l.Address)
			}
		}
	}
}

func TestIncludedFiles(t *testing.T) {
	c, r := importFiles(t, "m.conf", "allow_anonymous true\nlistener 1\nmax_connections 11\ninclude_dir DIR/d\n",
		"d/a.conf", "listener 2\r\n\r\ninclude_dir /nowhere\r\n", "d/B.conf", "listener 3", "d/b.conf", "listener 4", "d/_.conf", "listener 5",
		"d/c.conf", "max_connections 12", "d/.conf", "x", "d/e.conf.bak", "x", "d/sub/f.conf", "x")
	checkDifferences(t, r)
	// Each file begins with the default listener.
	want := ":1883 max=12, :1 max=11, :2, :3, :4, :5"
	if got := strings.ReplaceAll(strings.Join(describe(c), ", "), " anonymous any-name", ""); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestRelativePaths(t *testing.T) {
	dir := writeFiles(t, "both", "", "here", "", "etc/both", "", "etc/beside", "")
	t.Chdir(dir)
	c := &conf{dir: filepath.Join(dir, "etc")}
	for path, want := range map[string]string{"here": "here", "beside": "etc/beside", "both": "", "none": "", "/mosquitto/config/both": "etc/both"} {
		got, err := c.locate(path)
		if got = strings.TrimPrefix(got, dir+string(os.PathSeparator)); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: got %q and %v, want %q", path, got, err, want)
		}
	}
}

func FuzzImport(f *testing.F) {
	for lines := range syntaxTests {
		f.Add("listener 1\n" + lines)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if strings.Contains(text, "/") {
			t.Skip("not applicable: the input could read any file")
		}
		importFiles(t, "m.conf", text)
	})
}

// Mosquitto 2.0.11 drops such a line, so applying it would make the import more permissive than the original.
func TestListenerDirectiveAfterIncludedListeners(t *testing.T) {
	c, r := importFiles(t, "m.conf", "per_listener_settings true\nlistener 1883\ninclude_dir DIR/conf.d\nallow_anonymous true\n",
		"conf.d/a.conf", "listener 1884\nallow_anonymous true\n")
	checkDifferences(t, r, "allow_anonymous")
	if l := c.MQTT.Listeners; !isClosed(l[0]) || isClosed(l[1]) {
		t.Errorf("got %+v, want only the first listener closed", l)
	}
}
