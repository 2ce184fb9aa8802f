package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
)

// referenceSections measure the reference workload: devices with one message in flight, gateways with
// default settings, and an upstream behind a slow link. README.md defines each figure.
var referenceSections = []section{
	{"live", live},
	{"catch-up", catchUp},
	{"mqtt", mqttUpstream},
	{"radio", radio},
	{"board", onSmallBoard},
	{"failover", failover},
	{"disk", diskSpace},
	{"wear", flashWear},
	{"dashboard", dashboard},
	{"outage", outage},
}

// referenceLink is a link together with the loads that are measured on it.
type referenceLink struct {
	name string
	rig.Link
	rates       []int // for the "live" section, in readings per second
	backlog     int   // for the "catch-up" section, in readings
	mqttBacklog int   // for the "mqtt" section, in readings
}

var (
	lte       = referenceLink{"LTE", rig.LTE, []int{4, 100, 1000}, 60_000, 15_000}
	satellite = referenceLink{"satellite", rig.Satellite, []int{4, 100}, 20_000, 2_000}
)

// workload holds the options of the reference workload and the state that its cells share.
type workload struct {
	links   []referenceLink
	nodes   []int
	rate    int // if nonzero, overrides the rates of the links
	backlog int // if nonzero, overrides the backlogs of the links and the board
	standin bool

	rows     *regexp.Regexp // if not nil, selects rows of the sections that have named rows
	readings int            // if nonzero, overrides outageReadings

	dataFile string
	data     *dataset.Set
	kafka    *kafkaUpstream // nil until a cell needs it
}

func (w *workload) defineFlags() {
	w.links = []referenceLink{lte, satellite}
	w.nodes = []int{1, 3}
	flag.StringVar(&w.dataFile, "data", "", dataset.FlagUsage)
	flag.Func("link", "only this link: lte or satellite (default: both)", func(name string) error {
		i := slices.IndexFunc(w.links, func(l referenceLink) bool { return strings.EqualFold(l.name, name) })
		if i < 0 {
			return errors.New("use lte or satellite")
		}
		w.links = w.links[i : i+1]
		return nil
	})
	flag.Func("nodes", "only this number of gateways in live and catch-up: 1 or 3 (default: both)", func(text string) error {
		n, _ := strconv.Atoi(text)
		if n != 1 && n != 3 {
			return errors.New("use 1 or 3")
		}
		w.nodes = []int{n}
		return nil
	})
	flag.Func("rate", "`readings` per second in live, failover and disk (default: 4, 100 and on LTE 1,000; 1,000 in failover)", positive(&w.rate))
	flag.Func("backlog", "`readings` in the backlog of catch-up, mqtt, radio and board (default: depends on the link)", positive(&w.backlog))
	flag.Func("readings", "`number` of readings in outage (default: 10,000,000)", positive(&w.readings))
	flag.Func("row", "only the rows of radio, wear, dashboard and -saturation that match this `regexp`, such as idle or 'loss, Cistern' (default: all)", func(text string) (err error) {
		w.rows, err = regexp.Compile(text)
		return err
	})
	flag.BoolVar(&w.standin, "standin", false, "use the fake Kafka broker, which needs no Java, instead of Apache Kafka")
}

// String describes the workload for the header of the output.
func (w *workload) String() string {
	upstream := "Apache Kafka " + apachekafka.Version
	if w.standin {
		upstream = "a fake Kafka broker"
	}
	payloadBytes := 0
	for i, r := range w.data.Readings {
		payloadBytes += len(r.Payload(int64(i)))
	}
	n := len(w.data.Readings)
	return fmt.Sprintf("%d readings (%s) of about %d bytes, from %d devices, to %s.\n"+
		"The run fails unless all readings of each row arrive exactly once, ordered per topic.",
		n, w.data.Name, payloadBytes/n, len(w.data.Split(maxDevices)), upstream)
}

// selects reports whether -row selects the row with this name.
func (w *workload) selects(name string) bool { return w.rows == nil || w.rows.MatchString(name) }

func (w *workload) close() {
	if w.kafka != nil {
		w.kafka.kill()
	}
}

func positive(into *int) func(string) error {
	return func(text string) (err error) {
		if *into, err = strconv.Atoi(text); err != nil || *into < 1 {
			return errors.New("use a positive integer")
		}
		return nil
	}
}

// cell is the setup for one measurement: a link with gateways on one side and an observed upstream on the
// other.
type cell struct {
	dir      string // removed by close
	uplink   *rig.Uplink
	upstream string // direct address, bypassing the link
	observer *observer
	site     *rig.Site // nil if the sender is not Cistern
	replay   *replay
	brokers  []*rig.Process // third-party MQTT brokers

	// timedOut is set if the transfer timed out and the remaining records were sent with the link's limits
	// removed.
	timedOut bool
}

