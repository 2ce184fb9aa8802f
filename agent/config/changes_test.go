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
[[bridge]]
name = "b"
url = "mqtts://b"
client_id = "b"
topics = ["x"]
tls.ca_file = "bridge.pem"
`
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	for _, name := range []string{"users", "ca.pem", "cert.pem", "cert.key", "other.pem", "bridge.pem"} {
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
		"a stream":          {`name = "mqtt"`, "name = 'mqtt'\npartitions = 3", "stream[mqtt].partitions"},
		"a new stream":      {"[[stream]]", "[[stream]]\nname = 'a'\n[[stream]]", "stream[a]"},
		"the audit log":     {"[[stream]]", "[[stream]]\nname = 'cistern.audit'\nretention = '1d'\n[[stream]]", "stream[cistern.audit].retention"},
		"another file":      {"ca.pem", "other.pem", "uplink.kafka.tls.ca_file"},
	} {
		if got := strings.Join(first.Changes(load(strings.Replace(text, tc.old, tc.new, 1))), " "); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
	for file, want := range map[string]string{"users": "", "cert.pem": "", "cert.key": "", "ca.pem": "", "bridge.pem": "bridge[0].tls.ca_file"} {
		later := time.Now().Add(time.Hour)
		await.NoError(t, os.Chtimes(filepath.Join(dir, file), later, later))
		if got := strings.Join(first.Changes(load(text)), " "); got != want {
			t.Errorf("after a change of %s: got %q, want %q", file, got, want)
		}
		first = load(text)
	}
}

// A reload takes every live option, whatever the order of the streams, and nothing else.
func TestWithLive(t *testing.T) {
	parse := func(text string) *Config {
		c, err := Parse("f.toml", []byte(text))
		await.NoError(t, err)
		return &c
	}
	const before = "[[stream]]\nname = 'a'\n[[stream]]\nname = 'b'\n[[stream]]\nname = 'removed.codec'\n"
	const live = `log.level = "debug"
uplink = { linger = "9s", bytes_per_second = "1MiB", daily_bytes = "1GiB", schedule = ["02:00-05:00"] }
[[mqtt.route]]
filter = "new/#"
stream = "new"
[[stream]]
name = "new"
lane = "alarm"
[[stream]]
name = "cistern.audit"
retention = "1d"
[[stream]]
name = "b"
[[stream]]
name = "a"
retention = "1h"
retention_bytes = "1GiB"
drop_undrained = true
when_full = "drop_oldest"
`
	started := parse(before)
	next := parse("mqtt.max_keep_alive = '1h'\n" + live + "codec = 'zstd'\n")
	reloaded := started.WithLive(next)
	if got := reloaded.Changes(parse(live)); len(got) > 0 || len(reloaded.Uplink.Schedule) != 1 {
		t.Errorf("after the reload, %q are wrong, and the schedule is %v", got, reloaded.Uplink.Schedule)
	}
	if got := started.Changes(parse(before)); len(got) > 0 {
		t.Errorf("the reload has changed %q in the config from the start", got)
	}
	if got, want := strings.Join(started.NeedsRestart(next), " "), "mqtt.max_keep_alive stream[a].codec"; got != want {
		t.Errorf("NeedsRestart: got %q, want %q", got, want)
	}

	// Once a stream exists, its options are those that it is in use with, even after its declaration was removed.
	otherLane := parse(strings.Replace(live, "alarm", "bulk", 1))
	for state, running := range map[string]*Config{"declared": reloaded, "removed": reloaded.WithLive(started)} {
		running = running.WithExisting(otherLane, reloaded.Stream)
		if got, want := strings.Join(running.NeedsRestart(otherLane), " "), "stream[new].lane"; got != want {
			t.Errorf("another lane for a stream that is %s: got %q, want %q", state, got, want)
		}
	}
}
