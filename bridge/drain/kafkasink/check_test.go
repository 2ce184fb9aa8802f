package kafkasink

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/drain/preflight"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
)

// checkCase describes a cluster and what Check should report about it.
type checkCase struct {
	opts    []kfake.Opt
	prepare func(*testUpstream, *Config)
	worst   preflight.Result
	want    []string // patterns for the findings, each as "result subject: text fix: fix", and "Guarantee: text"
}

// run checks the cluster for stream t, reports and commands, and fails if the check modifies anything.
func (cc checkCase) run(t *testing.T, c *testUpstream) {
	cfg := Config{Client: kafka.Config{Brokers: c.seeds[:1], Dial: c.dial}, CreateTopics: true}
	if cc.prepare != nil {
		cc.prepare(c, &cfg)
	}
	writes := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce, kmsg.OffsetCommit, kmsg.FindCoordinator, kmsg.CreateTopics, kmsg.Metadata},
		Observe: true, Count: -1, When: func(req kmsg.Request) bool {
			switch req := req.(type) {
			case *kmsg.CreateTopicsRequest:
				return !req.ValidateOnly
			case *kmsg.MetadataRequest:
				return req.AllowAutoTopicCreation || (req.Version < 4 && len(req.Topics) > 0)
			}
			return true
		}})
	sink, err := New(cfg)
	await.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	r := sink.Check(ctx, Needs{Streams: []string{"t"}, StatusTopic: "status", Commands: kafka.NewTopic{Name: "commands", Partitions: 1}, CommandGroup: "cistern/commands:a"})
	if ctx.Err() != nil {
		t.Error("the check hit its time limit")
	}
	var text strings.Builder
	for _, f := range r.Findings {
		fmt.Fprintf(&text, "%s %s: %s fix: %s\n", f.Result, f.Subject, f.Text, f.Fix)
		if f.Result == preflight.Failed && f.Fix == "" {
			t.Errorf("no fix for %+v", f)
		}
	}
	text.WriteString("Guarantee: " + r.Guarantee)
	for _, want := range cc.want {
		if !regexp.MustCompile("(?m)^" + want).MatchString(text.String()) {
			t.Errorf("no line matches %q in:\n%s", want, &text)
		}
	}
	if got := preflight.Worst(r.Findings); got != cc.worst {
		t.Errorf("the worst result is %s, want %s:\n%s", got, cc.worst, &text)
	}
	if n := writes.Hits(); n > 0 {
		t.Errorf("the check sent %d requests that may change the cluster", n)
	}
}

func TestCheckConnections(t *testing.T) {
	threeBrokers := []kfake.Opt{kfake.Ports(9092, 9093, 9094)}
	// divert replaces the dial function for addresses with the given suffix.
	divert := func(suffix string, dial func(context.Context) (net.Conn, error)) func(*testUpstream, *Config) {
		return func(c *testUpstream, cfg *Config) {
			cfg.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				if strings.HasSuffix(address, suffix) {
					return dial(ctx)
				}
				return c.dial(ctx, network, address)
			}
		}
	}
	blackHole := func(ctx context.Context) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() }
	silent := func(context.Context) (net.Conn, error) {
		client, server := net.Pipe()
		go io.Copy(io.Discard, server)
		return client, nil
	}
	noName := func(context.Context) (net.Conn, error) { return nil, &net.DNSError{Err: "no such host", Name: "kafka"} }
	users := []kfake.Opt{kfake.EnableSASL(), kfake.Superuser(kafka.ScramSHA256, "u", "right")}
	login := func(password string) func(*testUpstream, *Config) {
		return func(_ *testUpstream, cfg *Config) {
			cfg.Client.SASL = &kafka.SASL{Mechanism: kafka.ScramSHA256, User: "u", Secret: secret(password)}
		}
	}
	for name, test := range map[string]checkCase{
		"satellite": {slices.Concat(threeBrokers, users), func(c *testUpstream, cfg *Config) {
			login("right")(c, cfg)
			link := sinktest.Satellite()
			cfg.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				nc, err := c.dial(ctx, network, address)
				return link.Wrap(nc), err
			}
		}, preflight.OK, []string{`ok authentication: accepts user "u"`, `ok round trip: 6\d\d ms`, `ok broker 2: .*:9094, 6\d\d ms`, `Guarantee: exactly-once, ordered per partition\.$`}},
		"unknown name":   {nil, divert("", noName), preflight.Failed, []string{`FAILED DNS: .*no such host`, `Guarantee: unknown`}},
		"black hole":     {nil, divert("", blackHole), preflight.Failed, []string{`FAILED connection: .*firewall`, `Guarantee: unknown`}},
		"silent server":  {nil, divert("", silent), preflight.Failed, []string{`FAILED connection: .*does not respond`}},
		"wrong password": {users, login("guess"), preflight.Failed, []string{`ok connection`, `FAILED authentication: .* fix: .*password_file`}},
		"no user":        {users, nil, preflight.Failed, []string{`FAILED authentication: .* fix: .*\[uplink.kafka.sasl\]`}},
		"port without TLS": {nil, func(_ *testUpstream, cfg *Config) { cfg.Client.TLS = func() *tls.Config { return new(tls.Config) } },
			preflight.Failed, []string{`FAILED (TLS|connection): .* fix: .*TLS`}},
		"one broker is hidden": {threeBrokers, divert(":9093", blackHole), preflight.Failed,
			[]string{`ok broker 0`, `FAILED broker 1: .*:9093.* fix: .*advertised.listeners`, `ok broker 2`, `ok topic t: allows`, `Guarantee: none`}},
		"one bootstrap address is wrong": {nil, func(c *testUpstream, cfg *Config) {
			divert(":1", noName)(c, cfg)
			cfg.Client.Brokers = []string{"kafka:1", c.seeds[0]}
		}, preflight.Warning, []string{`warning DNS: .*kafka:1`, `Guarantee: exactly-once`}},
	} {
		run(t, name, func(t *testing.T) { test.run(t, fakeUpstream(t, test.opts...)) })
	}
}

