package config

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config/configdata"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// readBoth reads a configuration and an overlay from memory. Errors refer to them as f and o.
func readBoth(file, overlay string) (Config, error) {
	c, d := read(input{"f", []byte(file)}, input{"o", []byte(overlay)})
	return c, d.err()
}

func TestOverlayOverridesOptions(t *testing.T) {
	const site = `
gateway = { name = "nobody", site = "plant-7" }
[site]
key_file = "site.key"
join = ["10.0.0.5:7610", "10.0.0.6:7610"]
zone = "hall-1"
[board]
led.chip = "gpiochip0"
[[stream]]
name = "alarms"
[[mqtt.route]]
filter = "#"
stream = "alarms"
[uplink.kafka]
brokers = ["a:9092"]
`
	const own = `
gateway.name = "gateway-7"
storage = { max_bytes = "1GiB" }
[site]
zone = "hall-2"
join = ["10.0.0.9:7610"]
[board.led]
line = 2
`
	const merged = `
gateway = { name = "gateway-7", site = "plant-7" }
storage = { max_bytes = "1GiB" }
[site]
key_file = "site.key"
join = ["10.0.0.9:7610"]
zone = "hall-2"
[board.led]
chip = "gpiochip0"
line = 2
[[stream]]
name = "alarms"
[[mqtt.route]]
filter = "#"
stream = "alarms"
[uplink.kafka]
brokers = ["a:9092"]
`
	got, err := readBoth(site, own)
	await.NoError(t, err)
	want, err := Parse("f", []byte(merged))
	await.NoError(t, err)
	if diff := cmp.Diff(want, got, allFields); diff != "" {
		t.Errorf("config (-want +got):\n%s", diff)
	}
}

func TestOverlayErrors(t *testing.T) {
	for name, test := range map[string]struct{ file, overlay, want string }{
		"syntax":             {"", "[log]\nlevel = debug", "o:2:9: "},
		"unknown option":     {"[log]\nlevel = 'info'", "\n[log]\nlvel = 'info'", `o:3:1: log.lvel: unknown option (did you mean "level"?)`},
		"unknown section":    {"", "[storge]\nmax_bytes = 0", `o:1:2: storge: unknown option (did you mean "storage"?)`},
		"wrong value":        {"log.level = 'info'", "log.level = 'INFO'", `o:1:5: log.level: is "INFO"; allowed values are`},
		"error in the file":  {"\nuplink.order = 'x'", "log.level = 'info'", `f:2:8: uplink.order: is "x"; allowed values are`},
		"streams":            {"[[stream]]\nname = 'a'", "[log]\n[[stream]]\nname = 'b'", `o:2:3: stream: an overlay can't change a list of tables (keep all of [[stream]] in f)`},
		"listeners":          {"", "[[mqtt.listener]]\naddress = '127.0.0.1:1'", `o:1:8: mqtt.listener: an overlay can't change`},
		"routes":             {"", "mqtt = { route = [{ filter = '#' }] }", `o:1:10: mqtt.route: an overlay can't change`},
		"bridges":            {"", "bridge = [{ url = 'mqtt://h:1' }]", `o:1:1: bridge: an overlay can't change`},
		"no streams":         {"[[stream]]\nname = 'a'", "stream = []", `o:1:1: stream: an overlay can't change`},
		"one stream":         {"[[stream]]\nname = 'a'", "[stream]\nname = 'b'", `o:1:2: stream: an overlay can't change`},
		"table over a value": {"log = 5", "log.level = 'info'", `f:1:1: log: is 5; must look like [log]`},
		"value over a table": {"log.level = 'info'", "log = 5", `o:1:1: log: is 5; must look like [log]`},
		"site without a key": {"", "[site]\nzone = 'z'", `o:1:2: site: a site needs a key`},
		"two uplinks":        {"[uplink.kafka]\nbrokers = ['a:1']", "[uplink.mqtt]\nurl = 'mqtt://h:1883'", `o:2:1: uplink.mqtt.url: a gateway can have only one uplink, but there are uplink.kafka.brokers and uplink.mqtt.url (keep one of them)`},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := readBoth(test.file, test.overlay)
			if err == nil {
				t.Fatal("got no error, want one")
			}
			if !strings.Contains(err.Error(), test.want) {
				t.Errorf("\n got %s\nwant %s", err, test.want)
			}
		})
	}
}

