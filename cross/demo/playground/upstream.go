package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/pelletier/go-toml/v2"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/config"
	"cistern/bridge/drain/kafkasink"
	"cistern/cross/internal/fakekafka"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// standInRetention is the size limit of each partition of the stand-in, in bytes.
const standInRetention = 32 << 20

// upstream is the Kafka cluster that the site drains to.
type upstream struct {
	config  string // the gateways' [uplink.kafka] section
	brokers string // host:port, separated by commas
	topic   string // receives the messages of devices
	secured bool   // clients need TLS or SASL

	consumer *consumer // reads the stand-in; nil for the user's own Kafka, which may not allow reading
}

// startStandIn runs the stand-in for Kafka in this process, with its data in dir.
func (p *playground) startStandIn(dir string) (*upstream, error) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	p.onClose(func() {
		cancel()
		running.Wait()
	})
	u := &upstream{topic: metadata.DefaultStream, consumer: &consumer{}}
	err := p.choosePort(p.kafkaPort, func(address string) error {
		ready := make(chan string, 1)
		failed := make(chan error, 1)
		o := fakekafka.Options{Listen: address, Dir: dir, RetentionBytes: standInRetention}
		running.Go(func() { failed <- fakekafka.Serve(ctx, o, func(address string) { ready <- address }) })
		select {
		case u.brokers = <-ready:
			return nil
		case err := <-failed:
			return err
		}
	})
	if err != nil {
		return nil, err
	}
	u.config = fmt.Sprintf("[uplink.kafka]\nbrokers = [%q]\n", u.brokers)
	client, err := fakekafka.NewReader(u.brokers).Client()
	if err != nil {
		return nil, err
	}
	running.Go(func() { u.consumer.run(ctx, client) })
	if err := createTopic(ctx, client, u.topic); err != nil {
		return nil, fmt.Errorf("creating the topic %s: %w", u.topic, err)
	}
	client.AddConsumeTopics(u.topic)
	return u, nil
}

// createTopic creates a topic that is limited by size and not by age, as an operator should. With either of the
// defaults, that of Kafka or that of the gateways, the status would rightly have a note.
func createTopic(ctx context.Context, client *kgo.Client, name string) error {
	configs := map[string]*string{"retention.ms": new("-1"), "retention.bytes": new(strconv.Itoa(standInRetention))}
	_, err := kadm.NewClient(client).CreateTopic(ctx, partitions, 1, configs, name)
	return err
}

// arrivals describes the records in the stand-in.
type arrivals struct {
	all     int64
	own     int64  // those that are not from the simulated plant
	lastOwn string // the topic and payload of the latest of these, shortened but not escaped
}

// consumer counts the records in the stand-in, independently of what the gateways report.
type consumer struct {
	mu      sync.Mutex
	arrived arrivals
}

// run consumes until ctx is canceled, and then closes client.
func (c *consumer) run(ctx context.Context, client *kgo.Client) {
	defer client.Close()
	for ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(c.add)
	}
}

func (c *consumer) add(r *kgo.Record) {
	const maxShown = 80 // bytes
	c.mu.Lock()
	defer c.mu.Unlock()
	c.arrived.all++
	if topic := string(r.Key); !strings.HasPrefix(topic, plantPrefix) {
		c.arrived.own++
		c.arrived.lastOwn = human.Shorten(topic, maxShown) + " " + human.Shorten(string(r.Value), maxShown)
	}
}

func (c *consumer) arrivals() arrivals {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.arrived
}

// checkOwnKafka returns the user's Kafka cluster, after `cistern check` has found that gateways can use it.
// Otherwise the error contains the report of that check. dir is a temporary directory.
func checkOwnKafka(ctx context.Context, o options, dir string) (*upstream, error) {
	section, err := kafkaSection(o)
	if err != nil {
		return nil, err
	}
	text, err := toml.Marshal(map[string]any{"uplink": map[string]any{"kafka": section}})
	if err != nil {
		return nil, err
	}
	// The check does not use the playground's proxy, so its hints are about Kafka itself.
	file := filepath.Join(dir, "check.toml")
	if err := os.WriteFile(file, fmt.Appendf(nil, "[gateway]\nsite = %q\n[mqtt]\nlistener = []\n%s", siteName, text), 0o600); err != nil {
		return nil, err
	}
	defer os.Remove(file)
	uplink, err := config.LoadKafka(file, "")
	if err != nil {
		return nil, fmt.Errorf("KAFKA must look like host:9092 or host-1:9092,host-2:9092, and is %q", o.kafka)
	}
	k := uplink.Kafka
	u := &upstream{
		config:  string(text),
		brokers: strings.Join(k.Brokers, ","),
		topic:   kafkasink.TopicName(k.Topic, siteName, metadata.DefaultStream),
		secured: k.TLS.Enabled || k.SASL.Mechanism != "",
	}
	fmt.Println("checking Kafka at", u.brokers)
	out, err := exec.CommandContext(ctx, o.cistern, "check", "--config", file).CombinedOutput()
	if _, failed := errors.AsType[*exec.ExitError](err); failed {
		return nil, fmt.Errorf("can't use Kafka at %s:\n\n%s\n\n"+
			"For TLS or SASL, use KAFKA_CONFIG=FILE with an [uplink.kafka] section.\n"+
			"Without KAFKA and KAFKA_CONFIG, the playground uses a stand-in for Kafka",
			u.brokers, upstreamReport(string(out)))
	}
	return u, err
}

// upstreamReport returns the findings about the upstream in the output of `cistern check`, or all of the output
// if it has none.
func upstreamReport(out string) string {
	if _, report, found := strings.Cut(out, "\nTrying the upstream "); found {
		_, report, _ = strings.Cut(report, "\n")
		out, _, _ = strings.Cut(report, "\nGuarantee: ")
	}
	return strings.TrimSpace(out)
}

// kafkaSection returns the options of [uplink.kafka] that the flags ask for. The other sections of a file are
// ignored, so that the playground never touches the data or the ports of a real gateway.
func kafkaSection(o options) (map[string]any, error) {
	if o.kafkaConfig == "" {
		return map[string]any{"brokers": strings.Split(strings.ReplaceAll(o.kafka, " ", ""), ",")}, nil
	}
	if o.kafka != "" {
		return nil, errors.New("set either KAFKA or KAFKA_CONFIG, whose file names the brokers")
	}
	uplink, err := config.LoadKafka(o.kafkaConfig, "")
	if err != nil {
		return nil, err
	}
	if uplink.Proxy.URL != "" {
		return nil, fmt.Errorf("%s has [uplink.proxy], but the playground needs that option to cut the uplink", o.kafkaConfig)
	}
	file, err := filepath.Abs(o.kafkaConfig)
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var parsed struct {
		Uplink struct{ Kafka map[string]any }
	}
	if err := toml.Unmarshal(text, &parsed); err != nil {
		return nil, err
	}
	resolvePaths(parsed.Uplink.Kafka, filepath.Dir(file))
	return parsed.Uplink.Kafka, nil
}

// resolvePaths makes the file options of a table and of its subtables independent of dir, the directory of
// their config file. A path that starts with an environment variable is taken to be absolute.
func resolvePaths(table map[string]any, dir string) {
	for key, value := range table {
		switch value := value.(type) {
		case map[string]any:
			resolvePaths(value, dir)
		case string:
			relative := value != "" && !filepath.IsAbs(value) && !strings.HasPrefix(value, "${")
			if relative && strings.HasSuffix(key, "_file") {
				table[key] = filepath.Join(dir, value)
			}
		}
	}
}
