package config

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/auth/certs"
	"cistern/bridge/drain/pace"
	"cistern/gossip/base/await"
)

func TestUplinkOptions(t *testing.T) {
	c, err := Parse("f", []byte(`
[uplink]
order = "live_first"
bytes_per_second = "20kB"
daily_bytes = "50MiB"
schedule = ["02:00-05:00", "22:30-01:00"]
linger = "10s"

[uplink.mqtt]
url = "mqtts://upstream.example:8883"
client_id = "g1"
user = "u"
password_file = "p"
prefix = "plant-7/"
qos = 2
window = 7
tls.ca_file = "ca.pem"
`))
	await.NoError(t, err)
	u, want := c.Uplink, Default().Uplink
	want.Order, want.BytesPerSecond, want.DailyBytes = OrderLiveFirst, 20_000, 50<<20
	want.Hours = []string{"02:00-05:00", "22:30-01:00"}
	want.Schedule = []pace.Window{{From: 120, To: 300}, {From: 22*60 + 30, To: 60}}
	want.Linger = 10 * time.Second
	want.MQTT = MQTTUplink{URL: "mqtts://upstream.example:8883", ClientID: "g1", User: "u", PasswordFile: "p",
		Prefix: "plant-7/", QoS: 2, Window: 7, Retain: true, Protocol: "auto", KeepAlive: 10 * time.Minute,
		TLS: certs.Client{Enabled: true, MinVersion: "1.2", CAFile: "ca.pem"}}
	if diff := cmp.Diff(want, u, allFields); diff != "" {
		t.Errorf("uplink (-want +got):\n%s", diff)
	}
	if u.Upstream() != UpstreamMQTT || u.Addresses()[0] != u.MQTT.URL {
		t.Errorf("got upstream %q, addresses %q; want mqtt, %s", u.Upstream(), u.Addresses(), u.MQTT.URL)
	}
}

func TestNoUpstream(t *testing.T) {
	if kind := (&Uplink{}).Upstream(); kind != UpstreamNone {
		t.Errorf("without an uplink: got upstream %q, want none", kind)
	}
}

func TestRelativePathsOfUplinks(t *testing.T) {
	c, err := Parse("f", []byte("[uplink.mqtt]\nuser='u'\npassword_file='q'\ntls.ca_file='ca'\n"))
	await.NoError(t, err)
	c.resolve(&document{file: "/etc/cistern/f"})
	for _, path := range []string{c.Uplink.MQTT.PasswordFile, c.Uplink.MQTT.TLS.CAFile} {
		if !strings.HasPrefix(path, "/etc/cistern/") {
			t.Errorf("got path %q, want it in /etc/cistern", path)
		}
	}
}

func TestUplinkErrors(t *testing.T) {
	checkErrors(t, map[string]errorCase{
		"moved":         {"[uplink.kafka]\nbytes_per_second = 5000", `f:2:1: uplink.kafka.bytes_per_second: unknown option (it belongs in [uplink])`},
		"tiny rate":     {"[uplink]\nbytes_per_second = 20", `f:2:1: uplink.bytes_per_second: is 20; allowed values are 0, 128B to 1TiB`},
		"schedule word": {"[uplink]\nschedule = ['2am']", `f:2:1: uplink.schedule: "2am" is not a time window, such as "02:00-05:00"`},
		"empty span":    {"[uplink]\nschedule = ['02:00-02:00']", `"00:00-24:00" is the whole day`},
		"schedule kind": {"[uplink]\nschedule = '02:00-05:00'", `must be an array`},
		"two upstreams": {"[uplink.kafka]\nbrokers = ['a:1']\n\n[uplink.mqtt]\nurl = 'mqtt://b'", `f:5:1: uplink.mqtt.url: a gateway can have only one uplink`},
		"the other one": {"[uplink.kafka]\nbrokers = ['a:1']\n\n[uplink.mqtt]\nurl = 'mqtt://b'", `f:2:1: uplink.kafka.brokers: a gateway can have only one uplink, but there are uplink.kafka.brokers and uplink.mqtt.url`},
		"mqtt url":      {"[uplink.mqtt]\nurl = 'tcp://h:1'", `f:2:1: uplink.mqtt.url: is "tcp://h:1"; must look like "mqtt://host:1883"`},
		"mqtt secret":   {"[uplink.mqtt]\nurl = 'mqtt://u:p@h:1'", `secrets don't belong`},
		"mqtt prefix":   {"[uplink.mqtt]\nprefix = 'a/#'", `f:2:1: uplink.mqtt.prefix: is "a/#"`},
	})
}

