package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
)

var kafkaRowDuration = flag.Duration("each", time.Minute, "with -kafka: duration of each row, split among its servers")

// Each load is one row of a result table.
var (
	readLoads = []kafkaLoad{
		{clients: 1, partitions: 1, batchBytes: 512 << 10},
		{clients: 1, partitions: 1, batchBytes: 1 << 10},
		{clients: 1, partitions: 8, batchBytes: 16 << 10, lz4: true},
		{clients: 4, partitions: 8, batchBytes: 16 << 10},
	}
	produceLoads = []kafkaLoad{
		{clients: 1, partitions: 1, batchBytes: 512 << 10},
		{clients: 4, partitions: 8, batchBytes: 16 << 10, lz4: true},
		{clients: 16, partitions: 1, batchBytes: 1 << 10, synchronous: true},
	}
)

const (
	maxTurnBytes = 2 << 30 // limit on what producers write in one turn
	readBatches  = 10_000  // limit on the batches in a topic that consumers read
)

// kafkaBench compares a gateway with an Apache Kafka broker on the same disk.
type kafkaBench struct {
	*plan
	rowDuration time.Duration // duration of each row
	readBytes   int64         // limit on the size of a topic that consumers read
	topics      int           // number of topics created so far

	gateway *rig.Gateway
	address string // the gateway's Kafka listener
	apache  *apachekafka.Broker
}

// apacheKafka measures Kafka client throughput against a gateway with the default configuration and against a
// warmed-up Apache Kafka.
func apacheKafka(ctx context.Context, p *plan) error {
	r := &kafkaBench{plan: p, rowDuration: *kafkaRowDuration, readBytes: 128 << 20}
	if p.quick {
		r.rowDuration = time.Second
		r.readBytes = 4 << 20
	}
	libs, err := apachekafka.FetchVersion(ctx, "build/kafka", apachekafka.Version, func(string, ...any) {})
	if err != nil {
		return err
	}
	libs.JVM = apachekafka.DefaultJVM
	r.apache, err = apachekafka.NewBroker(ctx, libs, apachekafka.Options{Dir: filepath.Join(p.dir, "kafka"), Properties: map[string]string{"log.segment.delete.delay.ms": "0"}})
	if err != nil {
		return err
	}
	if err := r.apache.Start(ctx); err != nil {
		return err
	}
	defer r.apache.Kill()
	if err := r.warmUp(ctx); err != nil {
		return fmt.Errorf("warming up Apache Kafka: %w", err)
	}
	if err := r.measureConsumers(ctx); err != nil {
		return err
	}
	return r.measureProducers(ctx)
}

// warmUp sends Apache Kafka many small requests to warm up the JVM's JIT compiler.
func (b *kafkaBench) warmUp(ctx context.Context) error {
	l := kafkaLoad{clients: 2, partitions: 2, batchBytes: 1 << 10}
	topic := b.newTopic()
	if _, err := l.produce(ctx, b.apache.Addr(), topic, b.rowDuration/8, b.readBytes); err != nil {
		return err
	}
	_, err := l.read(b.apache.Addr(), topic, b.rowDuration/8)
	return err
}

// withGateway starts a gateway with an empty store, calls use, and then kills the gateway.
func (b *kafkaBench) withGateway(ctx context.Context, use func() error) (err error) {
	dir := filepath.Join(b.dir, "gateway")
	defer os.RemoveAll(dir)
	if b.address, err = rig.FreeAddress(); err != nil {
		return err
	}
	if b.gateway, err = b.startGateway(ctx, dir, "", fmt.Sprintf("[kafka]\nlisten = %q\n", b.address)); err != nil {
		return err
	}
	defer b.gateway.Kill()
	if err := awaitListening(ctx, b.address, b.gateway.Process()); err != nil { // the status socket opens first
		return err
	}
	return use()
}

func (b *kafkaBench) newTopic() string {
	b.topics++
	return fmt.Sprint("speed-", b.topics)
}

// turn runs one contestant for the given duration.
type turn func(time.Duration) (work, error)

// runInTurns splits the duration of a row among the contestants, runs them in rotation, and returns the
// throughput of each in MB/s. The first tenth of the time goes to warmUp and is not measured.
func (b *kafkaBench) runInTurns(warmUp turn, contestants ...turn) (speeds []float64, err error) {
	if _, err := warmUp(b.rowDuration / 10); err != nil {
		return nil, err
	}
	sums := make([]work, len(contestants))
	for range b.rounds {
		for i, run := range contestants {
			syscall.Sync() // keep the previous contestant's writes from slowing this one down
			w, err := run(b.rowDuration * 9 / 10 / time.Duration(b.rounds*len(contestants)))
			if err != nil {
				return nil, err
			}
			sums[i].add(w)
		}
	}
	for _, w := range sums {
		speeds = append(speeds, w.mbPerSecond())
	}
	return speeds, nil
}

