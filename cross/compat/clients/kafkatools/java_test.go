//go:build e2e && verify

package kafkatools

import (
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/auth/users"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

func init() {
	programsTag, kills = "verify", replicas
	testedTools = append(testedTools,
		tool{name: "sarama", program: libraries + "/kafka sarama"},
		tool{name: "librdkafka", program: "python3 confluent.py"},
		tool{name: "kafka-python", program: "python3 kafka_python.py"},
		tool{name: "KafkaJS", program: "node kafkajs.js", mayDuplicate: true},
		tool{name: "Java client", program: java("JavaClient.java")},
		tool{
			name:    "console tools",
			list:    java("org.apache.kafka.tools.TopicCommand --bootstrap-server BOOTSTRAP --list"),
			produce: java("org.apache.kafka.tools.ConsoleProducer --bootstrap-server BOOTSTRAP --topic TOPIC --message-send-max-retries 1000"),
			consume: java("org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server BOOTSTRAP --topic TOPIC --group GROUP" +
				" --from-beginning --formatter-property print.partition=true --formatter-property print.offset=true"),
		})
}

// java returns the command that runs a Java class or source file.
func java(line string) string {
	return "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx128m -Dorg.slf4j.simpleLogger.defaultLogLevel=error -cp " + libraries + "/java/* " + line
}

var propertiesBlock = regexp.MustCompile("(?s)```properties\n# (\\S+)\n(.*?)```")

// writeProperties writes the example properties files from docs/reference/kafka.md to a temporary directory and returns
// its path. The oldnew pairs are substituted as by strings.NewReplacer.
func writeProperties(t *testing.T, oldnew ...string) string {
	t.Helper()
	text, err := os.ReadFile("../../../../docs/reference/kafka.md")
	rigtest.Must(t, err)
	dir := t.TempDir()
	for _, m := range propertiesBlock.FindAllStringSubmatch(string(text), -1) {
		content := strings.NewReplacer(oldnew...).Replace(m[2])
		rigtest.Must(t, os.WriteFile(filepath.Join(dir, m[1]), []byte(content), 0o644))
	}
	return dir
}

// position makes the file sink write the partition and the offset of each record.
const position = `
transforms=value,position
transforms.value.type=org.apache.kafka.connect.transforms.HoistField$Value
transforms.value.field=value
transforms.position.type=org.apache.kafka.connect.transforms.InsertField$Value
transforms.position.partition.field=partition
transforms.position.offset.field=offset
`

// quickStart makes Connect load its plugins without scanning all classes, and listen on any free port.
const quickStart = `
plugin.discovery=service_load
listeners=http://127.0.0.1:0
offset.flush.interval.ms=1000
`

// oneReplica lets MirrorMaker 2 use a single-broker cluster.
const oneReplica = `
replication.factor=1
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
offset-syncs.topic.replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
`

// Connect's file sink and MirrorMaker 2 read every record while gateways are killed, and resume where they
// left off. Both use the configurations in docs/reference/kafka.md.
func TestConnectLosesNothing(t *testing.T) {
	libs, err := apachekafka.FetchLibs(t.Context(), "../../../../build/kafka", t.Logf)
	rigtest.Must(t, err)
	upstream, err := apachekafka.NewBroker(t.Context(), libs, apachekafka.Options{Dir: t.TempDir()})
	rigtest.Must(t, err)
	t.Cleanup(upstream.Kill)
	rigtest.Must(t, upstream.Start(t.Context()))
	// MirrorMaker would create the topic itself, but the consumer only rarely checks for new topics.
	k, err := kgo.NewClient(kgo.SeedBrokers(upstream.Addr()))
	rigtest.Must(t, err)
	defer k.Close()
	_, err = kadm.NewClient(k).CreateTopic(t.Context(), partitions, 1, nil, "site.mirror")
	rigtest.Must(t, err)
	franz := libraries + "/kafka franz-go "
	tools := []tool{
		// Connect and its Jetty each stop the REST server in a shutdown hook. In about one exit in 250 of Connect 4.1, its hook
		// then waited forever in QueuedThreadPool.join, before it had touched its consumer.
		{name: "sink", list: franz + "list BOOTSTRAP TOPIC", produce: franz + "produce BOOTSTRAP TOPIC", mayHangAtExit: true},
		{name: "mirror", list: franz + "list BOOTSTRAP TOPIC", produce: franz + "produce BOOTSTRAP TOPIC",
			consume: franz + "consume " + upstream.Addr() + " site.TOPIC GROUP", mayDuplicate: true},
	}
	s := startSite(t, tools)
	dir := writeProperties(t,
		"gateway-1:9092,gateway-2:9092", s.bootstrap,
		"kafka.example.com:9092", upstream.Addr(),
		"/var/lib/connect/offsets", filepath.Join(t.TempDir(), "offsets")+quickStart,
		"file=/var/lib/connect/records", position, // without a file, the sink prints the records
		"topics=mqtt", "topics=sink",
		"central.topics=mqtt", "central.topics=mirror",
		"emit.heartbeats.enabled=false", "emit.heartbeats.enabled=false"+oneReplica+quickStart+"central.plugin.discovery=service_load")
	tools[0].consume = java("org.apache.kafka.connect.cli.ConnectStandalone " + dir + "/connect-standalone.properties " + dir + "/connect-file-sink.properties")
	mirrorMaker := client{tool: tool{consume: java("org.apache.kafka.connect.mirror.MirrorMaker " + dir + "/mirror-maker.properties")}}
	mirrorMaker.start(t, "consume", func(string) {})
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("MirrorMaker 2: %s", &mirrorMaker.stderr)
		}
	})
	exerciseTools(t, s, tools)
}

