package config

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config/configdata"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// allFields lets cmp compare unexported fields, too.
var allFields = cmp.Exporter(func(reflect.Type) bool { return true })

// Uncommenting the options in the sample changes nothing.
func TestSampleHasTheDefaults(t *testing.T) {
	single := regexp.MustCompile(`(?m)^# `)
	uncommented := single.ReplaceAllString(Sample, "")
	for name, text := range map[string]string{"empty": "", "sample": Sample, "short": ShortSample(), "uncommented": uncommented} {
		got, err := Parse(name, []byte(text))
		await.NoError(t, err)
		want := Default()
		if diff := cmp.Diff(want, got, allFields); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
	got, want := Default().Streams, []metadata.StreamConfig{metadata.DefaultStreamConfig(metadata.DefaultStream)}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("streams of the sample (-want +got):\n%s", diff)
	}
}

// The short sample lists the 20 options of a typical site and fits on two screens.
func TestShortSample(t *testing.T) {
	const usualSite = `
gateway = { name = "gateway-1", site = "plant-7", data = "/var/lib/cistern" }
site = { key_file = "site.key", operators = [], bootstrap_expect = 2, join = ["10.0.0.11:7610"] }
status.http = "127.0.0.1:8080"
[mqtt]
password_file = "users"
acl_file = "acl"
[[mqtt.listener]]
address = ":8883"
cert_file = "gateway.pem"
key_file = "gateway.key"
[uplink.kafka]
brokers = ["kafka:9093"]
topic = "{site}"
tls.ca_file = "ca.pem"
sasl = { mechanism = "PLAIN", user = "plant-7", password_file = "password" }
`
	short := ShortSample()
	uncommented := input{"short", regexp.MustCompile(`(?m)^(# |##   )`).ReplaceAll([]byte(short), nil)}
	_, d := read(uncommented)
	await.NoError(t, d.err())
	if keys := regexp.MustCompile(`(?m)^\w+ = `).FindAll(uncommented.text, -1); len(keys) != 20 {
		t.Errorf("got %d options, want 20: %q", len(keys), keys)
	}
	_, site := read(input{"site", []byte(usualSite)})
	await.NoError(t, site.err())
	for path := range site.at {
		if !d.isSet(path) {
			t.Errorf("the short sample lacks %s", path)
		}
	}
	if wide := regexp.MustCompile(`.{81,}`).FindString(short); wide != "" || strings.Count(short, "\n") > 70 {
		t.Errorf("got %d lines, and the wide one %q; want 70 lines of 80 columns at most", strings.Count(short, "\n"), wide)
	}
}

// Every field of Config is in the sample, and the examples in the sample have no errors.
func TestSampleHasEveryOption(t *testing.T) {
	text := regexp.MustCompile(`(?m)^(# |##   )`).ReplaceAllString(Sample, "")
	before, bridge, _ := strings.Cut(text, "\n[uplink.mqtt]\n") // its example rule needs a broker
	text = before + "\n[uplink.mqtt]\n" + strings.Replace(strings.Replace(bridge, `url = ""`, `url = "mqtt://h"`, 1), `client_id = ""`, `client_id = "c"`, 1)
	c, err := Parse("sample", []byte(text))
	await.NoError(t, err)
	if len(c.Bridges) != 1 || c.Uplink.Kafka.SASL.User != "gateway-1" {
		t.Fatalf("got %+v, want the source and the user of the examples", c)
	}
	for path := range c.values() {
		table, key := split(path)
		known := slices.ContainsFunc(optionsIn(table), func(k declaration) bool { return k.key == key })
		known = known || (table == "uplink.kafka.tls" && (key == "skip_hostname_check" || key == "min_version"))                   // only for MQTT brokers
		known = known || path == "uplink.mqtt.tls.skip_hostname_check"                                                             // only for bridges
		known = known || path == "kafka.chain_file" || path == "kafka.cipher_suites"                                               // only for MQTT listeners
		if !known && !strings.HasSuffix(path, "mqtt.tls.enabled") && path != "bridge[0].tls.enabled" && path != "board.led.pull" { // the URL sets enabled; an output has no pull resistor
			t.Errorf("the sample lacks %s", path)
		}
	}
}