func (b *kafkaBench) measureConsumers(ctx context.Context) error {
	t := newTable(b.out, "Kafka consumers", fmt.Sprintf("Compared with Apache Kafka %s, warmed up with each load. The records are in the page cache. Each row takes %s.",
		apachekafka.Version, b.rowDuration), "clients × partitions × batch", "MB/s: gateway", "Apache Kafka", "ratio", "memory, MB: gateway", "Apache Kafka")
	for i, l := range readLoads {
		err := b.withGateway(ctx, func() error {
			topic := b.newTopic()
			var turns []turn
			for _, address := range []string{b.address, b.apache.Addr()} {
				if _, err := l.produce(ctx, address, topic, time.Minute, min(b.readBytes, readBatches*int64(l.batchBytes))); err != nil {
					return err
				}
				turns = append(turns, func(d time.Duration) (work, error) { return l.read(address, topic, d) })
			}
			speeds, err := b.runInTurns(turns[1], turns...)
			if err != nil {
				return err
			}
			ours, oursErr := anonymousMemory(b.gateway.Process().PID())
			theirs, theirsErr := anonymousMemory(b.apache.PID())
			b.comparison.Speed("readers "+l.String(), speeds[0], "Apache Kafka", speeds[1])
			t.row(l, count(speeds[0]), count(speeds[1]), speeds[0]/speeds[1], count(ours), count(theirs))
			b.figure("Kafka consumers, "+l.String()+", as a multiple of Apache Kafka", speeds[0]/speeds[1], atLeast(1))
			if i == 0 {
				b.figure("gateway memory while serving Kafka clients, as a fraction of Apache Kafka's", ours/theirs, atMost(0.05))
			}
			return errors.Join(oursErr, theirsErr)
		})
		if err != nil {
			return fmt.Errorf("readers, %s: %w", l, err)
		}
	}
	return nil
}

func (b *kafkaBench) measureProducers(ctx context.Context) error {
	t := newTable(b.out, "Kafka producers", "franz-go with acks=all; MB/s counts record values. The gateway starts each turn with an empty store and syncs before it acknowledges. Apache Kafka "+
		"does not sync. The disk column is the upper bound: a loop that appends one batch per client and partition to a file and calls fdatasync.",
		"clients × partitions × batch", "MB/s: gateway", "Apache Kafka", "ratio", "disk", "ratio")
	for _, l := range produceLoads {
		gateway := func(d time.Duration) (w work, err error) {
			err = b.withGateway(ctx, func() (err error) {
				w, err = l.produce(ctx, b.address, b.newTopic(), d, maxTurnBytes)
				return err
			})
			return w, err
		}
		apache := func(d time.Duration) (work, error) {
			topic := b.newTopic()
			w, err := l.produce(ctx, b.apache.Addr(), topic, d, maxTurnBytes)
			return w, errors.Join(err, withAdmin(b.apache.Addr(), func(a *kadm.Client) error {
				_, err := a.DeleteTopic(ctx, topic)
				return err
			}))
		}
		disk := func(d time.Duration) (work, error) {
			return syncLoop(filepath.Join(b.dir, "loop"), l.clients*int(l.partitions*l.batchBytes), d)
		}
		speeds, err := b.runInTurns(apache, gateway, apache, disk)
		if err != nil {
			return fmt.Errorf("producers, %s: %w", l, err)
		}
		b.comparison.Speed("producers "+l.String(), speeds[0], "Apache Kafka", speeds[1])
		t.row(l, speeds[0], speeds[1], speeds[0]/speeds[1], speeds[2], speeds[0]/speeds[2])
	}
	return nil
}

// anonymousMemory returns the anonymous resident memory of a process in MB. Memory-mapped files are excluded because
// Linux can evict them under memory pressure and read them back later.
func anonymousMemory(pid int) (mb float64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	for line := range strings.Lines(string(text)) {
		var kb float64
		if _, err := fmt.Sscanf(line, "RssAnon: %f", &kb); err == nil {
			mb = kb * 1024 / 1e6
		}
	}
	return mb, err
}
