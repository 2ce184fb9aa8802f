package sitedir

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/transport/sitekey"
)

const cardConfig = `# The config of all gateways.
[gateway]
site = "pump-1"

[site]
key_file = "site.key"

[mqtt]
acl_file = "acl"
max_keep_alive = "1h" # for the old presses

# Alarms must not wait.
[[mqtt.route]]
filter = "alarms/#"   # all lines
stream = "alarms"

[[stream]]
name = "alarms"
retention = "7d"

[uplink.kafka]
brokers = ["kafka:9093"]

[uplink.kafka.tls]
`

type testDir struct {
	*Dir
	t        *testing.T
	outside  string // has the operator's files
	revision int64
}

func newDir(t *testing.T, text string) *testDir {
	d := &testDir{Dir: &Dir{Path: t.TempDir()}, t: t, outside: t.TempDir()}
	await.NoError(t, sitekey.Key{1}.Save(d.file("site.key")))
	await.NoError(t, d.write("acl", nil, []byte("topic a\n")))
	await.NoError(t, d.write(config.MainFile, nil, []byte(text)))
	var err error
	d.Dir, err = Open(d.Path)
	await.NoError(t, err)
	return d
}

func (d *testDir) content(name string) string {
	content, err := d.read(name)
	await.NoError(d.t, err)
	return string(content)
}

// request returns a change such as "set log.level=warn", "unset log", or "merge" or "apply" and a text. A value "<TEXT" is a file.
func (d *testDir) request(line string) *siteconfig.ChangeRequest {
	d.t.Helper()
	d.revision++
	r := &siteconfig.ChangeRequest{Change: configdata.Change{Revision: d.revision, Timeout: time.Minute}}
	routes, err := d.Routes()
	await.NoError(d.t, err)
	switch verb, rest, _ := strings.Cut(line, " "); verb {
	case "set":
		option, value, _ := strings.Cut(rest, "=")
		if content, isFile := strings.CutPrefix(value, "<"); isFile {
			value = filepath.Join(d.outside, "sent")
			await.NoError(d.t, os.WriteFile(value, []byte(content+"\n"), 0o600))
		}
		err = r.Set(option, value)
	case "unset":
		err = r.Unset(rest)
	case "merge":
		err = siteconfig.Merge(r, routes, "file", rest)
	case "apply":
		err = r.Replace("file", rest)
	}
	await.NoError(d.t, err)
	return r
}

// send records a change as pending.
func (d *testDir) send(line string) *siteconfig.ChangeRequest {
	d.t.Helper()
	r := d.request(line)
	await.NoError(d.t, d.Record(r.Effect(), configdata.Outcome{Revision: r.Revision, Label: line}))
	return r
}

func (d *testDir) end(r *siteconfig.ChangeRequest, state string) {
	d.t.Helper()
	await.NoError(d.t, d.End(configdata.Outcome{Revision: r.Revision, State: state}, false))
}

// effective returns the config that results from layers, with the content of each file in place of its name.
func effective(l config.Layers, read func(name string) string) map[string]any {
	all := map[string]any{}
	names := map[string]any{} // the order of the streams has no meaning
	for _, o := range l.Options(true) {
		if name, _ := o.Value.(string); name != "" && config.IsFileOption(o.Path) {
			o.Value = read(name)
		}
		if entry, option, _ := strings.Cut(o.Path, "."); strings.HasPrefix(entry, "stream[") {
			if option == "name" {
				names[entry] = o.Value
			}
			o.Path = fmt.Sprint("stream.", names[entry], ".", option)
		}
		if o.Value != nil {
			all[o.Path] = o.Value
		}
	}
	return all
}

