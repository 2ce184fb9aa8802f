package main

import (
	"context"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/rig"
	"cistern/segstore/packed"
)

const peerReadings = 100_000

// diskLoad is a publish rate and the number of readings per commit at that rate. The commit windows are those
// imposed by the write budget of an SD card.
type diskLoad struct {
	rate, perCommit int
	window          time.Duration
	label           string
}

var diskLoads = []diskLoad{
	{4, 1, 0, "any disk"},
	{10, 4, 400 * time.Millisecond, "shared commits"},
	{100, 40, 400 * time.Millisecond, "shared commits"},
	{100, 5, 50 * time.Millisecond, "50 ms window"},
	{1000, 1, 0, "SSD"},
	{1000, 5, 0, "SD card"},
	{1000, 25, 25 * time.Millisecond, "25 ms window"},
	{1000, 50, 50 * time.Millisecond, "50 ms window"},
}

// diskSpace measures the disk space used per reading in a large backlog.
func diskSpace(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Disk space", "Cistern stores readings in simulated time until it rejects one. Only its packed files are counted, not the journal. "+
		"The peers queue the readings for an offline subscriber.",
		"server", "readings/s", "readings per commit", "bytes per reading", "readings in 64 MiB")
	var single float64
	for _, l := range diskLoads {
		if p.rate > 0 && l.rate != p.rate {
			continue
		}
		each, readings, err := p.measureDiskSpace(ctx, l)
		if err != nil {
			return fmt.Errorf("%d readings/s, %s: %w", l.rate, l.label, err)
		}
		t.row("Cistern", l.rate, fmt.Sprintf("%d (%s)", l.perCommit, l.label), tenths(each), readings)
		p.figure(fmt.Sprintf("disk bytes per reading at %d/s, %d per commit", l.rate, l.perCommit), each, atMost(40))
		if l.perCommit == 1 {
			single = max(single, each)
		}
	}
	for _, peer := range []struct {
		name  string
		start startPeer
	}{{"Mosquitto", startQueuingMosquitto}, {"NATS JetStream", p.startNATS}} {
		each, err := p.measurePeerDiskSpace(ctx, peer.start)
		if err != nil {
			return fmt.Errorf("%s: %w", peer.name, err)
		}
		t.row(peer.name, "any", "–", tenths(each), count(64<<20/each))
		p.comparison.Cost("disk space", "bytes per reading", single, peer.name, each)
	}
	return nil
}

func (p *plan) measureDiskSpace(ctx context.Context, l diskLoad) (bytesPerReading float64, readings int64, err error) {
	dir, err := os.MkdirTemp(p.ramDir, "")
	if err != nil {
		return 0, 0, err
	}
	defer os.RemoveAll(dir)
	g, err := rig.NewGateway("", dir, filepath.Join(dir, "data"), "", "[storage]\nmax_bytes = \"64MiB\"\n") // used only for its config file
	if err != nil {
		return 0, 0, err
	}
	s := simulation{ConfigFile: g.ConfigFile(), Dir: g.Data, PerCommit: l.perCommit, Window: l.window, UntilFull: true, schedule: schedule{
		DataFile: p.dataFile, Copies: l.rate / shopRate, Readings: fullOrQuick(p, math.MaxInt32, 20_000*l.perCommit), Start: time.Now(), Interval: time.Second / time.Duration(l.rate)}}
	r, err := s.run(ctx)
	if err != nil {
		return 0, 0, err
	}
	bytesPerReading, err = bytesPerRecord(s.Dir, r.Readings)
	return bytesPerReading, r.Readings, err
}

// bytesPerRecord returns the disk space used by a store's packed files, divided by the number of records in them.
// If repacking was not worth it, the whole store counts, with all of its stored records.
func bytesPerRecord(dir string, stored int64) (float64, error) {
	var allBytes, packedBytes, packedRecords int64
	err := eachFile(dir, func(f *os.File, info fs.FileInfo) error {
		allBytes += allocated(info)
		if filepath.Ext(f.Name()) != ".pack" {
			return nil
		}
		h, err := packed.ReadHeader(f, info.Size())
		packedBytes += allocated(info)
		packedRecords = packedRecords + h.Next - h.First
		return err
	})
	if packedRecords == 0 {
		return float64(allBytes) / float64(stored), err
	}
	return float64(packedBytes) / float64(packedRecords), err
}