// The limits in the sample match the limits of the packages that use the values.
func TestLimitsInSample(t *testing.T) {
	for _, test := range []struct {
		table, key string
		low, high  int64
	}{
		{"site", "bootstrap_expect", 0, metadata.MaxMembers},
		{"[stream]", "partitions", 1, metadata.MaxPartitions},
		{"[stream]", "replicas", 0, metadata.MaxReplicas},
		{"[stream]", "min_insync", 0, metadata.MaxReplicas},
		{"kafka", "client_bytes_per_second", 1 << 10, 1 << 40},
	} {
		for value, allowed := range map[int64]bool{test.low: true, test.high: true, test.low - 1: false, test.high + 1: false} {
			text := fmt.Sprintf("[%s]\n%s = %v", test.table, test.key, value)
			_, err := Parse("f", []byte(text))
			if rejected := err != nil && strings.Contains(err.Error(), "; allowed values are"); rejected == allowed {
				t.Errorf("%s: got %v, want allowed: %t", text, err, allowed)
			}
		}
	}
}

func TestStreamsAndRoutes(t *testing.T) {
	const text = `
gateway = { name = "g1", site = "plant-7", data = "/data" }
storage.max_bytes = "1.5GiB"

[[stream]]
name = "alarms"
partitions = 3
lane = "alarm"
acks = 1
codec = "lz4"
commit_window = "20ms"
retention = "2w"
retention_bytes = "2GiB"
drop_undrained = true
when_full = "drop_oldest"

[[stream]]
name = "rest"
partitions = 2
drain = false

[[mqtt.route]]
filter = "alarm/#"
stream = "alarms"
key = "{2}"
tombstone = true

[[mqtt.route]]
filter = "#"

[uplink.kafka]
brokers = ["a:9092", "b:9092"]

[uplink.kafka.tls]
ca_file = "ca.pem"
`
	c, err := Parse("f", []byte(text))
	await.NoError(t, err)
	want := metadata.StreamConfig{
		Name: "alarms", Partitions: 3, Lane: "alarm", Acks: metadata.AcksLeader, Codec: metadata.CodecLZ4,
		CommitWindow:  20 * time.Millisecond,
		RetentionTime: 14 * day, RetentionBytes: 2 << 30, DropUndrained: true, WhenFull: metadata.DropOldest,
	}
	if diff := cmp.Diff(want, c.Streams[0]); diff != "" {
		t.Errorf("stream (-want +got):\n%s", diff)
	}
	if c.Streams[1].Drains() || !c.Streams[0].Drains() {
		t.Errorf("stream: got %+v, want no drain", c.Streams[1])
	}
	if names := []string{c.Streams[0].Name, c.Streams[1].Name, c.Streams[2].Name}; !reflect.DeepEqual(names, []string{"alarms", "rest", "mqtt"}) {
		t.Errorf("streams: got %v, want alarms, rest, mqtt", names)
	}
	if r := c.MQTT.Routes[0]; !reflect.DeepEqual(r, record.Route{Filter: "alarm/#", Stream: "alarms", Key: "{2}", Tombstone: true}) {
		t.Errorf("first route: got %+v, want that of alarm/#", r)
	}
	if !c.Uplink.Kafka.TLS.Enabled || len(c.Uplink.Kafka.Brokers) != 2 {
		t.Errorf("uplink: got %+v, want TLS and two brokers", c.Uplink.Kafka)
	}
	if c.Gateway.Site != "plant-7" || c.Storage.MaxBytes != 3<<29 {
		t.Errorf("got %+v, %+v; want site plant-7 and 1.5 GiB", c.Gateway, c.Storage)
	}
	for _, s := range c.Streams {
		if err := s.Validate(); err != nil {
			t.Error(err)
		}
	}
}