func TestLoadKafka(t *testing.T) {
	dir := t.TempDir()
	for name, test := range map[string]struct{ text, want string }{
		"of a gateway": {"[uplink.kafka]\nbrokers = ['a:1']\n[uplink.kafka.tls]\nenabled = true\n[site]\nkey_file = 'missing'\n[mqtt]\nnew = 1", ""},
		"no brokers":   {"[uplink.kafka]\ntopic = 'a'", "uplink.kafka.brokers: is missing"},
		"wrong option": {"[uplink.kafka]\nbroker = ['a:1']", "unknown option"},
		"missing file": {"[uplink.kafka]\nbrokers = ['a:1']\ntls.ca_file = 'ca.pem'", filepath.Join(dir, "ca.pem")},
		"no TOML":      {"[uplink.kafka", "f:1:"},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(dir, "f")
			await.NoError(t, os.WriteFile(file, []byte(test.text), 0o600))
			u, err := LoadKafka(file, "")
			k := u.Kafka
			if test.want == "" && (err != nil || !slices.Equal(k.Brokers, []string{"a:1"}) || !k.TLS.Enabled) {
				t.Errorf("got %+v, %v", k, err)
			}
			if test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)) {
				t.Errorf("got %v, want %q", err, test.want)
			}
		})
	}
	if _, err := LoadKafka(filepath.Join(dir, "none"), ""); !errors.Is(err, ErrNoFile) {
		t.Errorf("without the file: got %v", err)
	}
}

func TestHostedErrors(t *testing.T) {
	const (
		fixed  = "[uplink.kafka]\nbrokers = ['a:1']\ntopic = 'telemetry'\n"
		named  = "[gateway]\nsite = 'plant-7'\n"
		alarms = "[[stream]]\nname = 'alarms'\n"
		iam    = "[uplink.kafka.sasl]\nmechanism = 'AWS_MSK_IAM'\n"
	)
	checkErrors(t, map[string]errorCase{
		"invalid own topic":   {fixed + alarms + "topic = 'alarm/#'", `f:6:1: stream[0].topic: is "alarm/#", which gives no valid Kafka topic`},
		"own command topic":   {fixed + alarms + "topic = 'cistern.commands.other'", `f:6:1: stream[0].topic: the stream "alarms" would be drained to the Kafka topic`},
		"own topic, MQTT":     {"[uplink.mqtt]\nurl = 'mqtt://h'\n" + alarms + "topic = 'a'", `the upstream is an MQTT broker`},
		"time as a path":      {fixed + alarms + "time = 'rx.time'", `f:6:1: stream[0].time: is "rx.time", which is not a JSON pointer (write "/rx/time" for`},
		"time with a tilde":   {fixed + alarms + "time = '/a~b'", `which is not a JSON pointer`},
		"time too long":       {fixed + alarms + "time = '/" + strings.Repeat("t", 200) + "'", `time: has 201 bytes; at most 200`},
		"time, MQTT":          {"[uplink.mqtt]\nurl = 'mqtt://h'\n" + alarms + "time = '/t'", `sets timestamps in Kafka, but the upstream is an MQTT broker`},
		"time for receipts":   {fixed + "[[stream]]\nname = 'cistern-receipts'\ntime = '/t'", `can't be set for the built-in stream`},
		"topic for receipts":  {fixed + "[[stream]]\nname = 'cistern-receipts'\ntopic = 'a'", `can't be set for the built-in stream`},
		"unreachable route":   {"[[mqtt.route]]\nfilter = 'a/#'\n[[mqtt.route]]\nfilter = 'a/b/#'", `f:4:1: mqtt.route[1].filter: is "a/b/#", which can never match`},
		"unknown placeholder": {strings.Replace(fixed, "telemetry", "{sight}.{stream}", 1), `f:3:1: uplink.kafka.topic: is "{sight}.{stream}", which has an unknown placeholder (the placeholders are {site} and {stream})`},
		"command topic":       {fixed + named + "[downlink]\ntopic = 'telemetry'", `the stream "mqtt" would be drained to the Kafka topic "telemetry", which is named like a command topic`},
		"report topic":        {strings.Replace(fixed, "telemetry", "cistern.status", 1), `which is the topic for status reports`},
		"no credentials":      {iam, `credentials_file is missing`},
		"IAM with a user":     {iam + "credentials_file = 'c'\nuser = 'u'", `have no effect with AWS_MSK_IAM`},
		"credentials, PLAIN":  {"[uplink.kafka.sasl]\nmechanism = 'PLAIN'\ncredentials_file = 'c'", `needs mechanism = "AWS_MSK_IAM"`},
		"ALPN without TLS":    {"[uplink.mqtt]\nurl = 'mqtt://h'\nalpn = 'mqtt'", `f:3:1: uplink.mqtt.alpn: needs TLS`},
	})
	for _, text := range []string{
		fixed + alarms,
		fixed + alarms + "[[mqtt.route]]\nfilter = '#'\nstream = 'alarms'",
		fixed + named + "[downlink]\ntopic = 'commands'",
	} {
		if c, err := Parse("f", []byte(text)); err != nil || c.TopicOf(c.Streams[0]) != "telemetry" {
			t.Errorf("%q: got the streams %+v, %v; want the first in the fixed topic", text, c.Streams, err)
		}
	}
}