// With several topics, the guarantee says which records get new timestamps in which topics.
func TestGuaranteeNamesTopics(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeUpstream(t, kfake.SeedTopics(1, "a", "b", "c", "d"))
		c.alter("c", timestampType, "LogAppendTime")
		c.alter("d", retention, "-1")
		sink, err := New(Config{Client: kafka.Config{Brokers: c.seeds[:1], Dial: c.dial}})
		await.NoError(t, err)
		const want = "cistern.time: in topics a and b, records that are older than 7 days; in topic c, all records."
		if got := sink.Check(t.Context(), Needs{Streams: []string{"a", "b", "c", "d"}}).Guarantee; !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want it to end with %q", got, want)
		}
	})
}

func TestCheckTLS(t *testing.T) {
	t.Parallel()
	ca := certstest.New(t, "authority")
	certFile, keyFile := ca.Issue("broker")
	server := &tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}}
	mutual := &tls.Config{Certificates: server.Certificates, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: ca.Pool}
	trust := func(client *tls.Config) func(*testUpstream, *Config) {
		return func(_ *testUpstream, cfg *Config) { cfg.Client.TLS = func() *tls.Config { return client } }
	}
	secure, trusting := []kfake.Opt{kfake.TLS(server)}, trust(&tls.Config{RootCAs: ca.Pool})
	for name, test := range map[string]checkCase{
		"trusted":        {secure, trusting, preflight.OK, []string{`ok TLS: TLS 1.3; the certificate is valid until`}},
		"unknown CA":     {secure, trust(&tls.Config{}), preflight.Failed, []string{`ok connection`, `FAILED TLS: .* fix: .*ca_file`}},
		"wrong name":     {secure, trust(&tls.Config{RootCAs: ca.Pool, ServerName: "other"}), preflight.Failed, []string{`FAILED TLS: .* fix: .*server_name`}},
		"no certificate": {[]kfake.Opt{kfake.TLS(mutual)}, trusting, preflight.Failed, []string{`FAILED .* fix: `}},
	} {
		t.Run(name, func(t *testing.T) {
			if realUpstream != "" {
				t.Skip("not applicable to a real broker (UPSTREAM is set)")
			}
			test.run(t, tcpUpstream(t, test.opts...))
		})
	}
}

