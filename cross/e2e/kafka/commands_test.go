//go:build e2e && verify

package kafka

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/bridge/status"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// TestCommandsFromUpstream checks that a device receives each command exactly once and in order, whatever
// happens to the topic.
func TestCommandsFromUpstream(t *testing.T) {
	t.Parallel()
	b := startBroker(t, nil)
	g := startGateway(t, b, rigtest.DownlinkTOML)
	commander, press := rigtest.NewCommander(t, b.Addr()), rigtest.ConnectPress(t, g.Address, nil)
	awaitStatus := func(wanted func(*status.Downlink) bool) {
		t.Helper()
		must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return wanted(d.Downlink) }))
	}
	// whileOff changes the upstream while the gateway is stopped. The device must then receive exactly the
	// given commands.
	whileOff := func(change func(), gap string, ids ...string) {
		t.Helper()
		press.Disconnect()
		must(t, g.Terminate())
		change()
		must(t, g.Start(await.Context(t)))
		press = rigtest.ConnectPress(t, g.Address, nil)
		press.Expect(ids...)
		commander.Expect(ids[len(ids)-1], downlink.Delivered)
		awaitStatus(func(s *status.Downlink) bool {
			return (s.LastGap == nil && gap == "") || (s.LastGap != nil && strings.Contains(s.LastGap.Text, gap) && gap != "")
		})
	}
	send := func(ids ...string) {
		for _, id := range ids {
			commander.Send(rigtest.Command(id, "mqtt.expiry=3600"))
		}
	}
	awaitStatus(func(s *status.Downlink) bool { return s.Reading }) // it has created the topic

	for _, codec := range []kgo.CompressionCodec{kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
		client, err := kgo.NewClient(kgo.SeedBrokers(b.Addr()), kgo.TransactionalID("commander"), kgo.ProducerBatchCompression(codec))
		must(t, err)
		for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit, kgo.TryAbort} {
			id := map[kgo.TransactionEndTry]string{kgo.TryAbort: "aborted", kgo.TryCommit: "committed"}[end]
			must(t, client.BeginTransaction())
			must(t, client.ProduceSync(await.Context(t), rigtest.Command(id, "padding="+strings.Repeat("x", 1000))).FirstErr())
			must(t, client.EndTransaction(await.Context(t), end))
		}
		client.Close()
		press.Expect("committed")
	}
	send("0")
	press.Expect("0")
	commander.Expect("0", downlink.Delivered)

	backup := filepath.Join(t.TempDir(), "backup")
	restart := func(meanwhile func()) {
		must(t, b.Stop())
		meanwhile()
		must(t, b.Start(t.Context()))
	}
	whileOff(func() {
		send("1")
		restart(func() { must(t, os.CopyFS(backup, os.DirFS(b.Data()))) })
		send("2", "3")
	}, "", "1", "2", "3")
	whileOff(func() {
		restart(func() { must(t, os.RemoveAll(b.Data())); must(t, os.CopyFS(b.Data(), os.DirFS(backup))) })
		send("4", "5", "6")
	}, "restored from a backup", "4", "5", "6")
	whileOff(func() {
		send("deleted")
		deleteRecords(t, b, rigtest.CommandsTopic)
		send("7")
	}, "deleted up to 1 command", "7")

	// Kafka deletes the group's offset along with the topic, so the site cannot distinguish this from an old
	// image of its own disk.
	press.Disconnect()
	must(t, g.Terminate())
	a := admin(t, b)
	_, err := a.DeleteTopic(await.Context(t), rigtest.CommandsTopic)
	must(t, err)
	await.True(t, func() bool {
		_, err = a.CreateTopic(await.Context(t), 2, 1, nil, rigtest.CommandsTopic)
		return err == nil
	}, "the new topic")
	send("unproven")
	must(t, g.Start(await.Context(t)))
	press = rigtest.ConnectPress(t, g.Address, nil)
	send("8")
	press.Expect("8")
	commander.Expect("unproven", downlink.Unknown)
	awaitStatus(func(s *status.Downlink) bool {
		return s.HeldBack == 1 && strings.Contains(s.LastGap.Text, "resumes at offset 0")
	})
}
