package main

import (
	"encoding/json"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

const (
	verifiedSites      = 1000
	verifiedPartitions = 10
	verifiedBatch      = 100 // records
)

// BenchmarkVerify compares `cistern verify`, from its start to its exit, with a franz-go consumer that has the default
// options and only counts the records. The two alternate.
//
//	go test -run '^$' -bench Verify -benchtime 3x -timeout 30m ./cross/bench
func BenchmarkVerify(b *testing.B) {
	binaries, err := rig.BuildBinaries(b.Context(), b.TempDir())
	await.NoError(b, err)
	libs, err := apachekafka.FetchLibs(b.Context(), "../../build/kafka", b.Logf)
	await.NoError(b, err)
	libs.JVM = apachekafka.DefaultJVM
	broker, err := apachekafka.NewBroker(b.Context(), libs, apachekafka.Options{Dir: b.TempDir(), Properties: apachekafka.LongSessions})
	await.NoError(b, err)
	defer broker.Kill()
	await.NoError(b, broker.Start(b.Context()))
	for _, records := range []int64{1_000_000, 10_000_000} {
		topic := strconv.FormatInt(records, 10)
		b.Run(topic, func(b *testing.B) {
			simulateSites(b, broker.Addr(), topic, records/verifiedSites)
			args := []string{"--brokers", broker.Addr(), "--topic", topic + ".status"}
			r, err := binaries.Verify(b.Context(), args...) // also warms up the broker
			await.NoError(b, err)
			found := int64(0)
			for _, s := range r.Sites {
				found += s.Records
			}
			if found != records || len(r.Sites) != verifiedSites {
				b.Fatalf("got %d records of %d sites, want %d of %d", found, len(r.Sites), records, verifiedSites)
			}
			var bare time.Duration
			var peak int64
			for b.Loop() {
				peak = max(peak, runForPeakRSS(b, binaries.Cistern, append([]string{"verify"}, args...)))
				began := time.Now()
				consumeBare(b, broker.Addr(), topic, records)
				bare += time.Since(began)
			}
			verified := b.Elapsed() - bare
			b.ReportMetric(float64(records)*float64(b.N)/verified.Seconds(), "records/s")
			b.ReportMetric(bare.Seconds()/verified.Seconds(), "speed-ratio")
			b.ReportMetric(float64(peak)/(1<<20), "peak-MiB")
		})
	}
}

// simulateSites writes the records of all sites to a topic, and a report for each to topic.status.
func simulateSites(b *testing.B, broker, topic string, perSite int64) {
	data, err := dataset.Load("")
	await.NoError(b, err)
	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.GzipCompression()))
	await.NoError(b, err)
	defer client.Close()
	_, err = kadm.NewClient(client).CreateTopics(b.Context(), verifiedPartitions, 1, nil, topic, topic+".status")
	await.NoError(b, err)
	names := func(i int64) (site, log, branch string) {
		seed := (i + 1) * 0x9e3779b97f4a7
		return fmt.Sprint("plant-", i), record.LogName(metadata.PartitionID{Stream: metadata.DefaultStream}, seed), record.BranchName(1, seed)
	}
	keys, values := make([][]byte, perSite), make([][]byte, perSite)
	for offset := range perSite {
		reading := data.At(int(offset))
		keys[offset], values[offset] = []byte(reading.Topic()), reading.Payload(offset)
	}
	for batch := range verifiedSites * perSite / verifiedBatch {
		site, log, branch := names(batch % verifiedSites)
		first, partition := batch/verifiedSites*verifiedBatch, int32(batch%verifiedPartitions)
		for offset := first; offset < first+verifiedBatch; offset++ {
			client.Produce(b.Context(), &kgo.Record{Topic: topic, Partition: partition, Key: keys[offset], Value: values[offset], Headers: []kgo.RecordHeader{
				{Key: record.HeaderTopic, Value: keys[offset]},
				{Key: record.HeaderSite, Value: []byte(site)},
				{Key: record.HeaderID, Value: record.AppendID(nil, log+"/"+branch, offset)},
			}}, nil) // the caller counts what has arrived
		}
		if partition == verifiedPartitions-1 { // each partition now has one batch
			await.NoError(b, client.Flush(b.Context()))
		}
	}
	for i := range int64(verifiedSites) {
		site, log, branch := names(i)
		ledger := status.Ledger{Log: log, Drained: perSite, Last: time.Now(),
			Branches: []status.Branch{{Name: branch, To: perSite}}, Destinations: []status.Destination{{Topic: topic}}}
		r := api.Report{Version: api.ReportVersion, Site: site, Gateway: "gateway", Time: time.Now(), NextSeconds: 3600,
			Delivery: api.Delivery{DrainedUpTo: time.Now(), Logs: []status.Ledger{ledger}}}
		value, err := json.Marshal(r)
		await.NoError(b, err)
		client.Produce(b.Context(), &kgo.Record{Topic: topic + ".status", Key: []byte(r.Key()), Value: value}, nil)
	}
	await.NoError(b, client.Flush(b.Context()))
}

func consumeBare(b *testing.B, broker, topic string, records int64) {
	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics(topic))
	await.NoError(b, err)
	defer client.Close()
	for records > 0 {
		fetches := client.PollFetches(b.Context())
		await.NoError(b, fetches.Err())
		records -= int64(fetches.NumRecords())
	}
}

// runForPeakRSS runs a command, and returns its peak RSS in bytes. It polls, because the figure of wait4 includes
// the parent's memory.
func runForPeakRSS(b *testing.B, name string, args []string) (peak int64) {
	p, err := rig.Start(nil, name, args...)
	await.NoError(b, err)
	for {
		select {
		case <-p.Exited():
			await.NoError(b, p.Interrupt()) // only checks the exit status
			return peak
		case <-time.After(20 * time.Millisecond):
			u, _ := p.Usage() // it may just have exited
			peak = max(peak, u.PeakRSS)
		}
	}
}