// Topics without a route go to the default stream.
func TestDefaultRoute(t *testing.T) {
	const alarms = "[[stream]]\nname = 'alarms'\n[[mqtt.route]]\nstream = 'alarms'\nfilter = "
	rest := record.Route{Filter: "#", Stream: "mqtt"}
	for name, test := range map[string]struct {
		text    string
		routes  []record.Route
		streams string
	}{
		"none":       {"", []record.Route{rest}, "mqtt"},
		"some":       {alarms + "'+/alarm'", []record.Route{{Filter: "+/alarm", Stream: "alarms"}, rest}, "alarms mqtt"},
		"everything": {alarms + "'#'", []record.Route{{Filter: "#", Stream: "alarms"}}, "alarms"},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := Parse("f", []byte(test.text))
			await.NoError(t, err)
			if diff := cmp.Diff(test.routes, c.MQTT.Routes); diff != "" {
				t.Errorf("routes (-want +got):\n%s", diff)
			}
			var streams []string
			for _, s := range c.Streams {
				streams = append(streams, s.Name)
			}
			if got := strings.Join(streams, " "); got != test.streams {
				t.Errorf("streams: %s, want %s", got, test.streams)
			}
		})
	}
}

// errorCase is an invalid configuration and a substring of the expected error.
type errorCase struct{ text, want string }

func checkErrors(t *testing.T, tests map[string]errorCase) {
	t.Helper()
	for name, test := range tests {
		if _, err := Parse("f", []byte(test.text)); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s:\n got %v\nwant %s", name, err, test.want)
		}
	}
}

func TestErrors(t *testing.T) {
	checkErrors(t, map[string]errorCase{
		"syntax":              {"[log]\nlevel = debug", `f:2:9: `},
		"unknown section":     {"[storge]", `f:1:2: storge: unknown option (did you mean "storage"?)`},
		"unknown option":      {"[storage]\nmax_byte = 4", `f:2:1: storage.max_byte: unknown option (did you mean "max_bytes"?)`},
		"swapped letters":     {"log.lvele = 'info'", `f:1:5: log.lvele: unknown option (did you mean "level"?)`},
		"nothing like it":     {"[log]\nbanana = 1", `f:2:1: log.banana: unknown option (valid options: level)`},
		"no hint at internal": {"[log]\nramp_up = true", `log.ramp_up: unknown option (valid options: level)`},
		"wrong type":          {"[gateway]\nname = 4", `f:2:1: gateway.name: is 4; must look like name = "..."`},
		"unknown header":      {"mqtt.headers = ['mqtt.topics']", `mqtt.headers[0]: is "mqtt.topics"; allowed values are "mqtt.topic", "cistern.id", "cistern.user", "mqtt.client" (did you mean "mqtt.topic"?)`},
		"header without list": {"mqtt.headers = 'mqtt.topic'", `must be an array of strings (write ["mqtt.topic"])`},
		"wrong word":          {"[log]\nlevel = 'INFO'", `f:2:1: log.level: is "INFO"; allowed values are "debug", "info", "warn", "error" (did you mean "info"?)`},
		"range":               {"[[stream]]\nname = 'a'\npartitions = 0", `f:3:1: stream[0].partitions: is 0; allowed values are 1 to 1024`},
		"range in the 2nd":    {"[[stream]]\nname = 'a'\n[[stream]]\nname = 'b'\n  partitions = 1025", `f:5:3: stream[1].partitions: is 1025`},
		"float":               {"[[stream]]\nname = 'a'\npartitions = 1.5", `f:3:1: stream[0].partitions: is 1.5; allowed values are 1 to 1024 (for example partitions = 1)`},
		"size range":          {"mqtt.max_packet_bytes = '4MiB'", `f:1:6: mqtt.max_packet_bytes: is "4MiB"; allowed values are 128B to 3MB`},
		"negative size":       {"storage.max_bytes = -1", `allowed values are 0 to 1024TiB`},
		"no size":             {"storage.max_bytes = 'lots'", `"lots" is not a size; sizes look like`},
		"too few segments":    {"storage.max_bytes = '5MiB'", `is 5.0MiB; the journal needs at least 8.0MiB`},
		"no duration":         {"[[stream]]\nname = 'a'\nretention = '7 days'", `f:3:1: stream[0].retention: "7 days" is not a duration`},
		"acks":                {"[[stream]]\nname = 'a'\nacks = 2", `f:3:1: stream[0].acks: is 2; allowed values are "all", 1, 0`},
		"window":              {"[[stream]]\nname = 'a'\ncommit_window = '2m'", `is "2m"; allowed values are "auto", 0s to 1m`},
		"no stream name":      {"\n[[stream]]\nacks = 1", `f:2:3: stream[0]: name is missing (for example name = "mqtt")`},
		"bad stream name":     {"[[stream]]\nname = 'a/b'", `only A-Z a-z 0-9 . _ - are`},
		"twice":               {"[[stream]]\nname = 'a'\n[[stream]]\nname = 'a'", `f:4:1: stream[1].name: "a" was declared above`},
		"stream not array":    {"[stream]\nname = 'a'", `f:1:2: stream: is a table; must look like [[stream]]`},
		"route to nowhere":    {"[[stream]]\nname='alarms'\n[[mqtt.route]]\nfilter='#'\nstream='alarm'", `f:5:1: mqtt.route[0].stream: stream "alarm" is not declared (did you mean "alarms"?)`},
		"bad filter":          {"[[mqtt.route]]\nfilter='a/#/b'", `f:2:1: mqtt.route[0].filter: "a/#/b" is not a topic filter`},
		"Kafka wildcard":      {"[kafka]\nlisten = '127.0.0.1:9092'\nadvertise = '0.0.0.0'", `f:3:1: kafka.advertise: is "0.0.0.0"; must be the host`},
		"Kafka port 0":        {"[kafka]\nlisten = '127.0.0.1:9092'\nadvertise = 'gw:0'", `kafka.advertise: "gw:0" is not an address to connect to`},
		"half a Kafka key":    {"[kafka]\nlisten = '127.0.0.1:9092'\nkey_file = 'k'", `f:1:2: kafka: cert_file and key_file go together`},
		"no port":             {"[[mqtt.listener]]\naddress = '127.0.0.1'", `missing port`},
		"inline password":     {"[uplink.kafka.sasl]\npassword = 'x'", `secrets don't belong in the configuration (put it in a file with mode 0600`},
		"long client_id":      {"[uplink.mqtt]\nurl='mqtt://h:1883'\nclient_id='" + strings.Repeat("c", maxClientID+1) + "'", `client_id: has 257 bytes; at most 256`},
		"broker":              {"[uplink.kafka]\nbrokers = ['kafka']", `addresses look like "kafka.example.com:9092"`},
		"broker without host": {"[uplink.kafka]\nbrokers = [':9092']", `":9092" is not an address to connect to`},
		"half a certificate":  {"[uplink.kafka.tls]\ncert_file = 'c'", `f:1:15: uplink.kafka.tls: cert_file and key_file go together`},
	})
}