func TestCheckTopics(t *testing.T) {
	existing := []kfake.Opt{kfake.SeedTopics(1, "t")}
	with := func(settings ...string) func(*testUpstream, *Config) {
		return func(c *testUpstream, _ *Config) {
			c.alter("t", retention, "-1")
			for pair := range slices.Chunk(settings, 2) {
				c.alter("t", pair[0], pair[1])
			}
		}
	}
	rejecting := func(settings ...string) func(*testUpstream, *Config) {
		return func(c *testUpstream, _ *Config) { c.rejectSettings(settings...) }
	}
	without := func(key kmsg.Key, maxVersion int16) []kfake.Opt {
		v := kversion.Stable()
		v.SetMaxKeyVersion(int16(key), maxVersion)
		return []kfake.Opt{kfake.SeedTopics(1, "t"), kfake.MaxVersions(v)}
	}
	for name, test := range map[string]checkCase{
		"new":                         {nil, nil, preflight.OK, []string{`ok topic t: does not exist yet.*unlimited retention`, `ok topic status: does not exist yet`}},
		"new, with limited retention": {nil, rejecting("retention.ms=-1"), preflight.OK, []string{`ok topic t: .*retention of 365 days`, `Guarantee: .*older than 365 days`}},
		"new, with default retention": {nil, rejecting(retention), preflight.Warning, []string{`warning topic t: .*rejects a long retention`}},
		"creation is off": {nil, func(_ *testUpstream, cfg *Config) { cfg.CreateTopics = false }, preflight.Failed,
			[]string{"FAILED topic t: .*create_topics = false.* fix: `kafka-topics.sh .* --config retention.ms=-1 --config message.timestamp.type=CreateTime`", `Guarantee: none`}},
		"creation is rejected": {nil, func(c *testUpstream, _ *Config) { c.fail(kerr.InvalidReplicationFactor, kmsg.CreateTopics) }, preflight.Failed,
			[]string{"FAILED topic t: .*INVALID_REPLICATION_FACTOR.* fix: `kafka-topics.sh .*--replication-factor 1`"}},
		"no time limit":    {existing, with(), preflight.OK, []string{`ok topic t: has no age limit`, `Guarantee: exactly-once.*one replica`}},
		"Kafka's defaults": {existing, nil, preflight.Warning, []string{`warning topic t: deletes records .* fix: .*retention.ms=-1`, `Guarantee: exactly-once.*older than 7 days`}},
		"LogAppendTime":    {existing, with(timestampType, "LogAppendTime"), preflight.Warning, []string{`warning topic t: replaces .* fix: .*type=CreateTime`}},
		"limit for the future": {existing, with("message.timestamp.after.max.ms", "3600000"), preflight.OK,
			[]string{`ok topic t: has no age limit`, `ok topic t: rejects .* more than 1 hour ahead \(message.timestamp.after.max.ms\)`, `Guarantee: .*1 hour ahead get new`}},
		"small batches":    {existing, with("max.message.bytes", "20000"), preflight.Warning, []string{`warning topic t: .*20,000 bytes.* fix: .*max.message.bytes=`}},
		"compacted":        {existing, with("cleanup.policy", "compact"), preflight.Warning, []string{`warning topic t: is compacted`, `Guarantee: .*Compaction`}},
		"too few replicas": {existing, with("min.insync.replicas", "2"), preflight.Warning, []string{`warning topic t: min.insync.replicas is above`}},
		"at_least_once": {nil, func(_ *testUpstream, cfg *Config) { cfg.Mode = ModeAtLeastOnce }, preflight.OK,
			[]string{`ok topic t: allows Write fix`, `Guarantee: at-least-once.*cistern.id`}},
		"no producer ids": {without(kmsg.InitProducerID, -1), with(), preflight.OK, []string{`Guarantee: at-least-once`}},
		"permissions are not listed": {without(kmsg.Metadata, 7), with(), preflight.Unknown,
			[]string{`ok topic t: allows Read fix`, `unknown topic t: whether it allows Write`, `Guarantee: .*unknown`}},
		"Metadata may create topics": {without(kmsg.Metadata, 3), with(), preflight.Unknown, []string{`ok topic t: has no age limit`, `ok topic status: does not exist yet`}},
		"no DescribeConfigs request": {without(kmsg.DescribeConfigs, -1), nil, preflight.Unknown, []string{`unknown topic t: its size limit and retention`}},
		"no CreateTopics request":    {without(kmsg.CreateTopics, -1), with(), preflight.Failed, []string{`FAILED topic status: .*no CreateTopics request.*--create --topic status --partitions 1`}},
		"no groups":                  {without(kmsg.DescribeGroups, -1), with(), preflight.Unknown, []string{`unknown lease groups`, `Guarantee: .*unknown`}},
	} {
		run(t, name, func(t *testing.T) { test.run(t, fakeUpstream(t, test.opts...)) })
	}
}

