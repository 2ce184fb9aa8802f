//go:build e2e && verify

package kafka

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/cross/internal/fakekafka"
	"cistern/gossip/base/await"
)

const undoGuide = "../../../docs/guides/undo.md"

// undoSite follows the guide. Its topics have the site's name as a prefix, so that sites can share a broker.
type undoSite struct {
	*offlineSite
	commands []string // those of the guide that have not been run yet
}

// next runs the guide's next command, which must contain want. editor is a sed script for `config edit`.
func (s *undoSite) next(want, editor string) string {
	s.t.Helper()
	command := s.commands[0]
	s.commands = s.commands[1:]
	if !strings.Contains(command, want) {
		s.t.Fatalf("the guide's next command is %q, want %q", command, want)
	}
	command = strings.Replace(command, "topic=", "topic={site}.", 1)
	if want == "skip" {
		command += " --yes"
	}
	shell := exec.CommandContext(s.t.Context(), "sh", "-c", fmt.Sprintf("%s %s --config %s", programs.Cistern, command, s.Gateways[0].ConfigFile()))
	shell.Env = append(os.Environ(), "VISUAL=sed -i '"+editor+"'")
	out, err := shell.CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", command, err, out)
	}
	s.awaitReady()
	return string(out)
}

// publish publishes one message to each MQTT topic, which becomes its key.
func (s *undoSite) publish(topics ...string) {
	s.t.Helper()
	device := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + s.Gateways[0].Address))
	wait := func(token paho.Token) {
		if !token.WaitTimeout(await.Limit) || token.Error() != nil {
			s.t.Fatalf("the device got no response: %v", token.Error())
		}
	}
	wait(device.Connect())
	defer device.Disconnect(0)
	for _, topic := range topics {
		wait(device.Publish(topic, 1, false, "1"))
	}
}

// want waits until there is no backlog, and checks that a Kafka topic has each key once, and no others.
func (s *undoSite) want(topic string, keys ...string) {
	s.t.Helper()
	s.reconnect()
	var got []string
	must(s.t, fakekafka.NewReader(s.broker.Addr()).Each(await.Context(s.t), s.name+topic, func(r fakekafka.Record) { got = append(got, r.Key) }))
	if slices.Sort(got); !slices.Equal(got, keys) {
		s.t.Fatalf("topic %s: got %q, want %q", s.name+topic, got, keys)
	}
}

func TestUndoGuide(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile(undoGuide)
	must(t, err)
	for name, gateways := range map[string]int{"undo-standalone": 1, "undo-site": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &undoSite{offlineSite: startOfflineSite(t, sharedBroker(t), gateways)}
			for _, match := range regexp.MustCompile(`(?m)^\$ cistern (.*)`).FindAllStringSubmatch(string(guide), -1) {
				s.commands = append(s.commands, match[1])
			}
			s.makeMistakes(regexp.MustCompile("(?s)```toml\n(.*?)```").FindStringSubmatch(string(guide))[1])
			s.next("check", "")
			s.skipJunk()
			s.redirect()
			const skipped = `(; \d discarded in mqtt/[^;]*)+`
			s.wantVerified("complete: 6 records" + skipped)
			s.retire()
			s.checkKeys()
			s.wantVerified("unknown: 36 records; 1 unknown in alrams/0 2-2" + skipped) // its topic was deleted
			if len(s.commands) > 0 {
				t.Errorf("these commands were not run: %q", s.commands)
			}
		})
	}
}

// makeMistakes routes alarms to a misspelled stream, and readings to the guide's stream.
func (s *undoSite) makeMistakes(readings string) {
	s.reconnect()
	file := filepath.Join(s.t.TempDir(), "site.toml")
	must(s.t, os.WriteFile(file, []byte(strings.Replace(readings, `topic = "`, `topic = "{site}.`, 1)+`
[[stream]]
name = "alrams"
topic = "{site}.{stream}"
[[mqtt.route]]
filter = "alarm/#"
stream = "alrams"
[[mqtt.route]]
filter = "reading/#"
stream = "readings-6"
`), 0o600))
	s.enlargeTopic(file)
	if out, err := s.Gateways[0].Run("config", "apply", file); err != nil {
		s.t.Fatalf("%v\n%s", err, out)
	}
	s.awaitReady()
	s.publish("alarm/1")
	s.want(".alrams", "alarm/1")
}