func TestDownlinkErrors(t *testing.T) {
	const named, kafka = "[gateway]\nsite = 'plant-7'\n", "[uplink.kafka]\nbrokers = ['kafka:9092']\n"
	const upstream, down = named + kafka, "[downlink]\ntopic = 'commands.{site}'\n"
	checkErrors(t, map[string]errorCase{
		"no upstream":        {named + down + "allow = ['#']", `f:4:1: downlink.topic: needs a Kafka cluster`},
		"MQTT upstream":      {named + "[uplink.mqtt]\nurl = 'mqtt://h'\n" + down + "allow = ['#']", `needs Kafka as the upstream`},
		"no site name":       {kafka + down, `gateway.site: is "default", the name of every unnamed site`},
		"receipts' topic":    {upstream + "[downlink]\ntopic = 'cistern-receipts.{site}'", `named like a status report or delivery receipt topic`},
		"no topic":           {upstream + "[downlink]\nallow = ['#']", `downlink.allow: has no effect without the Kafka topic`},
		"bad topic":          {upstream + "[downlink]\ntopic = 'o/{site}'", `"o/plant-7" is not a valid Kafka topic name`},
		"stream of commands": {upstream + down + "[[stream]]\nname = 'commands.plant-9'", `"commands.plant-9", which is named like a command topic`},
		"stream of receipts": {kafka + "[[stream]]\nname = 'cistern-receipts.plant-9'", `named like a delivery receipt topic`},
		"bad filter":         {upstream + "[downlink]\ntopic = 'o'\nallow = ['a#']", `"a#" is not a topic filter`},
		"partitions":         {upstream + "[downlink]\ntopic = 'o'\n[[stream]]\nname = 'cistern-commands'\npartitions = 2", `have one partition`},
		"route":              {"[[stream]]\nname = 'cistern-commands'\n[[mqtt.route]]\nfilter = '#'\nstream = 'cistern-commands'", `only [downlink] writes to this stream`},
	})
}

