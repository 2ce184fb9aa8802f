//go:build e2e

package kafka

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// libsDir is the directory for Kafka's jars.
const libsDir = "../../../build/kafka"

var (
	libs          *apachekafka.Libs
	programs      rig.Binaries
	sharedDir     string              // directory of startedBroker
	startedBroker *apachekafka.Broker // nil until the first call of sharedBroker
)

func TestMain(m *testing.M) {
	rigtest.Main(m, prepare, func() {
		if startedBroker != nil {
			startedBroker.Kill()
		}
	})
}

func prepare(ctx context.Context, dir string) (err error) {
	sharedDir = filepath.Join(dir, "shared")
	if libs, err = apachekafka.FetchVersion(ctx, libsDir, cmp.Or(os.Getenv("KAFKA_VERSION"), apachekafka.Version), func(f string, a ...any) { fmt.Printf(f+"\n", a...) }); err != nil {
		return err
	}
	programs, err = rig.BuildBinaries(ctx, dir)
	return err
}

// startBroker starts a broker for one test.
func startBroker(t *testing.T, properties map[string]string) *apachekafka.Broker {
	t.Helper()
	b, err := apachekafka.NewBroker(t.Context(), libs, apachekafka.Options{Dir: t.TempDir(), Properties: properties})
	must(t, err)
	t.Cleanup(b.Kill)
	rigtest.MustSetUp(t, b.Start(t.Context()))
	return b
}

var must = rigtest.Must

// startGateway starts a gateway that drains to this broker. more is TOML for its configuration.
func startGateway(t *testing.T, b *apachekafka.Broker, more string) *rig.Gateway {
	t.Helper()
	dir := t.TempDir()
	g, err := rig.NewGateway(programs.Cistern, dir, filepath.Join(dir, "data"), b.Addr(), more)
	must(t, err)
	must(t, g.Start(await.Context(t)))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("output of the gateway:\n%s", g.Process().Output())
		}
		g.Kill()
	})
	return g
}

// awaitMoreRecords waits until more records arrive at the broker.
func awaitMoreRecords(t *testing.T, b *apachekafka.Broker) {
	t.Helper()
	reader := fakekafka.NewReader(b.Addr())
	before := int64(-1)
	await.True(t, func() bool {
		n, err := reader.Count(await.Context(t), metadata.DefaultStream)
		if err == nil && before < 0 {
			before = n
		}
		return err == nil && n > before
	}, "more records upstream")
}
