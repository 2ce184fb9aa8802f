package agent

import (
	"fmt"
	"log/slog"
	"maps"
	"os"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/host/process"
	"cistern/agent/part"
	"cistern/agent/site"
	"cistern/bridge/auth/operator"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/mqtt/client"
	"cistern/gossip"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/gossip/transport/sitekey"
)

// Most fields of a part's Config may be left out, so that the part can be tested alone. If the agent leaves one out, the
// gateway still works, but is slower after a failure, or ignores an option. So these tests open gateways that use every
// feature, and look at what each part was given. What a part does with it is for the part's own tests.

// siteOptions and standaloneOptions have no value that is the default, or that a part would choose for itself.
const siteOptions = `
[gateway]
name = "g"
site = "plant"
[site]
key_file = "{key}"
gossip = "{gossip}"
listen = "{listen}"
join = ["127.0.0.1:1"]
bootstrap_expect = 5
virtual_ip = "192.0.2.9/24"
zone = "north"
operators = ["{operator}"]
mdns = true
[storage]
max_bytes = "900MiB"
daily_write_budget = "3GiB"
[mqtt]
password_file = "{users}"
acl_file = "{acl}"
headers = ["mqtt.topic", "cistern.id"]
queue_qos0 = true
session_expiry = "41h"
max_connections = 42
max_packet_bytes = 43000
max_payload_bytes = 4400
max_keep_alive = "45s"
[[mqtt.listener]]
address = "127.0.0.2:0"
acl_file = "{acl}"
[kafka]
listen = "127.0.0.3:0"
client_bytes_per_second = 46000
[uplink]
order = "live_first"
envelope = true
linger = "47s"
bytes_per_second = 48000
daily_bytes = 490000
schedule = ["01:00-02:00"]
proxy.url = "http://127.0.0.1:2"
[uplink.kafka]
brokers = ["127.0.0.1:3"]
topic = "t.{stream}"
mode = "at_least_once"
timeout = "51s"
tls.enabled = true
sasl = { mechanism = "OAUTHBEARER", token_file = "{secret}", extensions = ["a=b"] }
[downlink]
topic = "commands"
allow = ["set/#"]
[[bridge]]
name = "cloud"
url = "mqtt://127.0.0.1:4"
client_id = "plant"
topics = ["alarm/#"]
[status]
hosts = ["gateway.example"]
report = "52s"
[internal]
receive_maximum = 53
segment_bytes = "8MiB"
scrub_every = "54h"
raft_heartbeat = "55s"
max_replica_lag = "56s"
replace_after = "57s"
drain_after = "58s"
rebalance_after = "59s"
drain_back_after = "61s"
probe_interval = "32s"
probe_timeout = "31s"
`

const standaloneOptions = `
[kafka]
listen = "127.0.0.3:0"
[uplink.mqtt]
url = "mqtts://127.0.0.1:5"
client_id = "up"
user = "gateway"
password_file = "{secret}"
prefix = "plant/"
space = "_"
qos = 2
window = 62
alpn = "mqtt"
protocol = "3.1.1"
keep_alive = "63s"
`

// defaultSiteOptions are for a gateway that forms a site by itself.
const defaultSiteOptions = `
[site]
key_file = "{key}"
gossip = "{gossip}"
listen = "{listen}"
bootstrap_expect = 1
[kafka]
listen = "127.0.0.1:0"
[uplink.kafka]
brokers = ["127.0.0.1:1"]
`

// withFiles creates the files and reserves the ports that options refer to.
func withFiles(t *testing.T, options string) string {
	t.Helper()
	keyFile := newSiteKey(t)
	_, err := sitekey.Add(keyFile) // as during a rotation
	await.NoError(t, err)
	operatorKey, err := operator.Generate("anna")
	await.NoError(t, err)
	return strings.NewReplacer(
		"{key}", keyFile, "{operator}", operatorKey.Public().String(),
		"{gossip}", porttest.Reserve(t), "{listen}", porttest.Reserve(t),
		"{users}", tempFile(t, ""), "{acl}", tempFile(t, "topic read #\n"), "{secret}", tempFile(t, "secret"),
	).Replace(options)
}

// structs holds the structs of this module that can be reached from an agent, by the name of their type.
type structs map[string][]reflect.Value