// Apache Kafka's admin tools can show topics, offsets and groups, reset a group's offsets, and delete a
// group.
func TestAdminTools(t *testing.T) {
	l := tool{name: "admin", program: libraries + "/kafka franz-go"}
	s := startSite(t, []tool{l})
	c := newClient(&l, s)
	c.startProducer(t)
	c.send(readings)
	c.stopProducer(t)
	c.startConsumer(t)
	await.True(t, func() bool { return !c.hasMissing() }, "all records")
	c.stopConsumer(t)
	for _, test := range []struct{ command, want string }{
		{"TopicCommand --list", `(?m)^admin$`},
		{"TopicCommand --describe --topic TOPIC", `PartitionCount: 3\s+ReplicationFactor: 3`},
		{"GetOffsetShell --topic TOPIC", `(?m)^admin:2:\d+$`},
		{"LogDirsCommand --describe --topic-list TOPIC", `"partition":"admin-0"`},
		{"consumer.group.ConsumerGroupCommand --list", `(?m)^admin-group$`},
		{"consumer.group.ConsumerGroupCommand --describe --group GROUP", `(?m)^admin-group\s+admin\s+\d\s+(\d+)\s+(\d+)\s+0\s`},
		{"consumer.group.ConsumerGroupCommand --describe --state --group GROUP", `Empty`},
		{"consumer.group.ConsumerGroupCommand --reset-offsets --to-earliest --execute --topic TOPIC --group GROUP", `(?m)^admin-group\s+admin\s+2\s+0`},
		{"consumer.group.ConsumerGroupCommand --delete --group GROUP", `was successful`},
	} {
		c.tool = tool{list: java("org.apache.kafka.tools." + test.command + " --bootstrap-server BOOTSTRAP")}
		out, err := c.prepare(t, "list").Output()
		if !regexp.MustCompile(test.want).Match(out) {
			t.Errorf("%s: want %s: %v\n%s%s", test.command, test.want, err, out, &c.stderr)
		}
	}
}

// Java clients can authenticate over TLS with the configuration in docs/reference/kafka.md.
func TestJavaAuthenticates(t *testing.T) {
	a := certstest.New(t, "ca")
	certFile, keyFile := a.Issue("gateway", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 11)} })
	passwords := filepath.Join(t.TempDir(), "users")
	rigtest.Must(t, users.Edit(passwords, func(f *users.File) error { return f.Set("adam", "apple") }))
	s, err := rig.StartMembers(t.Context(), programs, 1, fmt.Sprintf(
		"[kafka]\nlisten = \"KAFKA_ADDRESS\"\ncert_file = %q\nkey_file = %q\n\n[mqtt]\npassword_file = %q\n", certFile, keyFile, passwords))
	rigtest.Must(t, err)
	t.Cleanup(s.Close)
	for _, mechanism := range [][]string{nil, {"=PLAIN", "=SCRAM-SHA-512", "plain.PlainLoginModule", "scram.ScramLoginModule"}} {
		dir := writeProperties(t, append(mechanism, "/etc/ssl/ca.pem", a.File, "NAME", "adam", "PASSWORD", "apple")...)
		l := tool{name: "mqtt", list: java("org.apache.kafka.tools.TopicCommand --bootstrap-server BOOTSTRAP --command-config " + dir + "/client.properties --list")}
		newClient(&l, &site{s, s.Gateway.Kafka}).checkList(t)
	}
}
