package siteconfig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/await"
)

const localConfig = `[gateway]
name = "g1"
[mqtt]
acl_file = "acl"
max_keep_alive = "${KEEP_ALIVE}"
[[mqtt.listener]]
address = ":8883"
cert_file = "gw.pem"
key_file = "gw.pem"
[[mqtt.route]]
filter = "plant/#"
stream = "readings"
[[stream]]
name = "readings"
retention = "3d"
[uplink.kafka]
brokers = ["kafka:9092"]
[uplink.kafka.tls]
[uplink.kafka.sasl]
mechanism = "PLAIN"
user = "u"
password_file = "gw.pem"
`

// gateway is the local config and the data directory of a gateway.
type gateway struct {
	t        *testing.T
	sources  config.Sources
	document *configdata.Document
}

func newGateway(t *testing.T, text string) *gateway {
	t.Setenv("KEEP_ALIVE", "1h")
	dir := t.TempDir()
	for name, content := range map[string]string{"cistern.toml": text, "acl": "topic #", "gw.pem": "key"} {
		await.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	return &gateway{t, config.Sources{File: filepath.Join(dir, "cistern.toml"), Data: filepath.Join(dir, "data")}, new(configdata.Document)}
}

func (g *gateway) effective() config.Config {
	g.t.Helper()
	c, err := g.sources.Effective()
	await.NoError(g.t, err)
	return c
}

func (g *gateway) layers() config.Layers {
	c := g.effective()
	return c.Layers()
}

// change edits the site config and commits the result.
func (g *gateway) change(do func(d *Draft, l config.Layers) error) error {
	d, err := Edit(g.document)
	await.NoError(g.t, err)
	if err := do(d, g.layers()); err != nil {
		return err
	}
	g.document = document(g.t, d, 1)
	return writeDocument(g.document, filepath.Join(g.sources.Data, filesDir), "")
}

// edit simulates replacing text in an editor. The pairs are as for strings.NewReplacer; "END" matches the end
// of the text.
func (g *gateway) edit(pairs ...string) error {
	return g.change(func(d *Draft, l config.Layers) error {
		return d.Edit(l, "edited", strings.TrimSuffix(strings.NewReplacer(pairs...).Replace(Editable(l)+"END"), "END"))
	})
}

func (g *gateway) shown() string { return config.Format(g.layers().Options(false), nil, nil) }

// An edit changes only what was edited, and only that goes into the site config.
func TestEdit(t *testing.T) {
	for name, test := range map[string]struct {
		pairs      []string
		site       string // the site config, without quotes and line breaks
		has, lacks string // in the effective configuration
	}{
		"nothing":    {nil, "", `max_keep_alive = "1h"`, "site:"},
		"one option": {[]string{`"3d"`, `"4d"`}, "[[stream]] name = readings retention = 4d", `"4d"`, `"3d"`},
		"add a route": {[]string{"END", "[[mqtt.route]]\nfilter = 'debug/#'\n"},
			"[mqtt] [[mqtt.route]] filter = plant/# stream = readings [[mqtt.route]] filter = debug/#", `"plant/#"`, "site:"},
		"add a listener": {[]string{"END", "[[mqtt.listener]]\naddress = ':1883'\n"},
			"[mqtt] [[mqtt.listener]] address = :8883 cert_file = local:gw.pem key_file = local:gw.pem [[mqtt.listener]] address = :1883", `cert_file = "gw.pem"`, "local:"},
		"remove an option":       {[]string{"acl_file =", "# "}, "ignore_local = [mqtt.acl_file]", "max_keep_alive", "acl_file"},
		"remove a stream option": {[]string{"retention =", "# "}, "ignore_local = [stream.readings.retention]", "readings", "retention"},
		"no routes":              {[]string{"[[mqtt.route]]", "", `filter = "plant`, "# ", `stream = "readings"`, ""}, "ignore_local = [mqtt.route]", `filter = "#"`, "plant"},
		"no TLS":                 {[]string{"[uplink.kafka.tls]", ""}, "ignore_local = [uplink.kafka.tls]", "sasl", "tls"},
		"no SASL": {[]string{"[uplink.kafka.sasl]", "", "mechanism =", "#", "user =", "#", "password_file =", "#"},
			"ignore_local = [uplink.kafka.sasl.mechanism, uplink.kafka.sasl.password_file, uplink.kafka.sasl.user]", "tls", "sasl"},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGateway(t, localConfig)
			await.NoError(t, g.edit(test.pairs...))
			for range 2 { // a second edit without changes has no effect
				if got := strings.Join(strings.Fields(strings.ReplaceAll(g.document.Text, "'", "")), " "); got != test.site {
					t.Errorf("got the site config %s\nwant %s", got, test.site)
				}
				if shown := g.shown(); !strings.Contains(shown, test.has) || strings.Contains(shown, test.lacks) {
					t.Errorf("got\n%s\nwant it with %s and without %s", shown, test.has, test.lacks)
				}
				await.NoError(t, g.edit())
			}
		})
	}
}