// A card has the section from the start, whichever upstream it gets.
func TestDownlinkWithoutCommandsWaitsForKafka(t *testing.T) {
	const card = "[gateway]\nsite = 'plant-7'\n[downlink]\ntopic = 'commands.{site}'\nallow = []\n"
	for upstream, wantActive := range map[string]bool{
		"[uplink.kafka]\nbrokers = []":             false,
		"[uplink.mqtt]\nurl = 'mqtt://h'":          false,
		"[uplink.kafka]\nbrokers = ['kafka:9092']": true,
	} {
		c, err := Parse("f", []byte(card+upstream))
		if err != nil {
			t.Fatalf("%s: %v", upstream, err)
		}
		hasTopic := c.Downlink.Topic != ""
		_, hasStream := c.Stream("cistern-receipts")
		if hasTopic != wantActive || hasStream != wantActive {
			t.Errorf("%s: has a topic: %t, has the streams: %t; want %t", upstream, hasTopic, hasStream, wantActive)
		}
	}
}

func TestByteOrderMarkIsIgnored(t *testing.T) {
	if _, err := Parse("cistern.toml", []byte("\ufeff[machine]\r\nhostname = \"press-7\"\r\n")); err != nil {
		t.Error(err)
	}
}

// Errors about unknown options come first, since they may be the cause of the others.
func TestErrorsInOrder(t *testing.T) {
	_, err := Parse("f", []byte("[log]\nlevel = 1\nformt = 'x'\n[gateway]\nnam = 1"))
	var all configdata.Errors
	if !errors.As(err, &all) || len(all) != 3 {
		t.Fatalf("want 3 errors, got %v", err)
	}
	for i, line := range []int{3, 5, 2} {
		if all[i].Line != line {
			t.Errorf("error %d is about line %d, want %d", i, all[i].Line, line)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(Sample)
	f.Add("[[a]]\nb.c = {d = [{e = 1}]}\n[a.b]\n[[mqtt.route]]\n[mqtt.route.x]")
	f.Fuzz(func(t *testing.T, text string) {
		c, err := Parse("f", []byte(text))
		if err != nil {
			return
		}
		for _, s := range c.Streams {
			if err := s.Validate(); err != nil {
				t.Fatalf("accepted an invalid stream: %v", err)
			}
		}
	})
}

// A value of the wrong type is one mistake, so it gets one error, and none about a value that nobody wrote.
func TestWrongTypeIsReportedOnce(t *testing.T) {
	all, _ := readSample()
	for _, k := range all {
		if !strings.HasPrefix(k.example, k.key+" = ") {
			continue // a table
		}
		wrong := "1.5"
		if strings.HasPrefix(k.example, k.key+" = [") {
			wrong = "[1.5]"
		}
		path := join(k.table, k.key)
		text := strings.ReplaceAll(path, "[0].", " = [{") + " = " + wrong + strings.Repeat("}]", strings.Count(path, "[0]."))
		_, err := Parse("cistern.toml", []byte(text))
		found, _ := errors.AsType[configdata.Errors](err)
		found = slices.DeleteFunc(found, func(e *configdata.Error) bool { return strings.TrimSuffix(e.Key, "[0]") != path })
		if len(found) != 1 || !strings.HasPrefix(found[0].Problem, "is 1.5;") {
			t.Errorf("%s: got %v, want only that 1.5 is wrong", text, found)
		}
	}
}

// An error must not seem to reject a value that it lists as allowed.
func TestNumberOfTheWrongType(t *testing.T) {
	for value, want := range map[string]string{`"1"`: "remove the quotes", "1.0": "is 1.0;"} {
		_, err := Parse("f", []byte("[[stream]]\nname = 'mqtt'\nacks = "+value))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("acks = %s: got %v, want %q", value, err, want)
		}
	}
	if _, err := Parse("f", []byte(`mqtt.listener = [{websocket = ""}]`)); err == nil || strings.Contains(err.Error(), "quotes") {
		t.Errorf("empty string for a boolean: got %v, want an error without a hint about quotes", err)
	}
}