// enlargeTopic takes the first step for more partitions, after it has seen that the second is refused without it.
func (s *undoSite) enlargeTopic(config string) {
	topic := s.name + ".readings"
	_, err := admin(s.t, s.broker).CreateTopic(await.Context(s.t), 1, 1, nil, topic)
	must(s.t, err)
	awaitPartitions := func(n int) {
		await.True(s.t, func() bool {
			topics, _ := admin(s.t, s.broker).ListTopics(await.Context(s.t), topic)
			return len(topics[topic].Partitions) == n
		}, "%d partitions", n)
	}
	awaitPartitions(1)
	must(s.t, s.Gateways[0].AwaitStatus(await.Context(s.t), func(d *api.Document) bool { return d.Uplink.State == status.UplinkUp }))
	out, err := s.Gateways[0].Run("config", "apply", config)
	command := regexp.MustCompile("`kafka-topics.sh (.*?)`").FindStringSubmatch(strings.Join(strings.Fields(fmt.Sprint(out, err)), " "))
	if err == nil || command == nil {
		s.t.Fatalf("got %v, want a refusal with a command:\n%s", err, out)
	}
	tool := "org.apache.kafka.tools.TopicCommand"
	if strings.HasPrefix(libs.Version(), "2.") {
		tool = "kafka.admin.TopicCommand"
	}
	if out, err := libs.Tool(await.Context(s.t), tool, strings.Fields(command[1])...).CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", command[0], err, out)
	}
	awaitPartitions(6)
}

func (s *undoSite) skipJunk() {
	s.next("pause", "")
	s.publish("plant/1", "test/1", "test/pump", "plant/2", "test/2")
	if out := s.next("skip", ""); !strings.Contains(out, "test/") {
		s.t.Errorf("skip shows no samples:\n%s", out)
	}
	s.next("resume", "")
	s.want("", "plant/1", "plant/2")
	s.next("replay", "")
	s.want("", "plant/1", "plant/2", "test/pump")
}

// redirect changes the topic after a crash, which has left the cursor behind what the previous topic has.
func (s *undoSite) redirect() {
	s.publish("alarm/2")
	s.want(".alrams", "alarm/1", "alarm/2")
	for _, g := range s.Gateways {
		g.Kill()
	}
	s.Uplink.Cut()
	for _, g := range s.Gateways {
		must(s.t, g.Start(await.Context(s.t)))
	}
	s.awaitReady()
	s.publish("alarm/3")
	s.next("stream.alrams.topic", "")
	s.want(".alarms", "alarm/3")
	s.want(".alrams", "alarm/1", "alarm/2")
}

func (s *undoSite) retire() {
	s.next("edit", `/^\[\[stream\]\]/{N;/alrams/{N;d}};s/^stream = "alrams"/stream = "mqtt"/`)
	for _, g := range s.Gateways {
		must(s.t, g.AwaitStatus(await.Context(s.t), func(d *api.Document) bool {
			return !slices.ContainsFunc(d.Streams, func(s api.Stream) bool { return s.Name == "alrams" })
		}))
	}
	if out := s.next("status", ""); strings.Contains(out, "alrams") || strings.Contains(out, "twice") {
		s.t.Errorf("got the status:\n%s", out)
	}
	cluster := admin(s.t, s.broker)
	_, err := cluster.DeleteTopic(s.t.Context(), s.name+".alarms")
	must(s.t, err)
	s.next("retention", "") // it restarts the gateways
	s.publish("alarm/4")
	s.want("", "alarm/4", "plant/1", "plant/2", "test/pump")
	if topics, err := cluster.ListTopics(s.t.Context()); err != nil || topics.Has(s.name+".alarms") {
		s.t.Errorf("got the topics %q, %v; want none for the retired stream", topics.Names(), err)
	}
}

// checkKeys checks that the guide's stream with six partitions places keys as Kafka does.
func (s *undoSite) checkKeys() {
	var keys []string
	for i := range 30 {
		keys = append(keys, fmt.Sprintf("reading/%02d", i))
	}
	s.publish(keys...)
	s.want(".readings", keys...)
	partitioner := kgo.StickyKeyPartitioner(nil).ForTopic("")
	must(s.t, fakekafka.NewReader(s.broker.Addr()).Each(await.Context(s.t), s.name+".readings", func(r fakekafka.Record) {
		if want := partitioner.Partition(&kgo.Record{Key: []byte(r.Key)}, 6); int(r.Partition) != want {
			s.t.Errorf("%s is in partition %d, want %d", r.Key, r.Partition, want)
		}
	}))
}
