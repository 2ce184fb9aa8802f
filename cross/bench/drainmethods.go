package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// DrainParams holds the parameters of one drain measurement.
type DrainParams struct {
	Method   string // a key of drainMethods
	Broker   string // broker address
	Records  int    // records per stored batch
	Codec    metadata.Codec
	Bytes    int64         // approximate size of the log
	Duration time.Duration // run time of the "live first" method
}

// drainMethods maps the name of each method to a function that sends a log to the broker.
var drainMethods = map[string]func(DrainParams, *repeatingLog) error{
	"drain":      drainDefault,
	"live first": drainLiveFirst,
	"franz-go":   decodeAndProduce,
}

// measureDrain returns the CPU time used to send a log. It runs in a child process so that the broker's CPU
// time is not counted.
func measureDrain(c DrainParams) (time.Duration, error) {
	l, err := newRepeatingLog(c)
	if err != nil {
		return 0, err
	}
	before := cpuTime()
	err = drainMethods[c.Method](c, l)
	return cpuTime() - before, err
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// drainDefault drains the log with a gateway's default settings.
func drainDefault(c DrainParams, l *repeatingLog) error {
	return drainWith(c, l, drain.Config{Limiter: pace.New(pace.Config{}), AddsIDs: true, Shaper: rebatch.New(rebatch.Config{})}, nil)
}

// drainLiveFirst drains for c.Duration while appending one new record per second.
func drainLiveFirst(c DrainParams, l *repeatingLog) error {
	cfg := drain.Config{Order: drain.OrderLiveFirst, Limiter: pace.New(pace.Config{LiveFirst: true}), AddsIDs: true, Shaper: rebatch.New(rebatch.Config{})}
	return drainWith(c, l, cfg, func() (err error) {
		for end := time.Now().Add(c.Duration); err == nil && time.Now().Before(end); {
			time.Sleep(time.Second)
			err = l.append(time.Now())
		}
		return err
	})
}

// drainWith drains all records that are currently in the log. If meanwhile is not nil, it instead drains
// until that function returns.
func drainWith(c DrainParams, l *repeatingLog, cfg drain.Config, meanwhile func() error) error {
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	sink, err := kafkasink.New(kafkasink.Config{Client: kafka.Config{Brokers: []string{c.Broker}, ClientID: "bench"}, Logger: logger})
	if err != nil {
		return err
	}
	done := make(chan struct{})
	end := l.HighWatermark()
	var once sync.Once
	cfg.Sink = sink
	cfg.State = noState{}
	cfg.Logger = logger
	cfg.OnCursor = func(_ metadata.PartitionID, offset int64) {
		if offset >= end {
			once.Do(func() { close(done) })
		}
	}
	d := drain.New(cfg)
	if err := d.Add(l, drain.ProducerSession{}); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = d.Run(ctx) })
	if meanwhile != nil {
		err = meanwhile()
	} else {
		<-done
	}
	cancel()
	running.Wait()
	return err
}

// noState is a drain.State that stores nothing, which is enough because the drain is never restarted.
type noState struct{}

func (noState) Get(string) []byte            { return nil }
func (noState) Put(string, []byte)           {}
func (noState) PutSync(string, []byte) error { return nil }

// decodeAndProduce decodes all records and produces them with franz-go, which builds and compresses new
// batches.
func decodeAndProduce(c DrainParams, l *repeatingLog) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.Broker), kgo.ProducerBatchCompression(kgo.ZstdCompression()), // faster than its gzip
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	if err != nil {
		return err
	}
	defer client.Close()
	var failed error
	var once sync.Once
	var buf []byte
	for next := int64(0); next < l.repeatEnd; {
		if buf, err = l.Read(next, buf[:0], drain.ChunkBytes); err != nil {
			return err
		}
		for rest := buf; len(rest) > 0; next += l.batchRecords {
			var b []byte
			if _, b, rest, err = batch.Cut(rest); err != nil {
				return err
			}
			// The client needs a copy because buf is reused before the records are acknowledged.
			for r, err := range batch.Records(append([]byte(nil), b...), 10<<20) {
				if err != nil {
					return err
				}
				client.Produce(context.Background(), &kgo.Record{Topic: benchStream, Key: r.Key, Value: r.Value, Timestamp: time.UnixMilli(r.Timestamp)},
					func(_ *kgo.Record, err error) {
						if err != nil {
							once.Do(func() { failed = err })
						}
					})
			}
		}
	}
	return errors.Join(client.Flush(context.Background()), failed)
}