// sharedKafka returns the shared Kafka upstream, starting it first if necessary.
func (p *plan) sharedKafka(ctx context.Context) (_ *kafkaUpstream, err error) {
	if p.kafka == nil {
		if p.kafka, err = p.startKafka(ctx); err != nil {
			return nil, fmt.Errorf("starting Kafka: %w", err)
		}
	}
	return p.kafka, nil
}

// newKafkaCell returns a cell that has Kafka as its upstream and no gateways. Its directory is created in
// parent.
func (p *plan) newKafkaCell(ctx context.Context, link rig.Link, parent string) (_ *cell, err error) {
	if _, err := p.sharedKafka(ctx); err != nil {
		return nil, err
	}
	c := &cell{upstream: p.kafka.address, replay: newReplay(p.data)}
	defer c.closeOnError(&err)
	if c.dir, err = os.MkdirTemp(parent, ""); err != nil {
		return nil, err
	}
	if c.uplink, err = p.kafka.newUplink(); err != nil {
		return nil, err
	}
	c.uplink.SetLink(link)
	c.uplink.Restore(c.upstream)
	c.observer, err = p.kafka.observe(ctx, c.uplink)
	return c, err
}

// newSiteCell is like newKafkaCell but also starts gateways.
func (p *plan) newSiteCell(ctx context.Context, link rig.Link, nodes int, parent string) (_ *cell, err error) {
	c, err := p.newKafkaCell(ctx, link, parent)
	if err != nil {
		return nil, err
	}
	defer c.closeOnError(&err)
	if nodes == 1 {
		return c, p.startStandalone(ctx, c, c.uplink.Address(), "")
	}
	program, err := p.gatewayBinary(ctx)
	if err != nil {
		return nil, err
	}
	c.site, err = rig.StartMembersOn(ctx, rig.Binaries{Cistern: program}, nodes, c.uplink, c.dir)
	return c, err
}

// startStandalone starts the cell's only gateway. The last two arguments are passed to rig.NewGateway.
func (p *plan) startStandalone(ctx context.Context, c *cell, kafka, extraConfig string) error {
	g, err := p.startGateway(ctx, filepath.Join(c.dir, "1"), kafka, extraConfig)
	if err != nil {
		return err
	}
	c.site = &rig.Site{Gateway: g, Gateways: []*rig.Gateway{g}}
	return awaitListening(ctx, g.Address, g.Process())
}

func (c *cell) closeOnError(err *error) {
	if *err != nil {
		c.close()
	}
}

func (c *cell) close() {
	c.replay.disconnect()
	if c.site != nil {
		c.site.Close()
	}
	if c.observer != nil {
		c.observer.stop()
	}
	for _, b := range c.brokers {
		b.Kill()
	}
	if c.uplink != nil {
		c.uplink.Close()
	}
	_ = os.RemoveAll(c.dir)
}

// warmUp connects the devices and sends one reading end to end. Afterward the gateway is connected to the
// upstream and knows its position there, like a gateway that has been running for a while.
func (c *cell) warmUp(ctx context.Context, gateways ...*rig.Gateway) error {
	var addresses []string
	for _, g := range gateways {
		addresses = append(addresses, g.Address)
	}
	if err := c.replay.connect(addresses...); err != nil {
		return err
	}
	return c.sendFirst(ctx)
}

// sendFirst sends the first reading end to end.
func (c *cell) sendFirst(ctx context.Context) error {
	if err := c.replay.publishSerially(ctx, c.replay.next(1)); err != nil {
		return err
	}
	if err := c.observer.await(ctx, 1, hangTimeout); err != nil {
		return err
	}
	return c.awaitDrained(ctx)
}

// leaderOf returns the gateway that leads the partition with the readings.
func leaderOf(ctx context.Context, site *rig.Site) (*rig.Gateway, error) {
	if len(site.Gateways) == 1 {
		return site.Gateway, nil
	}
	v, err := site.View(ctx)
	if err != nil {
		return nil, err
	}
	if p := v.Partitions[metadata.PartitionID{Stream: kafkaTopic}]; p != nil {
		for _, g := range site.Gateways {
			if g.Name == p.Leader {
				return g, nil
			}
		}
	}
	return nil, fmt.Errorf("%s/0 has no leader", kafkaTopic)
}

func siteName(nodes int) string {
	if nodes == 1 {
		return "standalone"
	}
	return "three nodes"
}