// structsOf opens a gateway, and closes it again so that nothing changes while it is inspected.
func structsOf(t *testing.T, options string, whileOpen ...func(*Agent)) structs {
	t.Helper()
	a := newAgent(t, withFiles(t, options))
	a.started = time.Now()
	a.process.Hangups = make(chan os.Signal)
	if a.config.IsSite() { // as on a card that starts its site again
		await.NoError(t, os.MkdirAll(a.config.Gateway.Data, 0o700))
		await.NoError(t, site.AddressBook{Restarted: a.started}.Save(&a.config))
	}
	await.NoError(t, a.open())
	for _, f := range whileOpen {
		f(a)
	}
	await.NoError(t, a.close())
	all := structs{}
	all.collect(reflect.ValueOf(a), map[reflect.Value]bool{})
	return all
}

func (all structs) collect(v reflect.Value, seen map[reflect.Value]bool) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if target := v.Elem(); !seen[target] {
			seen[target] = true
			all.collect(target, seen)
		}
	case reflect.Slice, reflect.Map:
		for _, element := range v.Seq2() {
			all.collect(element, seen)
		}
	case reflect.Struct:
		isOurs := strings.HasPrefix(v.Type().PkgPath(), "cistern/") || v.Type().Name() == ""
		if !isOurs || v.Type().PkgPath() == "cistern/agent/config" { // an option must get further than the config
			return
		}
		name := v.Type().String()
		all[name] = append(all[name], v)
		for _, field := range v.Fields() {
			all.collect(field, seen)
		}
	}
}

// want checks the fields that are named like "pace.Config.DailyBytes" in all structs of their type.
func (all structs) want(t *testing.T, fields map[string]any) {
	t.Helper()
	for name, want := range fields {
		path := strings.Split(name, ".")
		found := all[path[0]+"."+path[1]]
		if len(found) == 0 {
			t.Errorf("%s: no part has such a struct", name)
		}
		for _, got := range found {
			for _, field := range path[2:] {
				for got.Kind() == reflect.Pointer || got.Kind() == reflect.Interface {
					got = got.Elem()
				}
				got = got.FieldByName(field)
			}
			if literal(got) != literal(reflect.ValueOf(want)) {
				t.Errorf("%s is %s, want %s", name, literal(got), literal(reflect.ValueOf(want)))
			}
		}
	}
}

// literal formats a value without its String method, which can't be called on what is reached through an unexported field.
func literal(v reflect.Value) string {
	if v.CanInt() {
		return fmt.Sprint(v.Int())
	}
	if v.CanUint() {
		return fmt.Sprint(v.Uint())
	}
	return fmt.Sprintf("%#v", v)
}

