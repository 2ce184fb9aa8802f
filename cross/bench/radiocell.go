package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/record"
	"cistern/cross/internal/rig"
)

// sender is what runs at the site of a radioCell.
type sender string

const (
	standalone      sender = "Cistern"
	manyPartitions  sender = "Cistern, 12 partitions"
	threeNodes      sender = "Cistern, three nodes"
	oldBacklog      sender = "Cistern, old backlog"
	card            sender = "Cistern, card"
	deniedCard      sender = "Cistern, card without permission"
	toMQTT          sender = "Cistern, MQTT upstream"
	franzGo         sender = "franz-go"
	mosquittoBridge sender = "Mosquitto bridge"
)

func (s sender) isPeer() bool   { return s == franzGo || s == mosquittoBridge }
func (s sender) isCard() bool   { return s == card || s == deniedCard }
func (s sender) usesMQTT() bool { return s == toMQTT || s == mosquittoBridge }

// The Kafka topic of the sender manyPartitions.
const (
	wideTopic      = "wide"
	widePartitions = 12
)

// radioCell is a cell with a packet-level link. Its uplink only relays from the far end of that link to the upstream.
type radioCell struct {
	cell
	plan     *plan
	scenario radioScenario
	sender   sender
	siteName string // identifies the cell's records in the shared topic
	config   string // added to that of a standalone gateway
	radio    *rig.Radio

	result     radioResult
	duplicates int64
}

func (c *radioCell) String() string { return c.scenario.name + ", " + string(c.sender) }

// observeSites gives each cell an observer of its own records in Kafka. They share one consumer per topic.
func (p *plan) observeSites(ctx context.Context, cells []*radioCell) (stop func(), err error) {
	k, err := p.sharedKafka(ctx)
	if err != nil {
		return nil, err
	}
	if err := k.createTopic(ctx, wideTopic, widePartitions, 0); err != nil {
		return nil, err
	}
	observers := map[string]*observer{}
	for _, c := range cells {
		c.observer = &observer{traffic: func() rig.Traffic { return c.radio.Traffic() }, stop: func() {}}
		observers[c.siteName] = c.observer
	}
	dispatch := func(records ...*kgo.Record) {
		for site, o := range observers {
			isOwn := func(h kgo.RecordHeader) bool { return h.Key == record.HeaderSite && string(h.Value) == site }
			own := slices.DeleteFunc(slices.Clone(records), func(r *kgo.Record) bool { return !slices.ContainsFunc(r.Headers, isOwn) })
			if len(own) > 0 {
				o.add(own...)
			}
		}
	}
	syncShared, stopShared, err := k.tail(ctx, kafkaTopic, dispatch)
	if err != nil {
		return nil, err
	}
	syncWide, stopWide, err := k.tail(ctx, wideTopic, dispatch)
	if err != nil {
		stopShared()
		return nil, err
	}
	for _, o := range observers {
		o.sync = func(ctx context.Context) error { return cmp.Or(syncShared(ctx), syncWide(ctx)) }
	}
	return func() {
		stopShared()
		stopWide()
	}, nil
}

// run measures the cell's row, and sets its result.
func (c *radioCell) run(ctx context.Context) (err error) {
	if c.radio, err = rig.NewRadio(); err != nil {
		return fmt.Errorf("%w; -part selects other sections", err)
	}
	defer c.radio.Close()
	c.replay = newReplay(c.plan.data)
	defer c.close()
	if err := c.start(ctx); err != nil {
		return fmt.Errorf("starting %s: %w", c, err)
	}
	if c.result, err = c.scenario.measure(c, ctx); err != nil {
		return fmt.Errorf("%s: %w", c, err)
	}
	return nil
}

// start connects the far end to the upstream, starts the sender, and sends one reading end to end.
func (c *radioCell) start(ctx context.Context) (err error) {
	parent := c.plan.ramDir
	if c.sender.isCard() { // each report would have a warning about a data directory in memory
		parent = c.plan.dir
	}
	if c.dir, err = os.MkdirTemp(parent, ""); err != nil {
		return err
	}
	c.upstream = c.plan.kafka.address
	advertised := c.plan.kafka.advertised
	if c.sender.isCard() {
		c.upstream = c.plan.kafka.secure.address
		advertised = c.plan.kafka.secure.advertised
	}
	if c.sender.usesMQTT() {
		if c.upstream, err = (mqttCase{inflight: defaultInflight}).startMosquitto(ctx, &c.cell, ""); err != nil {
			return err
		}
		if c.observer, err = observeMQTT(c.upstream, c.radio.Traffic); err != nil {
			return err
		}
	}
	l, err := c.radio.Listen(ctx, advertised)
	if err != nil {
		return err
	}
	c.uplink = rig.NewUplinkOn(l)
	c.uplink.Restore(c.upstream)
	if c.sender.isCard() {
		if c.config, err = c.prepareCard(ctx); err != nil {
			return err
		}
	}
	if c.sender == oldBacklog {
		return nil // it can only start when its backlog is stored
	}
	c.radio.Set(rig.Conditions{Link: c.scenario.link})
	if err := c.radio.AtSite(func() error { return c.startSender(ctx) }); err != nil {
		return err
	}
	return c.sendFirst(ctx)
}