// Errors in both files are returned together, with the main file's first.
func TestOverlayErrorsInOrder(t *testing.T) {
	_, err := readBoth("\n\n[log]\nlevel = 1", "uplink.order = 1\n[storage]\nmax_bytes = true")
	var all configdata.Errors
	if !errors.As(err, &all) {
		t.Fatal(err)
	}
	var files []string
	for _, e := range all {
		files = append(files, e.File)
	}
	if want := []string{"f", "o", "o"}; !slices.Equal(files, want) {
		t.Errorf("errors of %v, want %v: %v", files, want, err)
	}
	if _, err := readBoth("[log", "[site"); !errors.As(err, &all) || len(all) != 2 {
		t.Errorf("two files with syntax errors: got %v, want two errors", err)
	}
}

// Relative paths are resolved against the directory of the file that sets the option.
func TestOverlayPaths(t *testing.T) {
	site, own := t.TempDir(), t.TempDir()
	file, overlay := filepath.Join(site, "cistern.toml"), filepath.Join(own, "gateway.toml")
	write(t, file, withUsers+"[site]\nkey_file = 'k'\n", 0o644)
	write(t, filepath.Join(site, "users"), "", 0o600)
	write(t, overlay, "[site]\nkey_file = 'k'\n", 0o644)
	if _, err := Load(file, overlay); err == nil || !strings.Contains(err.Error(), overlay+":2:1: site.key_file: can't be read") {
		t.Errorf("missing key file: got %v, want an error in the overlay", err)
	}
	write(t, filepath.Join(own, "k"), "", 0o600)
	c, err := Load(file, overlay)
	await.NoError(t, err)
	if c.Site.KeyFile != filepath.Join(own, "k") || c.MQTT.PasswordFile != filepath.Join(site, "users") || c.Gateway.Data != filepath.Join(site, "d") {
		t.Errorf("got %q, %q, %q; want the key file in %s, the others in %s", c.Site.KeyFile, c.MQTT.PasswordFile, c.Gateway.Data, own, site)
	}
	if _, err := Load(file, filepath.Join(own, "none.toml")); err == nil || !strings.Contains(err.Error(), "none.toml") {
		t.Errorf("missing overlay: got %v, want an error that names it", err)
	}
	if c, err := Load("", ""); err != nil || c.Public() != "" {
		t.Errorf("without a file: got %+v, %v; want the defaults", c, err)
	}
	// An overlay without a main file may contain lists of tables.
	write(t, overlay, "log.level = 'warn'\n[[stream]]\nname = 'a'\n", 0o644)
	c, err = Load("", overlay)
	await.NoError(t, err)
	got := map[string]string{"level": c.Log.Level, "stream": c.Streams[0].Name, "data": c.Gateway.Data}
	want := map[string]string{"level": "warn", "stream": "a", "data": filepath.Join(own, "cistern-data")}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("overlay without a configuration (-want +got):\n%s", diff)
	}
}

func FuzzOverlay(f *testing.F) {
	f.Add(Sample, "[site]\nzone = 'z'")
	f.Add("a = 1\n[[b]]\nc = 1", "a = {b = [{c = 1}]}\nb = []\n[b.c]")
	f.Fuzz(func(t *testing.T, file, overlay string) {
		c, err := readBoth(file, overlay)
		if err != nil {
			return
		}
		for _, s := range c.Streams {
			if s.Name != metadata.DefaultStream && !strings.Contains(file, s.Name) && !strings.Contains(file, `\`) {
				t.Fatalf("stream %q is not in the configuration", s.Name)
			}
		}
	})
}
