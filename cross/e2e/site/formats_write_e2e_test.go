//go:build e2e

package site

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// TestWriteFixtures adds the fixtures of previousCommit, written by its own binary. It never replaces any. (3 min)
func TestWriteFixtures(t *testing.T) {
	if os.Getenv("CISTERN_WRITE_FIXTURES") == "" {
		t.Skip("not applicable without CISTERN_WRITE_FIXTURES=1")
	}
	binary, err := rig.BuildCommit(t.Context(), previousCommit)
	must(t, err)
	dir := filepath.Join(fixtureDir, previousCommit[:12])
	must(t, os.Mkdir(dir, 0o755))
	for _, f := range fixtures {
		t.Run(f.archive, func(t *testing.T) {
			t.Parallel()
			s := f.newSite()
			s.beforeStart = func() { s.programs.Cistern = binary }
			f.fill(t, startSiteWith(t, f.gateways, s))
			saveFixture(t, s, filepath.Join(dir, f.archive))
		})
	}
}

// fillOutage stores each kind of state, and leaves a backlog.
func fillOutage(t *testing.T, s *Site) {
	fillWithUplink(t, s)
	fillDuringOutage(t, s)
}

func fillWithUplink(t *testing.T, s *Site) {
	g := s.Gateways[0]
	s.subscribeAndLeave(t, g, readingTopic(0))
	s.publishRounds(t, drainedRounds)
	must(t, run(fixturePassword, g.Binary, "user", "add", fixtureUser, "--config", g.ConfigFile()))

	var offsets kadm.Offsets
	offsets.AddOffset(stream, 0, fixtureOffset, -1)
	must(t, s.kafkaAdmin(t).CommitAllOffsets(await.Context(t), fixtureGroup, offsets))

	commander := rigtest.NewCommander(t, s.Upstream.Address())
	press := rigtest.ConnectPress(t, g.Address, s.DeviceHost.dial)
	commander.Send(rigtest.Command("delivered"))
	commander.Expect("delivered", downlink.Delivered)
	press.Disconnect()
	commander.Send(rigtest.Command("pending", "mqtt.expiry=2000000000")) // 63 years
	commander.Expect("pending", downlink.Pending)

	limitMessageBytes(t, s, "10")
	publishPicture(t, s)
	awaitView(t, s, func(v *rig.View) bool {
		return v.Partitions[metadata.PartitionID{Stream: rejectedStream}].InDLQ == 1
	})
	awaitBacklog(t, s, 0)
}

func publishPicture(t *testing.T, s *Site) {
	camera := s.connect(t, s.Gateways[0], "camera")
	awaitToken(t, camera.Publish(rejectedStream+"/1", 1, false, "too large"))
	camera.Disconnect(0)
}

func fillDuringOutage(t *testing.T, s *Site) {
	g := s.Gateways[0]
	s.Uplink.Cut()
	mustRun(t, g, "config", "set", "status.report=1s", "--force") // awaitVerified needs the reports
	s.publishRounds(t, repackedRounds)
	for _, g := range s.Gateways { // a start repacks full segments without waiting for more
		must(t, g.Terminate())
		must(t, g.Start(t.Context()))
		if !s.standalone {
			must(t, s.AwaitInSync(t.Context()))
		}
	}
	if !s.standalone {
		takeRaftSnapshots(t, s)
	}
	for _, g := range s.Gateways {
		awaitState(t, g, "records that are only in packed files", func(d *api.Document) bool { return d.Storage.RepackedSegments > 0 })
	}
	mustRun(t, g, "drain", "pause", stream)
	s.publishRounds(t, journalRounds)
}

// takeRaftSnapshots makes enough changes for a snapshot, and waits until each gateway has stored one.
func takeRaftSnapshots(t *testing.T, s *Site) {
	for range 256 {
		mustRun(t, s.Gateways[0], "drain", "pause", stream+"/0")
		mustRun(t, s.Gateways[0], "drain", "resume", stream+"/0")
	}
	for _, g := range s.Gateways {
		poll(t, func() bool {
			db, err := os.ReadFile(filepath.Join(g.Data, "quorum", "raft.db"))
			return err == nil && strings.Contains(string(db), "format_raft") // a field of snapshots, which no status shows
		}, "a Raft snapshot on %s", g.Gateway.Name)
	}
}

// fillPromoted promotes a standby that lacks the last readings. The previous primary returns with them, and orphans its
// logs, but the uplink is down.
func fillPromoted(t *testing.T, s *Site) {
	p := &pair{Site: s, t: t, primary: s.Gateways[0], standby: s.Gateways[1]}
	p.awaitRoles()
	s.publishRounds(t, drainedRounds)
	awaitIdle(t, s)
	s.Uplink.Cut()
	must(t, p.standby.Terminate()) // saves its high watermarks, which the promotion puts into the possible loss
	s.publishRounds(t, journalRounds)
	p.primary.Kill()

	p.promote()
	must(t, p.primary.Start(t.Context()))
	must(t, p.standby.Start(t.Context()))
	p.awaitRoles()
	awaitState(t, p.primary, "a warning of a possible loss", mayHaveLost)
}

// fillReplacedKafka replaces the upstream with an empty cluster at the same address. The picture is replayed to it, but
// the earlier readings are not.
func fillReplacedKafka(t *testing.T, s *Site) {
	g := s.Gateways[0]
	s.publishRounds(t, drainedRounds)
	publishPicture(t, s)
	awaitBacklog(t, s, 0)

	s.Uplink.Cut()
	s.Upstream.Kill()
	must(t, os.RemoveAll(filepath.Join(s.dir, "upstream")))
	s.Upstream.Cluster = secondCluster
	must(t, s.Upstream.Start())
	s.Uplink.Restore(s.Upstream.Address())

	s.publishRounds(t, journalRounds)
	awaitBacklog(t, s, 0)
	awaitLeftBehind(t, g, drainedRounds*fixtureTopics+1)
	mustRun(t, g, "drain", "replay", "--since", "beginning", "--stream", rejectedStream)
	awaitLeftBehind(t, g, drainedRounds*fixtureTopics)
}

// saveFixture stops the first gateway cleanly and kills the others, so that a site has both kinds of directory.
func saveFixture(t *testing.T, s *Site, archive string) {
	must(t, s.Gateways[0].Terminate())
	killAll(s.Gateways[1:]...)
	must(t, s.Upstream.Process().Interrupt())
	const compress = "zstd -19 --long" // the long window finds what replicas have in common
	args := []string{"-C", s.dir, "-I", compress, "-cf", archive, "site.key", "upstream"}
	for _, g := range s.Gateways {
		args = append(args, g.Gateway.Name+"/data")
	}
	must(t, run("", "tar", args...))
}