// After any changes, of which some fail, a card that is made from the directory has the config of the running site.
func TestDirectoryFollowsSite(t *testing.T) {
	lines := []string{
		"set log.level=warn", "set log.level=debug", "unset log.level", "unset log",
		"set mqtt.max_keep_alive=2h", "unset mqtt.max_keep_alive",
		"set mqtt.acl_file=<topic b", "set mqtt.acl_file=<topic c", "unset mqtt.acl_file",
		"set uplink.kafka.tls.ca_file=<one CA", "set uplink.kafka.tls.ca_file=<another CA", "unset uplink.kafka.tls.ca_file",
		"set uplink.kafka.brokers=[a:1, b:2]", "unset uplink",
		"set stream.alarms.retention=1d", "set stream.spare.lane=urgent", "unset stream.alarms.retention", "unset stream.spare",
		"merge [[mqtt.route]]\nfilter = 'alarms/fire'\nstream = 'mqtt'", "merge [[mqtt.route]]\nfilter = 'alarms/#'\nstream = 'mqtt'",
		"set mqtt.route=[]", "unset mqtt.route", "merge [[mqtt.listener]]\naddress = ':1884'",
		"apply log.level = 'error'", "apply ignore_local = ['mqtt.max_keep_alive']",
	}
	for seed := range uint64(testsize.Pick(3, 8, 60)) {
		random := rand.New(rand.NewPCG(seed, 0))
		d := newDir(t, cardConfig)
		card := map[string]string{"acl": d.content("acl"), "site.key": d.content("site.key")}
		site := new(configdata.Document)
		var history []string
		for range 12 {
			line := lines[random.IntN(len(lines))]
			request := d.send(line)
			next, err := request.Derive("", &configdata.Document{Text: site.Text, Files: site.Files})
			state := configdata.RolledBack
			if err == nil && random.IntN(4) > 0 && request.CheckAgainst(layersOf([]byte(cardConfig)), site, next) == nil {
				next.Complete(site)
				site, state = next, configdata.Committed
			}
			d.end(request, state)
			history = append(history, line+": "+state)

			running := layersOf([]byte(cardConfig))
			running.Site = site.Text
			want := effective(running, func(name string) string {
				if name, isSent := strings.CutPrefix(name, config.SiteFilePrefix); isSent {
					return string(site.Files[name].Content)
				}
				return card[name]
			})
			text := d.content(config.MainFile)
			if diff := cmp.Diff(want, effective(layersOf([]byte(text)), d.content)); diff != "" {
				t.Fatalf("seed %d, after %q (-site +directory):\n%s\n%s", seed, history, diff, text)
			}
		}
	}
}

func TestEditsKeepComments(t *testing.T) {
	d := newDir(t, cardConfig)
	r := d.send("merge [[mqtt.route]]\nstream = 'local'\nfilter = 'tele/+/STATE'\n[[stream]]\nname = 'local'\ndrain = false\n")
	want := strings.NewReplacer(
		"# Alarms", "[[mqtt.route]]\nfilter = \"tele/+/STATE\"\nstream = \"local\"\n\n# Alarms",
		"[uplink.kafka]\n", "[[stream]]\nname = \"local\"\ndrain = false\n\n[uplink.kafka]\n",
	).Replace(cardConfig)
	if diff := cmp.Diff(want, d.content(config.MainFile)); diff != "" {
		t.Errorf("after the change (-want +got):\n%s", diff)
	}
	d.end(r, configdata.RolledBack)
	if diff := cmp.Diff(cardConfig, d.content(config.MainFile)); diff != "" {
		t.Errorf("after its rollback (-want +got):\n%s", diff)
	}
}