// startPeer starts a broker that stores its messages in dir and returns its MQTT address. It must be the
// cell's only broker.
type startPeer func(ctx context.Context, c *cell, dir string) (string, error)

func startQueuingMosquitto(ctx context.Context, c *cell, dir string) (string, error) {
	return mqttCase{inflight: defaultInflight}.startMosquitto(ctx, c, mosquittoPersistence(dir))
}

// mosquittoPersistence returns the settings of the Debian package, which saves its state every 30 minutes.
func mosquittoPersistence(dir string) string {
	return fmt.Sprintf("persistence true\npersistence_location %s/\n", dir)
}

func (p *plan) startNATS(ctx context.Context, c *cell, dir string) (string, error) {
	if err := p.buildNATS(ctx); err != nil {
		return "", err
	}
	process, address, err := p.runNATS(fmt.Sprintf("jetstream { store_dir: %q }\n", dir), 1)
	if err != nil {
		return "", err
	}
	c.brokers = append(c.brokers, process)
	return address, awaitListening(ctx, address, process)
}

// buildNATS builds the version of nats-server that the cross/bench/peers module requires.
func (p *plan) buildNATS(ctx context.Context) error {
	return rig.Build(ctx, "cross/bench/peers", p.dir, "github.com/nats-io/nats-server/v2")
}

// runNATS starts a nats-server and returns its MQTT address. config must enable JetStream.
func (p *plan) runNATS(config string, replicas int, commandPrefix ...string) (*rig.Process, string, error) {
	port, err := rig.FreePort()
	if err != nil {
		return nil, "", err
	}
	name := fmt.Sprint("nats-", port)
	address := fmt.Sprint("127.0.0.1:", port)
	config += fmt.Sprintf("server_name: %s\nlisten: \"127.0.0.1:-1\"\nmqtt { listen: %q, stream_replicas: %d }\n", name, address, replicas)
	file := filepath.Join(p.dir, name+".conf")
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		return nil, "", err
	}
	process, err := startBroker(commandPrefix, filepath.Join(p.dir, "nats-server"), file)
	return process, address, err
}

// startBroker starts NATS or Mosquitto. See rig.Gateway for commandPrefix.
func startBroker(commandPrefix []string, program, configFile string) (*rig.Process, error) {
	argv := slices.Concat(commandPrefix, []string{program, "-c", configFile})
	return rig.Start(nil, argv[0], argv[1:]...)
}

func (p *plan) measurePeerDiskSpace(ctx context.Context, start startPeer) (bytesPerReading float64, err error) {
	c := &cell{replay: newReplay(p.data)}
	defer c.close()
	if c.dir, err = os.MkdirTemp(p.ramDir, ""); err != nil {
		return 0, err
	}
	dir := filepath.Join(c.dir, "data")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return 0, err
	}
	address, err := start(ctx, c, dir)
	if err != nil {
		return 0, err
	}
	if err := addOfflineSubscriber(address); err != nil {
		return 0, err
	}
	if err := c.replay.connect(address); err != nil {
		return 0, err
	}
	messages := c.replay.next(fullOrQuick(p, peerReadings, 3000))
	if err := c.replay.publishSerially(ctx, messages); err != nil {
		return 0, err
	}
	if err := c.brokers[0].Interrupt(); err != nil { // Mosquitto writes its database only on shutdown
		return 0, err
	}
	used, err := diskUsage(dir)
	if bytesPerReading = float64(used) / float64(len(messages)); err == nil && bytesPerReading < 10 {
		err = fmt.Errorf("the broker did not store the readings: its directory contains %d bytes", used)
	}
	return bytesPerReading, err
}

// addOfflineSubscriber creates a persistent session that subscribes to all readings, and then disconnects.
func addOfflineSubscriber(address string) error {
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address).SetClientID("offline").SetCleanSession(false).SetAutoReconnect(false))
	if err := wait(client.Connect()); err != nil {
		return err
	}
	defer client.Disconnect(1000)
	return wait(client.Subscribe("shop/#", 1, nil))
}
