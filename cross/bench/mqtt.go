package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/rig"
)

// Values of Mosquitto's max_inflight_messages, which it announces as its Receive Maximum.
const (
	defaultInflight = 20
	raisedInflight  = 1000
)

// mqttUpstream measures how fast a backlog drains to a Mosquitto, from Cistern and from a Mosquitto bridge.
func mqttUpstream(ctx context.Context, p *plan) error {
	limit := fullOrQuick(p, 8*time.Second, time.Second)
	t := newTable(p.out, "MQTT upstream", fmt.Sprintf("A standalone gateway and a Mosquitto bridge each send a backlog to a Mosquitto with QoS 1, for at most %s.", limit),
		"link", "max_inflight_messages", "sender", "records/s", "Cistern is", "% of the link's rate", "bytes per reading")
	for _, link := range p.links {
		for _, inflight := range []int{defaultInflight, raisedInflight} {
			name := fmt.Sprintf("MQTT upstream, %s, %d in flight", link.name, inflight)
			m := mqttCase{link: link.Link, inflight: inflight, backlog: cmp.Or(p.backlog, link.mqttBacklog/fullOrQuick(p, 1, 10)), limit: limit}
			ours, err := p.measureMQTT(ctx, m, p.startMQTTGateway)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			t.row(link.name, inflight, "Cistern", count(ours.perSecond()), "–", count(ours.percentOf(link.Link)), count(ours.bytesPerReading()))
			theirs, err := p.measureMQTT(ctx, m, m.startBridge)
			if err != nil {
				return fmt.Errorf("%s, Mosquitto bridge: %w", name, err)
			}
			t.row("", "", "Mosquitto bridge", count(theirs.perSecond()), times(ours.perSecond()/theirs.perSecond()), count(theirs.percentOf(link.Link)), count(theirs.bytesPerReading()))
			p.comparison.Speed(name, ours.perSecond(), "a Mosquitto bridge", theirs.perSecond())
		}
	}
	return nil
}

type mqttCase struct {
	link     rig.Link
	inflight int // max_inflight_messages of each Mosquitto broker
	backlog  int
	limit    time.Duration
}

// measureMQTT measures one sender. startSender starts it and returns the address that the devices connect to.
func (p *plan) measureMQTT(ctx context.Context, m mqttCase, startSender func(context.Context, *cell) (string, error)) (_ transfer, err error) {
	c := &cell{replay: newReplay(p.data)}
	defer c.close()
	if c.dir, err = os.MkdirTemp(p.ramDir, ""); err != nil {
		return transfer{}, err
	}
	if c.uplink, err = rig.NewUplink(); err != nil {
		return transfer{}, err
	}
	c.uplink.SetLink(m.link)
	if c.upstream, err = m.startMosquitto(ctx, c, ""); err != nil {
		return transfer{}, err
	}
	if c.observer, err = observeMQTT(c.upstream, c.uplink.Traffic); err != nil {
		return transfer{}, err
	}
	address, err := startSender(ctx, c)
	if err != nil {
		return transfer{}, err
	}
	if err := c.replay.connect(address); err != nil {
		return transfer{}, err
	}
	if err := c.replay.publishSerially(ctx, c.replay.next(m.backlog)); err != nil {
		return transfer{}, err
	}
	t, err := c.endOutage(ctx, m.backlog, m.limit)
	if err != nil {
		return t, err
	}
	return t, c.verify(ctx)
}

func (p *plan) startMQTTGateway(ctx context.Context, c *cell) (string, error) {
	if err := p.startStandalone(ctx, c, "", fmt.Sprintf("[uplink.mqtt]\nurl = \"mqtt://%s\"\n", c.uplink.Address())); err != nil {
		return "", err
	}
	return c.site.Gateway.Address, nil
}

// startBridge starts a Mosquitto bridge that forwards the readings over the link. The restart_timeout setting
// only shortens the wait for it to connect.
func (m mqttCase) startBridge(ctx context.Context, c *cell) (string, error) {
	return m.startMosquitto(ctx, c, fmt.Sprintf("connection upstream\naddress %s\ntopic shop/# out 1\nrestart_timeout 1\n", c.uplink.Address()))
}

// startMosquitto starts a broker that runs until the cell is closed, and returns its address. Its queues are
// unlimited, because by default it would drop all but 1,000 messages.
func (m mqttCase) startMosquitto(ctx context.Context, c *cell, extraConfig string, commandPrefix ...string) (string, error) {
	program, err := rig.FindMosquitto()
	if err != nil {
		return "", fmt.Errorf("%w; ARGS='-part live,catch-up,board,failover,outage' runs without it", err)
	}
	address, err := rig.FreeAddress()
	if err != nil {
		return "", err
	}
	host, port, _ := net.SplitHostPort(address)
	// Stay root: if the broker switched users, it would no longer be killed when this process dies.
	config := fmt.Sprintf("user root\nmax_queued_messages 0\nmax_inflight_messages %d\nlistener %s %s\nallow_anonymous true\n%s", m.inflight, port, host, extraConfig)
	file := filepath.Join(c.dir, port+".conf")
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		return "", err
	}
	process, err := startBroker(commandPrefix, program, file)
	if err != nil {
		return "", err
	}
	c.brokers = append(c.brokers, process)
	return address, awaitListening(ctx, address, process)
}

// observeMQTT returns an observer that subscribes to the readings on a broker.
func observeMQTT(address string, traffic func() rig.Traffic) (*observer, error) {
	const markerTopic = "observer/marker"
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address).SetAutoReconnect(false))
	if err := wait(client.Connect()); err != nil {
		return nil, err
	}
	var markerSeen atomic.Bool
	o := &observer{traffic: traffic, stop: func() { client.Disconnect(0) }}
	o.sync = func(ctx context.Context) error { // Mosquitto queues the marker behind all earlier messages
		markerSeen.Store(false)
		if err := wait(client.Publish(markerTopic, 0, false, "")); err != nil {
			return err
		}
		return poll(ctx, hangTimeout, markerSeen.Load)
	}
	err := wait(client.SubscribeMultiple(map[string]byte{"shop/#": 0, markerTopic: 0}, func(_ mqtt.Client, m mqtt.Message) {
		if m.Topic() == markerTopic {
			markerSeen.Store(true)
		} else {
			o.add(&kgo.Record{Key: []byte(m.Topic()), Value: m.Payload()})
		}
	}))
	return o, err
}

func wait(t mqtt.Token) error {
	t.Wait()
	return t.Error()
}