// startSender starts the sender and connects the devices to it. It must run in the site's namespace.
func (c *radioCell) startSender(ctx context.Context) (err error) {
	var address string
	switch c.sender {
	case franzGo:
		return c.startProducer()
	case mosquittoBridge:
		address, err = mqttCase{inflight: defaultInflight}.startBridge(ctx, &c.cell)
	case toMQTT:
		address, err = c.plan.startMQTTGateway(ctx, &c.cell)
	default:
		address, err = c.startGateways(ctx)
	}
	if err != nil {
		return err
	}
	return c.replay.connect(address)
}

func (c *radioCell) startGateways(ctx context.Context) (address string, err error) {
	setSite := func(g *rig.Gateway) error { return g.Set("gateway", "site", c.siteName) }
	if c.sender == threeNodes {
		if c.site, err = rig.StartMembersOn(ctx, rig.Binaries{Cistern: c.plan.binary}, 3, c.uplink, c.dir, setSite); err != nil {
			return "", err
		}
		return c.site.Gateway.Address, nil
	}
	config := c.config
	if c.sender == manyPartitions {
		config = fmt.Sprintf("[[stream]]\nname = %q\npartitions = %d\n[[mqtt.route]]\nfilter = \"shop/#\"\nstream = %[1]q\n", wideTopic, widePartitions)
	}
	g, err := rig.NewGateway(c.plan.binary, c.dir, filepath.Join(c.dir, "data"), c.uplink.Address(), config)
	if err != nil {
		return "", err
	}
	c.site = &rig.Site{Gateway: g, Gateways: []*rig.Gateway{g}}
	if err := setSite(g); err != nil {
		return "", err
	}
	if c.sender == oldBacklog {
		s := simulation{ConfigFile: g.ConfigFile(), Dir: g.Data, PerCommit: 5, schedule: schedule{
			DataFile: c.plan.dataFile, Readings: c.backlog(), Start: time.Now().Add(-20 * time.Hour), Interval: time.Second / shopRate}}
		if _, err := s.run(ctx); err != nil {
			return "", err
		}
	}
	if err := g.Start(ctx); err != nil {
		return "", err
	}
	return g.Address, awaitListening(ctx, g.Address, g.Process())
}

// startProducer replaces the devices with a franz-go producer that writes to one partition. It uses its defaults,
// except for gzip compression and a buffer large enough for the backlog.
func (c *radioCell) startProducer() error {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // as in franz-go's own dialer
		defer cancel()
		return c.radio.Dial(ctx, network, address)
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(c.uplink.Address()), kgo.Dialer(dial), kgo.ProducerBatchCompression(kgo.GzipCompression()),
		kgo.MaxBufferedRecords(c.backlog()+1), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return err
	}
	c.replay.devices = []publisher{kafkaPublisher{client, []byte(c.siteName)}}
	return nil
}

type kafkaPublisher struct {
	*kgo.Client
	site []byte
}

// Publish only buffers the record. If it fails later, it is missing upstream, which fails the run.
func (p kafkaPublisher) Publish(topic string, payload []byte) error {
	headers := []kgo.RecordHeader{{Key: record.HeaderSite, Value: p.site}}
	p.Produce(context.Background(), &kgo.Record{Topic: kafkaTopic, Key: []byte(topic), Value: payload, Headers: headers}, nil)
	return nil
}

// backlog returns the number of readings that storeBacklog stores.
func (c *radioCell) backlog() int {
	n := cmp.Or(c.plan.backlog, fullOrQuick(c.plan, radioBacklog, 10_000))
	if c.sender.usesMQTT() {
		return max(1, n/6) // about as many bytes, since MQTT has no compression
	}
	return n
}

// storeBacklog ends the coverage and gives the sender a backlog.
func (c *radioCell) storeBacklog(ctx context.Context) error {
	c.radio.Set(rig.Conditions{NoCoverage: true})
	messages := c.replay.next(c.backlog())
	if c.sender == oldBacklog { // a simulation stores the same messages
		return c.radio.AtSite(func() error { return c.startSender(ctx) })
	}
	return c.replay.publishSerially(ctx, messages)
}

// finish removes the link's limits, waits for the remaining readings, and returns the first arrival of each. It fails
// unless all have arrived exactly once and in order. Only the Mosquitto bridge may send duplicates, as QoS 1 allows.
func (c *radioCell) finish(ctx context.Context) (arrivals []arrival, err error) {
	c.radio.Set(rig.Conditions{})
	known := map[string]bool{}
	checked := 0
	for len(arrivals) < len(c.replay.messages) {
		if err := c.observer.await(ctx, checked+1, hangTimeout); err != nil {
			return nil, fmt.Errorf("%d readings are missing: %w", len(c.replay.messages)-len(arrivals), err)
		}
		for _, a := range c.observer.seen()[checked:] {
			if !known[string(a.Value)] {
				arrivals = append(arrivals, a)
			}
			known[string(a.Value)] = true
			checked++
		}
	}
	result, err := c.compare(ctx)
	if err != nil {
		return nil, err
	}
	c.duplicates = result.Duplicated
	if c.sender == mosquittoBridge {
		result.Arrived -= result.Duplicated
		result.Duplicated = 0
	}
	return arrivals, checkExactlyOnce(result)
}