// Each missing permission is reported with the command that grants it.
func TestCheckPermissions(t *testing.T) {
	topic := func(name string, op kmsg.ACLOperation) kfake.ACL {
		return kfake.ACL{Resource: kmsg.ACLResourceTypeTopic, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
	}
	all := map[string]kfake.ACL{
		"write": topic("t", kmsg.ACLOperationWrite), "read": topic("t", kmsg.ACLOperationRead), "settings": topic("t", kmsg.ACLOperationDescribeConfigs),
		"create": topic("t", kmsg.ACLOperationCreate), "status": topic("status", kmsg.ACLOperationWrite), "commands": topic("commands", kmsg.ACLOperationRead),
		"groups": {Resource: kmsg.ACLResourceTypeGroup, Name: groupPrefix, Pattern: kmsg.ACLResourcePatternTypePrefixed, Operation: kmsg.ACLOperationRead, Allow: true},
	}
	for missing, test := range map[string]checkCase{
		"nothing":  {want: []string{`ok topic t: allows Write and Read`, `ok lease groups`, `ok command group`, `Guarantee: exactly-once, ordered per partition\.$`}},
		"write":    {worst: preflight.Failed, want: []string{"FAILED topic t: does not allow Write fix: .*User:u --operation Write --topic t`", `Guarantee: none`}},
		"read":     {worst: preflight.Warning, want: []string{"warning topic t: does not allow Read, .*no-lookups fallback fix: .*--operation Read --topic t`", `Guarantee: at-least-once`}},
		"settings": {worst: preflight.Warning, want: []string{`warning topic t: .* fix: .*--operation DescribeConfigs`, `Guarantee: exactly-once.*7 days`}},
		"create":   {worst: preflight.Failed, want: []string{`FAILED topic t: .* fix: .*--create --topic t .*--operation Create`}},
		"status":   {worst: preflight.Failed, want: []string{`FAILED topic status: .*cistern fleet.* fix: .*--operation Write`, `Guarantee: exactly-once`}},
		"commands": {worst: preflight.Failed, want: []string{`FAILED topic commands: .* fix: .*--operation Read`, `Guarantee: exactly-once`}},
		"groups":   {worst: preflight.Warning, want: []string{`warning lease groups: .* fix: .*--group cistern/`, `warning command group`, `Guarantee: .*Without leases`}},

		"write read settings create": {worst: preflight.Failed, want: []string{`FAILED topic t: does not allow user "u" to read, write or describe it.*Write .*Read .*DescribeConfigs .*Create`}},
	} {
		run(t, missing, func(t *testing.T) {
			var granted []kfake.ACL
			for name, acl := range all {
				if !strings.Contains(missing, name) {
					granted = append(granted, acl)
				}
			}
			test.prepare = func(_ *testUpstream, cfg *Config) {
				cfg.Client.SASL = &kafka.SASL{Mechanism: kafka.Plain, User: "u", Secret: secret("p")}
			}
			test.run(t, fakeUpstream(t, kfake.EnableSASL(), kfake.EnableACLs(), kfake.User(kafka.Plain, "u", "p", granted...), kfake.SeedTopics(1, "status", "commands")))
		})
	}
}

// What only admin requests need is a note with a fix, and leaves the guarantee alone.
func TestCheckOnlyNotesWhatRequestsLack(t *testing.T) {
	run(t, "", func(t *testing.T) {
		records := kfake.ACL{Resource: kmsg.ACLResourceTypeTopic, Name: "t", Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationAll, Allow: true}
		leases := kfake.ACL{Resource: kmsg.ACLResourceTypeGroup, Name: groupPrefix + "flow/", Pattern: kmsg.ACLResourcePatternTypePrefixed, Operation: kmsg.ACLOperationRead, Allow: true}
		c := fakeUpstream(t, kfake.EnableSASL(), kfake.EnableACLs(), kfake.User(kafka.Plain, "u", "p", records, leases))
		login := &kafka.SASL{Mechanism: kafka.Plain, User: "u", Secret: secret("p")}
		sink, err := New(Config{Site: "a", Client: kafka.Config{Brokers: c.seeds[:1], Dial: c.dial, SASL: login}, CreateTopics: true})
		await.NoError(t, err)
		r := sink.Check(t.Context(), Needs{Streams: []string{"t"}, Commands: kafka.NewTopic{Name: "commands", Partitions: 1}, CommandGroup: "cistern/commands:a", RequestsOnly: true})
		var notes []string
		for _, f := range r.Findings {
			switch {
			case f.IsNote && strings.Contains(f.Fix, "kafka-acls.sh"):
				notes = append(notes, f.Subject)
			case f.Result != preflight.OK:
				t.Errorf("got %+v, want a note with a command", f)
			}
		}
		if got, want := strings.Join(notes, ", "), "topic cistern-receipts.a, topic commands, command group"; got != want {
			t.Errorf("got notes about %q, want %q", got, want)
		}
		if want := "exactly-once, ordered per partition."; r.Guarantee != want {
			t.Errorf("got the guarantee %q, want %q", r.Guarantee, want)
		}
	})
}

func TestCheckNamesLiveFirst(t *testing.T) {
	run(t, "", func(t *testing.T) {
		c := fakeUpstream(t)
		sink, err := New(Config{Client: kafka.Config{Brokers: c.seeds[:1], Dial: c.dial}, CreateTopics: true})
		await.NoError(t, err)
		got := sink.Check(t.Context(), Needs{Streams: []string{"t"}, LiveFirst: true}).Guarantee
		if want := "exactly-once, not ordered. " + preflight.LiveFirst; !strings.HasPrefix(got, want) {
			t.Errorf("got the guarantee %q, want %q", got, want)
		}
	})
}
