package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

func TestChangesBetweenConfigurations(t *testing.T) {
	const text = `
[gateway]
name = "g"
[storage]
max_bytes = "1GiB"
[[stream]]
name = "mqtt"
[mqtt]
password_file = "users"
[[mqtt.listener]]
address = "127.0.0.1:1884"
[uplink.kafka]
brokers = ["a:9092"]
[uplink.kafka.tls]
ca_file = "ca.pem"
cert_file = "cert.pem"
key_file = "cert.key"
`
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	for _, name := range []string{"users", "ca.pem", "cert.pem", "cert.key", "other.pem"} {
		write(name, name)
	}
	load := func(text string) *Config {
		c, err := Load(write("f.toml", text), "")
		await.NoError(t, err)
		return &c
	}
	first := load(text)
	for name, tc := range map[string]struct{ old, new, want string }{
		"nothing":           {"", "", ""},
		"a comment":         {"[gateway]", "# x\n[gateway]", ""},
		"a default":         {"[storage]", "[log]\nlevel = 'info'\n[storage]", ""},
		"the same size":     {"1GiB", "1024MiB", ""},
		"a value":           {"1GiB", "2GiB", "storage.max_bytes"},
		"a removed option":  {`max_bytes = "1GiB"`, "", "storage.max_bytes"},
		"a value in a list": {"1884", "1885", "mqtt.listener[0].address"},
		"a list":            {`["a:9092"]`, `["a:9092", "b:9092"]`, "uplink.kafka.brokers"},
		"two options":       {`name = "g"`, "name = 'h'\nsite = 's'", "gateway.name gateway.site"},
		"a stream":          {`name = "mqtt"`, "name = 'mqtt'\npartitions = 3", "stream[0].partitions"},
		"another file":      {"ca.pem", "other.pem", "uplink.kafka.tls.ca_file"},
	} {
		if got := strings.Join(first.Changes(load(strings.Replace(text, tc.old, tc.new, 1))), " "); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
	for file, want := range map[string]string{"users": "", "cert.pem": "", "cert.key": "", "ca.pem": "uplink.kafka.tls.ca_file"} {
		later := time.Now().Add(time.Hour)
		await.NoError(t, os.Chtimes(filepath.Join(dir, file), later, later))
		if got := strings.Join(first.Changes(load(text)), " "); got != want {
			t.Errorf("after a change of %s: got %q, want %q", file, got, want)
		}
		first = load(text)
	}
	const key = "uplink.kafka.tls.ca_file"
	if !first.IsReloaded(key, load(text)) || first.IsReloaded(key, load(strings.Replace(text, "ca.pem", "other.pem", 1))) {
		t.Error("want the same file to be reloaded and a different file to need a restart")
	}
}
