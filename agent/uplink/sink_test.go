package uplink

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// drainRecord runs the agent's drain until the end of the test, and appends a record.
func (g *gateway) drainRecord(t *testing.T) {
	t.Helper()
	g.runDrain(t)
	g.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Key: []byte("plant/t"), Value: []byte("21.5")})
}

func (g *gateway) runDrain(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- g.Drain.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func secretFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(text+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// A missing file is an error at startup.
func TestUplinkSecretsMissing(t *testing.T) {
	for _, toml := range []string{
		"[uplink.mqtt]\nurl = 'mqtt://127.0.0.1:1'\nuser = 'u'\npassword_file = '/nowhere'\n",
		"[uplink.mqtt]\nurl = 'mqtts://127.0.0.1:1'\n[uplink.mqtt.tls]\nca_file = '/nowhere'\n",
	} {
		if err := Check(newConfig(t, toml)); err == nil || !strings.Contains(err.Error(), "/nowhere") {
			t.Errorf("%s: got %v, want an error for /nowhere", toml, err)
		}
	}
}

// Ingest stores a small batch uncompressed, but it is still sent upstream with its stream's codec.
func TestSmallBatchReachesKafkaCompressed(t *testing.T) {
	address := startKafka(t, kfake.SeedTopics(1, "mqtt")).ListenAddrs()[0]
	g := open(t, fmt.Sprintf("[uplink.kafka]\nbrokers = [%q]\n", address))
	g.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: today.UnixMilli(), Value: bytes.Repeat([]byte("21.5,"), 200)})
	g.runDrain(t)
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumeTopics("mqtt"))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	fetches := client.PollFetches(ctx)
	if err := fetches.Err(); err != nil {
		t.Fatal(err)
	}
	if got := metadata.Codec(fetches.Records()[0].Attrs.CompressionType()); got != metadata.CodecGzip {
		t.Errorf("got codec %s, want gzip", got)
	}
}

func startKafka(t *testing.T, opts ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	fake, err := kfake.NewCluster(append(opts, kfake.NumBrokers(1))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(fake.Close)
	return fake
}
