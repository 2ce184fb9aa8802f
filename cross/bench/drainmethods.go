package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/shape"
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
	Clock    string        // see drainClock; if empty, clockSet
	Bytes    int64         // approximate size of the log
	Duration time.Duration // for methods with fresh records
}

// Drained is the result of a measurement.
type Drained struct {
	CPU, Took                time.Duration
	Stored, Records, Batches int64
	Payload                  int64 // bytes of values
}

// drainMethods are the functions that send a log, by name. Each has at most five requests in flight.
var drainMethods = map[string]func(DrainSetting, *repeatingLog) error{
	"read and send":     readAndSend,
	"verbatim":          drainVerbatim,
	"decoded, franz-go": decodeAndProduce,
	"merged":            drainMerged,

	"strict, with fresh records":     drainWithFreshRecords(drain.OrderStrict),
	"live first, with fresh records": drainWithFreshRecords(drain.OrderLiveFirst),
}

// measureDrain runs in a child process, so that its CPU time does not include the broker's.
func measureDrain(c DrainSetting) (d Drained, err error) {
	l, err := newRepeatingLog(c)
	if err != nil {
		return d, err
	}
	method, ok := drainMethods[c.Method]
	if !ok {
		return d, fmt.Errorf("no method %q", c.Method)
	}
	for i := range l.repeatEnd / l.batchRecords {
		d.Stored += int64(len(l.batches[i%int64(len(l.batches))]))
	}
	d.Records, d.Batches = l.repeatEnd, l.repeatEnd/l.batchRecords
	d.Payload = l.payload * d.Batches / int64(len(l.batches))
	begin, cpu := time.Now(), cpuTime()
	err = method(c, l)
	d.CPU, d.Took = cpuTime()-cpu, time.Since(begin)
	return d, err
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// readAndSend does only the work that every drain of single batches must do. It reads the log, writes
// a request for each batch, and reads the answers.
func readAndSend(c DrainSetting, l *repeatingLog) error {
	nc, err := net.Dial("tcp", c.Broker)
	if err != nil {
		return err
	}
	defer nc.Close()
	inFlight, failed := make(chan struct{}, drain.InFlightMax), make(chan error, 1)
	go func() {
		answer := make([]byte, 4<<10)
		for range inFlight {
			if _, err := io.ReadFull(nc, answer[:4]); err != nil {
				failed <- err
				return
			}
			if _, err := io.ReadFull(nc, answer[:binary.BigEndian.Uint32(answer)]); err != nil {
				failed <- err
				return
			}
		}
		failed <- nil
	}()
	var buf, out []byte
	for next := int64(0); next < l.repeatEnd; {
		if buf, err = l.Read(next, buf[:0], drain.ChunkBytes); err != nil {
			return err
		}
		for rest := buf; len(rest) > 0; {
			var b []byte
			if b, rest, err = batch.Next(rest); err != nil {
				return err
			}
			out = produceRequest(out[:0], b)
			select {
			case inFlight <- struct{}{}:
			case err := <-failed:
				return err
			}
			if _, err := nc.Write(out); err != nil {
				return err
			}
			next += l.batchRecords
		}
	}
	close(inFlight)
	return <-failed
}

// produceRequest appends a Produce request of version 8 with one batch.
func produceRequest(out, b []byte) []byte {
	const version = 8
	begin := len(out)
	out = binary.BigEndian.AppendUint32(out, 0)
	out = binary.BigEndian.AppendUint16(out, uint16(kmsg.Produce))
	out = binary.BigEndian.AppendUint16(out, version)
	out = append(out, 0, 0, 0, 1, 0, 0)       // correlation id 1, empty client id
	out = append(out, 0xff, 0xff, 0xff, 0xff) // no transactional id, acks all
	out = append(out, 0, 0, 0x75, 0x30)       // timeout of 30 s
	out = append(out, 0, 0, 0, 1)             // one topic
	out = binary.BigEndian.AppendUint16(out, uint16(len(benchStream)))
	out = append(out, benchStream...)
	out = append(out, 0, 0, 0, 1, 0, 0, 0, 0) // one partition, 0
	out = binary.BigEndian.AppendUint32(out, uint32(len(b)))
	out = append(out, b...)
	binary.BigEndian.PutUint32(out[begin:], uint32(len(out)-begin-4))
	return out
}

// drainVerbatim sends the stored batches with the drain, with the defaults of a gateway.
func drainVerbatim(c DrainSetting, l *repeatingLog) error {
	bootAt := func(string) (int64, bool) { return benchBootAt - time.Hour.Milliseconds(), c.Clock == clockCorrected }
	return drainWith(c, l, drain.Config{Gate: pace.New(pace.Config{}), Shaper: shape.New(shape.Config{BootAt: bootAt})}, nil)
}

// drainMerged merges small batches before it sends them.
func drainMerged(c DrainSetting, l *repeatingLog) error {
	merge := &shape.Rebatch{Linger: time.Millisecond} // no need to wait for more records
	return drainWith(c, l, drain.Config{Gate: pace.New(pace.Config{}), Shaper: shape.New(shape.Config{Rebatch: merge})}, nil)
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
	cfg.Sink, cfg.State, cfg.Quarantine, cfg.Logger = sink, noState{}, noQuarantine{}, logger
	cfg.OnCursor = func(_ metadata.PartitionID, offset int64) {
		if offset >= end {
			once.Do(func() { close(done) })
		}
	}
	d := drain.New(cfg)
	if err := d.Add(l, drain.Term{}); err != nil {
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

// noQuarantine returns an error for every quarantined record.
type noQuarantine struct{}

func (noQuarantine) Add(p drain.Poison) error { return errors.New("quarantined: " + p.Detail) }

// decodeAndProduce decodes all records and produces them with franz-go, which makes and
// compresses new batches.
func decodeAndProduce(c DrainSetting, l *repeatingLog) error {
	codec := kgo.ZstdCompression() // faster than its gzip
	if c.Codec == metadata.CodecNone {
		codec = kgo.NoCompression()
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(c.Broker), kgo.ProducerBatchCompression(codec),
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
