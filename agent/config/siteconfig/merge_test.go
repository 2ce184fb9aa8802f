package siteconfig

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/base/await"
)

func routesFor(stream string, filters ...string) (r Routes) {
	for _, filter := range filters {
		r = append(r, map[string]any{"filter": filter, "stream": stream})
	}
	return r
}

func filtersOf(r Routes) (filters []string) {
	for _, route := range r {
		filters = append(filters, filterOf(route))
	}
	return filters
}

func TestPlaceOfMergedRoutes(t *testing.T) {
	for _, test := range []struct{ current, more, want string }{
		{"", "a/#", "a/#"},
		{"a/# b/#", "b/#", "a/# b/#"},
		{"a/# #", "a/b", "a/b a/# #"},
		{"x a/b y #", "a/#", "x a/b a/# y #"},
		{"a/#", "+/b", "+/b a/#"},
		{"a/#", "#", "a/# #"},
		{"z", "+/b a/+", "+/b a/+ z"},
		{"a/# b/#", "b/# a/x", "a/x a/# b/#"},
	} {
		got := routesFor("old", strings.Fields(test.current)...).With(routesFor("new", strings.Fields(test.more)...))
		if diff := cmp.Diff(strings.Fields(test.want), filtersOf(got)); diff != "" {
			t.Errorf("%q with %q (-want +got):\n%s", test.current, test.more, diff)
		}
	}
}

