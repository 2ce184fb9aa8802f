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

// DrainSetting has the parameters of a measurement of the drain.
type DrainSetting struct {
	Method   string // a key of drainMethods
	Broker   string // its address
	Records  int    // in each stored batch
	Codec    metadata.Codec
	Bytes    int64         // approximate size of the log
	Duration time.Duration // of the method "live first"
}

// drainMethods are the functions that send a log, by name.
var drainMethods = map[string]func(DrainSetting, *repeatingLog) error{
	"drain":      drainDefault,
	"live first": drainLiveFirst,
	"franz-go":   decodeAndProduce,
}

// measureDrain returns the CPU time for sending a log. It runs in a child process, so that the broker's time does not count.
func measureDrain(c DrainSetting) (time.Duration, error) {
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

// drainDefault drains with the defaults of a gateway.
func drainDefault(c DrainSetting, l *repeatingLog) error {
	return drainWith(c, l, drain.Config{Limiter: pace.New(pace.Config{}), Shaper: rebatch.New(rebatch.Config{})}, nil)
}

// drainLiveFirst drains for c.Duration while a new record arrives each second.
func drainLiveFirst(c DrainSetting, l *repeatingLog) error {
	cfg := drain.Config{Order: drain.OrderLiveFirst, Limiter: pace.New(pace.Config{LiveFirst: true}), Shaper: rebatch.New(rebatch.Config{})}
	return drainWith(c, l, cfg, func() (err error) {
		for end := time.Now().Add(c.Duration); err == nil && time.Now().Before(end); {
			time.Sleep(time.Second)
			err = l.append(time.Now())
		}
		return err
	})
}

// drainWith drains all records that the log has now. If meanwhile is not nil, it drains until
// meanwhile returns.
func drainWith(c DrainSetting, l *repeatingLog, cfg drain.Config, meanwhile func() error) error {
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	sink, err := kafkasink.New(kafkasink.Config{Client: kafka.Config{Brokers: []string{c.Broker}, ClientID: "bench"}, Logger: logger})
	if err != nil {
		return err
	}
	done, end := make(chan struct{}), l.HighWatermark()
	var once sync.Once
	cfg.Sink, cfg.State, cfg.Logger = sink, noState{}, logger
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

// noState is a drain.State that stores nothing, because the drain is not restarted.
type noState struct{}

func (noState) Get(string) []byte            { return nil }
func (noState) Put(string, []byte)           {}
func (noState) PutSync(string, []byte) error { return nil }

// decodeAndProduce decodes all records and produces them with franz-go, which makes and
// compresses new batches.
func decodeAndProduce(c DrainSetting, l *repeatingLog) error {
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
			if b, rest, err = batch.Next(rest); err != nil {
				return err
			}
			// The client needs a copy, because buf is used again before the records are acknowledged.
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