func TestConfigFromWindows(t *testing.T) {
	d := newDir(t, "\ufeff"+strings.ReplaceAll(cardConfig, "\n", "\r\n"))
	clean := newDir(t, cardConfig)
	for _, dir := range []*testDir{d, clean} {
		dir.send("merge log.level = 'warn'\n[[mqtt.route]]\nfilter = 'x'\n[[stream]]\nname = 'alarms'\nretention = '1d'")
	}
	if diff := cmp.Diff(clean.content(config.MainFile), strings.ReplaceAll(d.content(config.MainFile), "\r", "")); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// An offline site decides on several changes at once, long after they were sent.
func TestLateOutcomes(t *testing.T) {
	const committed, failed = configdata.Committed, configdata.RolledBack
	for _, test := range []struct{ first, second, secondValue, want string }{
		{failed, failed, "c", "a"},
		{committed, failed, "c", "b"},
		{failed, committed, "c", "c"},
		{failed, committed, "b", "b"},
		{failed, configdata.RollingOut, "c", "c"},
	} {
		for _, hasReceipt := range []bool{false, true} {
			d := newDir(t, cardConfig)
			first, second := d.send("set mqtt.acl_file=<topic b"), d.send("set mqtt.acl_file=<topic "+test.secondValue)
			if hasReceipt {
				d.end(second, test.second)
			}
			_, err := d.Settle([]configdata.Outcome{{Revision: first.Revision, State: test.first}, {Revision: second.Revision, State: test.second}}, nil)
			await.NoError(t, err)
			isWaiting := len(Waiting(d.Path)) > 0
			if got := d.content("acl"); got != "topic "+test.want+"\n" || isWaiting != (test.second == configdata.RollingOut) {
				t.Errorf("%+v: got the ACL %q, and %v", test, got, Waiting(d.Path))
			}
		}
	}
}

// The reports list only later changes, or another operator's from the same second.
func TestUnknownOutcomeIsReported(t *testing.T) {
	for _, later := range []int64{0, 1} {
		d := newDir(t, cardConfig)
		r := d.send("set log.level=warn")
		got, err := d.Settle([]configdata.Outcome{{Revision: r.Revision + later, Label: "other", State: configdata.Committed}}, nil)
		if err != nil || len(got) != 1 || !strings.Contains(Describe(got[0]), "don't tell") {
			t.Errorf("got %+v and %v, want the change with an unknown outcome", got, err)
		}
	}
}

func TestLoginChangesOnceCommitted(t *testing.T) {
	d := newDir(t, cardConfig)
	first, second := d.send("set uplink.kafka.brokers=[first:1]"), d.send("set uplink.kafka.brokers=[second:1]")
	if got := d.content(config.MainFile); got != cardConfig {
		t.Errorf("before the site has decided, got\n%s", got)
	}
	d.end(second, configdata.Committed)
	d.end(first, configdata.Committed)
	if got := d.content(config.MainFile); !strings.Contains(got, "second:1") {
		t.Errorf("got\n%s", got)
	}
}

func TestUnsetRestoresTheCardsFile(t *testing.T) {
	d := newDir(t, cardConfig)
	for _, step := range []struct{ line, state, want string }{
		{"set mqtt.acl_file=<topic b", configdata.Committed, "b"},
		{"set mqtt.acl_file=<topic c", configdata.Committed, "c"},
		{"unset mqtt.acl_file", configdata.RolledBack, "c"},
		{"unset mqtt.acl_file", configdata.Committed, "a"},
	} {
		d.end(d.send(step.line), step.state)
		if got := d.content("acl"); got != "topic "+step.want+"\n" {
			t.Fatalf("%+v: got the ACL %q", step, got)
		}
	}
}

func TestRollbackKeepsEditsByHand(t *testing.T) {
	d := newDir(t, cardConfig)
	acl, keepAlive := d.send("set mqtt.acl_file=<topic b"), d.send("set mqtt.max_keep_alive=2h")
	edited := strings.Replace(d.content(config.MainFile), `"2h"`, `"3h"`, 1)
	await.NoError(t, d.write(config.MainFile, nil, []byte(edited)))
	await.NoError(t, d.write("acl", nil, []byte("topic by/hand\n")))
	d.end(acl, configdata.RolledBack)
	d.end(keepAlive, configdata.RolledBack)
	if d.content(config.MainFile) != edited || d.content("acl") != "topic by/hand\n" {
		t.Errorf("got\n%s\nand the ACL %q", d.content(config.MainFile), d.content("acl"))
	}
}

// The password file has the revocations, and a card must not lose them to a file that was sent.
func TestPasswordFileIsNotOverwritten(t *testing.T) {
	d := newDir(t, cardConfig)
	d.end(d.send("set mqtt.password_file=<# first"), configdata.Committed)
	d.end(d.send("set mqtt.password_file=<# second"), configdata.Committed)
	if d.content("sent.password") != "# first\n" || !strings.Contains(d.content(config.MainFile), `password_file = "2-sent.password"`) {
		t.Errorf("got\n%s\nand %q", d.content(config.MainFile), d.content("sent.password"))
	}
}

func TestPreview(t *testing.T) {
	for _, test := range []struct {
		line, diff, err string
		restarts        bool
	}{
		{line: "set log.level=warn", diff: "+log.level = \"warn\"\n"},
		{line: "set mqtt.max_keep_alive=2h", diff: "-mqtt.max_keep_alive = \"1h\"\n+mqtt.max_keep_alive = \"2h\"\n", restarts: true},
		{line: "set mqtt.acl_file=<topic b", diff: " mqtt.acl_file = \"acl\"\n the file acl is sent\n-topic a\n+topic b\n"},
		{line: "set uplink.kafka.tls.ca_file=<secret", diff: "+uplink.kafka.tls.ca_file = \"sent\"\n the file sent is sent\n", restarts: true},
		{line: "merge [[mqtt.route]]\nfilter = '#'", diff: " mqtt.route { filter = \"alarms/#\", stream = \"alarms\" }\n+mqtt.route { filter = \"#\" }\n"},
		{line: "set log.colour=red", err: "log.colour: unknown option"},
		{line: "set gateway.name=x", err: "belongs to one gateway"},
		{line: "merge [[mqtt.route]]\nfilter = '#'\nstream = 'alarm'", err: `file:3:1: mqtt.route[0].stream: stream "alarm" is not declared`},
	} {
		d := newDir(t, cardConfig)
		_, text, _ := strings.Cut(test.line, "merge ")
		got, err := d.Preview(d.request(test.line).Effect(), "file", text)
		if test.err != "" {
			if !strings.Contains(fmt.Sprint(err), test.err) {
				t.Errorf("%s: got %v, want %q", test.line, err, test.err)
			}
			continue
		}
		if diff := cmp.Diff(Preview{test.diff, test.restarts}, got); diff != "" || err != nil {
			t.Errorf("%s: %v (-want +got):\n%s", test.line, err, diff)
		}
		if d.content(config.MainFile) != cardConfig {
			t.Errorf("%s: the preview has changed the directory", test.line)
		}
	}
}