func TestMergedRouteKeepsItsOtherOptions(t *testing.T) {
	current := Routes{map[string]any{"filter": "a/#", "stream": "old", "key": "{2}"}}
	if got, want := current.With(routesFor("new", "a/#")).String(), `[{ filter = "a/#", key = "{2}", stream = "new" }]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Whatever is merged, no route hides another, the site's own keep their order, and a second merge changes nothing.
func TestMergedRoutesStayValid(t *testing.T) {
	all := strings.Fields("a a/b a/c a/+ a/# +/b +/+ b/# b/b + #")
	random := rand.New(rand.NewPCG(1, 2))
	pick := func() (filters []string) {
		for _, i := range random.Perm(len(all))[:random.IntN(6)] {
			if !slices.ContainsFunc(filters, func(above string) bool { return topicmap.Covers(above, all[i]) }) {
				filters = append(filters, all[i])
			}
		}
		return filters
	}
	for range 2000 {
		current, more := pick(), pick()
		merged := routesFor("old", current...).With(routesFor("new", more...))
		got := filtersOf(merged)
		for i, filter := range got {
			isHidden := slices.ContainsFunc(got[:i], func(above string) bool { return topicmap.Covers(above, filter) })
			isNew := merged[i].(map[string]any)["stream"] == "new"
			if isHidden || isNew != slices.Contains(more, filter) {
				t.Fatalf("%q with %q: got %s, in which %s is hidden or has the wrong stream", current, more, merged, filter)
			}
		}
		own := slices.DeleteFunc(slices.Clone(got), func(filter string) bool { return !slices.Contains(current, filter) })
		if again := merged.With(routesFor("new", more...)); !slices.Equal(own, current) || again.String() != merged.String() {
			t.Fatalf("%q with %q: got %q, and then %q", current, more, got, filtersOf(again))
		}
	}
}

const localWithRoutes = `
[mqtt]
acl_file = "acl"
password_file = "users"
[[mqtt.listener]]
address = ":8883"
cert_file = "tls.pem"
key_file = "tls.key"
ca_file = "ca.pem"
crl_file = "crl.pem"
[[stream]]
name = "alarms"
retention = "7d"
[[mqtt.route]]
filter = "alarms/#"
stream = "alarms"
key = "${KEY:-{2}}"
`

func layersWith(site string) config.Layers {
	return config.Layers{Local: []configdata.Text{{Name: "cistern.toml", Text: localWithRoutes}}, Site: site}
}

func TestRoutesOfLayers(t *testing.T) {
	for site, want := range map[string]string{
		"":                              `[{ filter = "alarms/#", key = "${KEY:-{2}}", stream = "alarms" }]`,
		"mqtt.route = []":               `[]`,
		`ignore_local = ["mqtt.route"]`: `[]`,
		"[[mqtt.route]]\nfilter = 'x'":  `[{ filter = "x" }]`,
	} {
		if got := RoutesOf(layersWith(site)).String(); got != want {
			t.Errorf("with the site config %q: got %s, want %s", site, got, want)
		}
	}
}

// A merge has the same result directly and through Kafka.
func TestMergeTouchesOnlyWhatItNames(t *testing.T) {
	dir := t.TempDir()
	await.NoError(t, os.WriteFile(filepath.Join(dir, "kafka-ca.pem"), []byte("CA"), 0o600))
	from := &configdata.Document{Text: "[mqtt]\nacl_file = 'revoking'\n[[stream]]\nname = 'alarms'\nlane = 'urgent'\n", Files: map[string]configdata.File{"revoking": configdata.NewFile([]byte("x"))}}
	const text = "[uplink.kafka.tls]\nca_file = 'kafka-ca.pem'\n[[stream]]\nname = 'alarms'\nretention = '1d'\n[[stream]]\nname = 'a.b'\n[[mqtt.route]]\nfilter = 'alarms/fire'\nstream = 'a.b'\n"
	file := filepath.Join(dir, "routes.toml")
	routes := RoutesOf(layersWith(from.Text))

	draft, err := Edit(from)
	await.NoError(t, err)
	await.NoError(t, Merge(draft, routes, file, text))
	direct, err := draft.Document("", 1, 0)
	await.NoError(t, err)
	request := new(ChangeRequest)
	await.NoError(t, Merge(request, routes, file, text))
	derived, err := request.Derive("", from)
	await.NoError(t, err)

	want := []string{"mqtt.route", "stream.a.b.name", "stream.alarms.retention", "uplink.kafka.tls.ca_file"}
	if diff := cmp.Diff(want, ChangedOptions(from, direct)); diff != "" || !hasSameValues(direct, derived) {
		t.Errorf("changed options (-want +got):\n%s\ndirectly:\n%s\nthrough Kafka:\n%s", diff, direct.Text, derived.Text)
	}
	if diff := cmp.Diff([]string{"alarms/fire", "alarms/#"}, filtersOf(RoutesOf(layersWith(direct.Text)))); diff != "" {
		t.Errorf("routes (-want +got):\n%s", diff)
	}
	await.NoError(t, request.CheckAgainst(layersWith(""), from, derived))
	await.NoError(t, request.CheckAgainst(layersWith(""), derived, derived)) // the site has it already
	elsewhere := &configdata.Document{Text: "[[mqtt.route]]\nfilter = 'other/#'\n"}
	if err := request.CheckAgainst(layersWith(""), elsewhere, derived); !strings.Contains(fmt.Sprint(err), "other routes") {
		t.Errorf("at a site with routes that the sender does not know: got %v", err)
	}
}

func TestMergeErrors(t *testing.T) {
	for text, want := range map[string]string{
		"# nothing":                                                  "has no options",
		"ignore_local = ['mqtt']":                                    "f.toml:1:1: ignore_local: can't be merged",
		"[[stream]]\nretention = '1d'":                               "has no name",
		"[[mqtt.route]]\nstream = 'a'":                               "has no filter",
		"mqtt.acl_file = 'missing'":                                  "missing",
		"[[mqtt.listener]]\nca_file='c'":                             "f.toml:2:1: mqtt.listener[0].ca_file: names a file in a list",
		"[[mqtt.route]]\nfilter = 'a'\n[[mqtt.route]]\nfilter = 'a'": "f.toml:3:",
	} {
		if err := Merge(new(ChangeRequest), nil, "f.toml", text); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestNoChangeDropsAnAccessFile(t *testing.T) {
	const listener = "[[mqtt.listener]]\naddress = ':8883'\ncert_file = 'local:tls.pem'\nkey_file = 'local:tls.key'\nca_file = 'local:ca.pem'\n"
	const acl, passwords, crl = "mqtt.acl_file = 'acl'\n", "mqtt.password_file = 'users'\n", listener + "crl_file = 'crl.pem'\n"
	for name, test := range map[string]struct {
		from, next string
		unset      []string
		dropped    string
	}{
		"an unrelated change":           {from: acl, next: acl + "log.level = 'warn'"},
		"only the card's files":         {next: "log.level = 'warn'"},
		"back to the card's ACL":        {from: acl, next: "log.level = 'warn'", dropped: "mqtt.acl_file"},
		"back to the card's passwords":  {from: passwords, dropped: "mqtt.password_file"},
		"back to the card's CRL":        {from: crl, dropped: "mqtt.listener[0].crl_file"},
		"its table is unset":            {from: acl, unset: []string{"mqtt"}, dropped: "mqtt.acl_file"},
		"its table is ignored":          {next: "ignore_local = ['mqtt']", dropped: "mqtt.acl_file"},
		"a list without the card's CRL": {next: listener, dropped: "mqtt.listener[0].crl_file"},
		"a list in another order":       {next: "[[mqtt.listener]]\naddress = ':1'\n" + listener, dropped: "mqtt.listener[0].crl_file"},
		"it is unset":                   {from: acl, unset: []string{"mqtt.acl_file"}},
		"it is ignored":                 {from: acl, next: "ignore_local = ['mqtt.acl_file']"},
		"it is set to nothing":          {from: crl, next: listener + "crl_file = ''"},
		"it is replaced":                {from: acl, next: "mqtt.acl_file = 'other'"},
		"its listener is removed":       {from: crl, next: "[[mqtt.listener]]\naddress = ':1'\n"},
	} {
		err := CheckAccessFiles(layersWith(test.from), &configdata.Document{Text: test.next}, test.unset)
		if (err == nil) != (test.dropped == "") || (err != nil && !strings.Contains(err.Error(), "would drop "+test.dropped+",")) {
			t.Errorf("%s: got %v, want it to drop %q", name, err, test.dropped)
		}
	}
}