func TestOptionsReachTheirParts(t *testing.T) {
	gossipProfile := gossip.Wired()
	gossipProfile.ProbeInterval = 32 * time.Second
	gossipProfile.ProbeTimeout = 31 * time.Second
	raftProfile := quorum.Wired()
	raftProfile.Heartbeat = 55 * time.Second
	raftProfile.Election = 55 * time.Second
	raftProfile.Lease = 55 * time.Second
	policy := controller.DefaultPolicy()
	policy.ReplaceAfter = 57 * time.Second
	policy.DrainAfter = 58 * time.Second
	policy.RebalanceAfter = 59 * time.Second
	policy.DrainBackAfter = 61 * time.Second

	structsOf(t, siteOptions).want(t, map[string]any{
		"gossip.Config.Name":                 "g",
		"gossip.Config.Site":                 "plant",
		"gossip.Config.Join":                 []string{"127.0.0.1:1"},
		"gossip.Config.Profile":              gossipProfile,
		"gossip.Config.Meta.BootstrapExpect": 5,
		"gossip.Config.Meta.Zone":            "north",
		"quorum.Config.Profile":              raftProfile,
		"quorum.Config.RareHeartbeats":       false, // because of live_first
		"quorum.Keeper.Policy":               policy,
		"replica.Config.MaxReplicaLag":       56 * time.Second,
		"replica.Config.ScrubInterval":       54 * time.Hour,

		"agent.Agent.store.cfg.MaxBytes":     900 << 20,
		"agent.Agent.store.cfg.SegmentBytes": 8 << 20,
		"health.Config.WriteBudget":          int64(3 << 30),

		"session.Config.Expiry":                       41 * time.Hour,
		"session.Config.Gateway":                      "g",
		"mqtt.Config.Limits.Connections":              42,
		"mqtt.Config.Limits.PacketBytes":              43000,
		"mqtt.Config.Limits.PayloadBytes":             4400,
		"mqtt.Config.Limits.KeepAlive":                45 * time.Second,
		"mqtt.Config.Limits.ReceiveMaximum":           53,
		"mqtt.Config.Limits.MemoryBytes":              process.DeviceMemory(),
		"broker.Config.Site":                          "plant",
		"broker.Config.Listener.ClientBytesPerSecond": 46000,

		"drain.Config.Order":           drain.OrderLiveFirst,
		"drain.Config.Linger":          47 * time.Second,
		"pace.Config.BytesPerSecond":   48000,
		"pace.Config.DailyBytes":       490000,
		"kafka.Config.Brokers":         []string{"127.0.0.1:3"},
		"kafka.Config.ClientID":        "cistern-g",
		"kafka.Config.RequestTimeout":  51 * time.Second,
		"kafka.Config.SASL.Mechanism":  "OAUTHBEARER",
		"kafka.Config.SASL.Extensions": []string{"a=b"},
		"kafkasink.Config.Site":        "plant",
		"kafkasink.Config.Topic":       "t.{stream}",
		"kafkasink.Config.Mode":        kafkasink.ModeAtLeastOnce,
		"kafkasource.Source.Topic":     "commands",
		"kafkasource.Source.Wait":      50 * time.Second, // because of the proxy
		"downlink.Config.Site":         "plant",
		"downlink.Config.Gateway":      "g",

		"admin.Server.Hosts":       []string{"gateway.example"},
		"admin.Server.ReportEvery": 52 * time.Second,
	})
	structsOf(t, standaloneOptions).want(t, map[string]any{
		"mqttsink.Config.URL":               "mqtts://127.0.0.1:5",
		"uplink.Upstream.sink.cfg.ClientID": "up",
		"mqttsink.Config.User":              "gateway",
		"mqttsink.Config.Prefix":            "plant/",
		"mqttsink.Config.Space":             "_",
		"mqttsink.Config.QoS":               byte(2),
		"mqttsink.Config.Window":            62,
		"mqttsink.Config.ALPN":              "mqtt",
		"mqttsink.Config.Protocol":          client.V311,
		"mqttsink.Config.KeepAlive":         63 * time.Second,
	})
}

func TestLiveOptionsReachTheirParts(t *testing.T) {
	const (
		before = "[uplink.kafka]\nbrokers = ['127.0.0.1:1']\n"
		after  = before + `
[log]
level = "debug"
[uplink]
linger = "47s"
bytes_per_second = 48000
daily_bytes = 490000
schedule = ["01:00-02:00"]
[[stream]]
name = "mqtt"
retention = "51h"
retention_bytes = "52MiB"
drop_undrained = true
when_full = "drop_oldest"
`
	)
	next := newAgent(t, after).config
	structsOf(t, before, func(a *Agent) {
		a.process.LogLevel = new(slog.LevelVar)
		await.NoError(t, a.applyLive(t.Context(), a.config.WithLive(&next)))
		if got := a.process.LogLevel.Level(); got != slog.LevelDebug {
			t.Errorf("the log level is %s, want debug", got)
		}
		got, _ := a.store.Stream("mqtt")
		want, _ := next.Stream("mqtt")
		want.FirstTarget = got.FirstTarget
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("the stream in the journal (-want +got):\n%s", diff)
		}
		pacing := a.Status().Uplink.Pacing
		if got, want := fmt.Sprint(pacing.BytesPerSecond, pacing.DailyBytes, pacing.Schedule), "48000 490000 [01:00-02:00]"; got != want {
			t.Errorf("the uplink's limits are %s, want %s", got, want)
		}
	}).want(t, map[string]any{"drain.beat.interval": 47 * time.Second})
}

// A card allows no commands for devices. Once it does, their failures are more than notes.
func TestAllowedCommandsReachTheirParts(t *testing.T) {
	const card = "[gateway]\nsite = 'plant'\n[uplink.kafka]\nbrokers = ['127.0.0.1:1']\n[downlink]\ntopic = 'commands'\n"
	next := newAgent(t, card+"allow = ['+/set']").config
	structsOf(t, card, func(a *Agent) {
		expect := func(isOptional bool) {
			t.Helper()
			d := a.Status()
			hasInternal := slices.ContainsFunc(d.Streams, func(s api.Stream) bool { return s.Name == metadata.ReceiptsStream && s.Internal })
			if d.Downlink.RequestsOnly != isOptional || hasInternal != isOptional {
				t.Errorf("requests only: %t, internal receipts: %t; want %t", d.Downlink.RequestsOnly, hasInternal, isOptional)
			}
		}
		await.NoError(t, a.applyLive(t.Context(), &a.config)) // which creates its streams
		expect(true)
		await.NoError(t, a.applyLive(t.Context(), a.config.WithLive(&next)))
		expect(false)
	})
}