func TestUnsetUndoesRemoval(t *testing.T) {
	g := newGateway(t, localConfig)
	before := g.shown()
	await.NoError(t, g.edit("acl_file =", "# "))
	await.NoError(t, g.change(func(d *Draft, _ config.Layers) error { return d.Unset("mqtt.acl_file") }))
	if got := g.shown(); got != before || g.document.Text != "" {
		t.Errorf("got\n%s\nwant\n%s", got, before)
	}
}

func TestEditErrors(t *testing.T) {
	for want, pairs := range map[string][]string{
		"edited:5:": {`acl_file = "acl"`, `acl_file = acl`},
		"edited:5:1: mqtt.acl_file: the gateway has no file \"other\"": {`"acl"`, `"other"`},
		"edited:5:1: mqtt.acl_file: open /nowhere":                     {`"acl"`, `"/nowhere"`},
		`edited: the stream "readings" is missing`:                     {`name = "readings"`, `name = "values"`},
		"has no name, or the same name as a stream above":              {"END", "[[stream]]\nname = 'readings'\n"},
	} {
		g := newGateway(t, "[gateway]\nname = 'g'\n[mqtt]\nacl_file = 'acl'\n")
		if strings.Contains(want, "stream") {
			g = newGateway(t, localConfig)
		}
		want = strings.Replace(want, ":5:", fmt.Sprintf(":%d:", 1+strings.Count(strings.Split(Editable(g.layers()), "acl_file")[0], "\n")), 1)
		if err := g.edit(pairs...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// Applying the output of config show, with or without defaults, changes no value.
func TestApplyShown(t *testing.T) {
	for _, all := range []bool{false, true} {
		g := newGateway(t, localConfig)
		before := g.effective()
		await.NoError(t, g.change(func(d *Draft, l config.Layers) error {
			return d.Apply(l, "/nowhere/shown", config.Format(l.Options(all), nil, config.Option.IsDefault))
		}))
		after := g.effective()
		if changes := before.Changes(&after); len(changes) > 0 {
			t.Errorf("with all = %t these options have changed: %q", all, changes)
		}
	}
}

// A snapshot reproduces the configuration and files on another gateway, and undoes later changes on the
// original one.
func TestRestore(t *testing.T) {
	snapshot := func(g *gateway) *configdata.Snapshot {
		s, err := NewSnapshot(g.layers(), g.sources.Data)
		await.NoError(t, err)
		return s
	}
	own := newGateway(t, localConfig)
	await.NoError(t, own.edit(`"3d"`, `"4d"`))
	want := snapshot(own)
	await.NoError(t, own.edit(`"4d"`, `"5d"`, "acl_file =", "# ", "END", "[log]\nlevel = 'debug'\n"))
	for name, g := range map[string]*gateway{"own": own, "new": newGateway(t, "[gateway]\nname = 'g2'\n[uplink]\nenvelope = true\n")} {
		await.NoError(t, g.change(func(d *Draft, l config.Layers) error { return d.Restore(l, snapshot(g), want, "backup") }))
		if got := snapshot(g); got.Text != want.Text || !reflect.DeepEqual(got.Files, want.Files) {
			t.Errorf("%s: got\n%s%q\nwant\n%s%q", name, got.Text, got.Files, want.Text, want.Files)
		}
	}
}

// Each SD card has its own certificate under the same name. It stays, even if the listeners change.
func TestRestoreKeepsOwnCertificate(t *testing.T) {
	other := newGateway(t, localConfig)
	await.NoError(t, os.WriteFile(filepath.Join(filepath.Dir(other.sources.File), "gw.pem"), []byte("other"), 0o600))
	want, err := NewSnapshot(other.layers(), other.sources.Data)
	await.NoError(t, err)
	for _, port := range []string{"8883", "8884"} {
		g := newGateway(t, strings.Replace(localConfig, "8883", port, 1))
		current, err := NewSnapshot(g.layers(), g.sources.Data)
		await.NoError(t, err)
		await.NoError(t, g.change(func(d *Draft, l config.Layers) error { return d.Restore(l, current, want, "backup") }))
		c := g.effective()
		got := []string{c.MQTT.Listeners[0].Address}
		for _, path := range []string{c.MQTT.Listeners[0].CertFile, c.MQTT.Listeners[0].KeyFile, c.Uplink.Kafka.SASL.PasswordFile} {
			content, err := os.ReadFile(path)
			await.NoError(t, err)
			got = append(got, string(content))
		}
		if want := []string{":8883", "key", "key", "other"}; !reflect.DeepEqual(got, want) {
			t.Errorf("from port %s: got the address, certificate, key and password %q, want %q", port, got, want)
		}
	}
}

// Commands compute the configuration that a gateway would start with, ignoring rollouts that are in progress
// or have failed.
func TestEffectiveIsCommitted(t *testing.T) {
	g := newGateway(t, "")
	f, err := Open(g.sources.Data, func(config.Config) error { return nil })
	await.NoError(t, errors.Join(err, os.Mkdir(g.sources.Data, 0o700)))
	_, err = f.Start(g.sources)
	await.NoError(t, err)
	committed := "info"
	for i, level := range []string{"debug", "warn", "error"} {
		d := &configdata.Document{Revision: int64(i + 1), Timeout: configdata.DefaultTimeout, Text: "log.level = '" + level + "'"}
		_, err := f.Begin(d, false)
		await.NoError(t, err)
		for _, end := range []func() error{
			func() error { return nil },
			func() (err error) {
				if level == "warn" {
					committed = level
					return f.Commit(d)
				}
				_, err = f.Reject(d, "failed")
				return err
			},
		} {
			await.NoError(t, end())
			_, err = f.Reload()
			await.NoError(t, err)
			if got := g.effective().Log.Level; got != committed {
				t.Errorf("rollout of %s: got %s, want %s", level, got, committed)
			}
		}
	}
}

// Root may run the editor against a compromised gateway. Nothing that the gateway returns may cause a local
// file to be sent to it.
func TestEditSendsNoFileThatGatewayChooses(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "shadow")
	await.NoError(t, os.WriteFile(secret, []byte("secret"), 0o600))
	listener := "[[mqtt.listener]]\naddress = ':1'\n"
	option := "cert_file = '" + secret + "'\n"
	for name, l := range map[string]config.Layers{
		"local":     {Local: []configdata.Text{{Name: "f", Text: listener + option}}},
		"site":      {Site: listener + option},
		"variable":  {Local: []configdata.Text{{Name: "f", Text: listener + "cert_file = '${X}'"}}, Env: map[string]string{"X": secret}},
		"file name": {Local: []configdata.Text{{Name: "f\n" + option + "#", Text: listener}}},
	} {
		d := newDraft()
		_ = d.Edit(l, "edited", Editable(l)+"[[mqtt.listener]]\naddress = ':2'\n") // an error is fine
		if len(d.files) > 0 {
			t.Errorf("%s: the change has the files %v", name, d.files)
		}
	}
}