// otherConfigs are the types that configure a part, apart from those that are named Config.
var otherConfigs = []string{
	"admin.Server", "admin.WebAccess", "check.Preview", "dialer.Dialer", "invite.Host", "kafkasource.Source", "peer.Server", "quorum.Keeper",
	"rollout.Gateway", "segstore.Clock", "servers.Parts", "streams.Tables", "tail.Source", "transport.Port", "users.Verifier",
}

// mayBeUnset lists the fields that need not be set on any of these gateways.
var mayBeUnset = []string{
	// For tests.
	"pace.Config.Rand", "uplink.Config.Now", "segstore.Clock.Mono", "segstore.Config.FS",
	// They describe the host.
	"health.Config.InContainer", "health.Config.InMemory", "health.Config.Packaged",
	// They are set for a replay or a running bridge, or when the listeners open.
	"drain.Config.IsReplay", "client.Config.Fallbacks", "mqttsink.Config.FallbackURLs", "mqttsink.Config.StateTopic",
	"mqttsink.Config.Subscriber", "mqtt.Config.Sessions",
	// See TestWebUIOnTheNetwork and TestWebUIPermissions.
	"admin.Server.Auth", "admin.WebAccess.NeedsAllACLs",
}

// Each field of a part's config is set on at least one of the gateways. A new field fails this test until the agent sets
// it, or it is listed in mayBeUnset.
func TestPartsGetAllDependencies(t *testing.T) {
	isSet := map[string]bool{}
	for _, options := range []string{siteOptions, standaloneOptions, defaultSiteOptions} {
		for name, found := range structsOf(t, options) {
			if !strings.HasSuffix(name, ".Config") && !slices.Contains(otherConfigs, name) {
				continue
			}
			for _, v := range found {
				for field, value := range v.Fields() {
					if field.IsExported() {
						key := name + "." + field.Name
						isSet[key] = isSet[key] || isGiven(value, v.Type().PkgPath())
					}
				}
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(isSet)) {
		if !isSet[key] && !slices.Contains(mayBeUnset, key) {
			t.Errorf("%s is not set", key)
		}
	}
}

// isGiven reports whether a field has a value other than zero, or than a stand-in that the part's package has filled in.
func isGiven(v reflect.Value, partPackage string) bool {
	switch {
	case v.IsZero():
		return false
	case v.Kind() == reflect.Func:
		return !strings.Contains(runtime.FuncForPC(v.Pointer()).Name(), partPackage+".")
	case v.Kind() == reflect.Interface:
		isStandIn := v.Elem().Type().PkgPath() == partPackage
		return !isStandIn && isGiven(v.Elem(), partPackage)
	case v.Kind() == reflect.Slice, v.Kind() == reflect.Map:
		return v.Len() > 0
	}
	return true
}

// A gateway that uses every feature starts each part that package part declares.
func TestAllPartsAreStarted(t *testing.T) {
	a := open(t, withFiles(t, defaultSiteOptions))
	parts := part.NewSupervisor(a.log)
	a.start(parts)
	t.Cleanup(func() { await.NoError(t, parts.StopAll(await.Limit)) })
	await.NoError(t, a.serve(await.Context(t), parts))
	var started []string
	for _, p := range reflect.ValueOf(parts).Elem().FieldByName("parts").Seq2() {
		started = append(started, p.Elem().FieldByName("id").FieldByName("name").String())
	}

	source, err := os.ReadFile("part/part.go")
	await.NoError(t, err)
	var declared []string
	for _, match := range regexp.MustCompile(`= ID\{name: "(.+?)"`).FindAllStringSubmatch(string(source), -1) {
		declared = append(declared, match[1])
	}
	slices.Sort(started)
	slices.Sort(declared)
	if diff := cmp.Diff(declared, started); diff != "" {
		t.Errorf("started parts (-want +got):\n%s", diff)
	}
}
