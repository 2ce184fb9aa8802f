//go:build e2e

package site

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// previousCommit is the version that gateways are upgraded from. See "Frozen formats" in cross/README.md.
const previousCommit = "3625d96bf17ad3b5b570238fb4bad0ea1013bda3"

// fixtureDir has a directory for each version, named after its commit. That has an archive for each of fixtureSites, with
// the data directories, the site key, and the upstream's data, which the drain's cursors refer to.
const fixtureDir = "testdata/formats"

// fixtureSites has the number of gateways by archive.
var fixtureSites = map[string]int{"standalone.tar.zst": 1, "site.tar.zst": 3}

// What the fixtures contain. The archives of earlier versions can't change, so neither can these.
const (
	fixtureTopics   = 2   // for readings
	drainedRounds   = 10  // a round is one reading on each topic
	repackedRounds  = 520 // undrained; with a commit for each reading, they fill two segments, and the first is repacked
	journalRounds   = 5   // undrained
	fixtureRounds   = drainedRounds + repackedRounds + journalRounds
	fixtureUser     = "press-1"
	fixturePassword = "not a secret"
	fixtureGroup    = "historian" // a consumer group
	fixtureOffset   = 7           // that it has committed
	rejectedStream  = "pictures"  // has a dead letter
)

// fixtureTOML turns off retention and session expiry, so that the fixtures don't age. The readings have a lane
// to themselves, because a segment with many logs waits for others before it is repacked.
var fixtureTOML = fmt.Sprintf(`[mqtt]
session_expiry = "0s"
[[mqtt.route]]
filter = "%[1]s/#"
stream = %[1]q
[kafka]
listen = ":%[2]s"
anonymous = true
[storage]
max_bytes = "512MiB"
[[stream]]
name = %[1]q
retention = "0s"
[[stream]]
name = %[3]q
partitions = %[4]d
lane = "bulk"
retention = "0s"
`, rejectedStream, kafkaPort, stream, partitions) + rigtest.DownlinkTOML

// newFixtureSite returns the options of a site of n gateways. Its namespaces have the same addresses on every host.
func newFixtureSite(n int) *Site {
	return &Site{
		standalone:   n == 1,
		toml:         fixtureTOML,
		internalTOML: "segment_bytes = '2MiB'",
		// A backlog older than 12 hours needs a lease, which the next leader may await for 40 s.
		rebalanceAfter: "1h",
	}
}

// The current code opens the data directories of earlier versions, and continues where they stopped. (15 s)
func TestEarlierDataDirectoriesOpen(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat(filepath.Join(fixtureDir, previousCommit[:12])); err != nil {
		t.Errorf("previousCommit has no fixtures; TestWriteFixtures adds them: %v", err)
	}
	versions, err := os.ReadDir(fixtureDir)
	must(t, err)
	for _, version := range versions {
		for archive, n := range fixtureSites {
			t.Run(version.Name()+"/"+archive, func(t *testing.T) {
				s := openFixture(t, filepath.Join(fixtureDir, version.Name(), archive), n)
				checkFixtureState(t, s)
				checkFixtureDrains(t, s)
			})
		}
	}
}

// openFixture starts a site on a copy of an archive, with its uplink cut.
func openFixture(t *testing.T, archive string, n int) *Site {
	s := newFixtureSite(n)
	s.beforeStart = func() {
		s.Uplink.Cut()
		s.Upstream.Kill()
		must(t, os.RemoveAll(filepath.Join(s.dir, "upstream")))
		must(t, run("", "tar", "-C", s.dir, "--zstd", "-xf", archive))
		must(t, s.Upstream.Start())
	}
	startSiteWith(t, n, s)
	for round := range fixtureRounds {
		for topic := range fixtureTopics {
			seq := int64(round + 1)
			s.Ledger.Published(readingTopic(topic), seq, []byte(reading(seq)))
			s.Ledger.Acked(readingTopic(topic), seq)
		}
	}
	return s
}

// checkFixtureState checks what the gateways know without the upstream, from which they could recover a lost cursor.
func checkFixtureState(t *testing.T, s *Site) {
	retained := map[string]string{}
	for topic := range fixtureTopics {
		retained[readingTopic(topic)] = reading(fixtureRounds)
	}
	stored := map[string]int{}
	for round := range int64(fixtureRounds) {
		stored[reading(round+1)] = fixtureTopics
	}
	for _, g := range s.Gateways {
		s.expectRetained(t, g, "reading/+", retained)
		s.login(t, g, fixtureUser, fixturePassword)
		awaitSiteConfig(t, g, 1)
		if diff := cmp.Diff(stored, storedPayloads(t, g, "reading/+")); diff != "" {
			t.Errorf("the readings on %s (-want +got):\n%s", g.Gateway.Name, diff)
		}
	}
	awaitPartitions(t, s, func(p *api.Partition) bool { return p.Paused })
	awaitBacklog(t, s, (repackedRounds+journalRounds)*fixtureTopics)
	s.expectQueued(t, s.Gateways[0], readingTopic(0), fixtureRounds)

	offsets, err := s.kafkaAdmin(t).FetchOffsets(await.Context(t), fixtureGroup)
	must(t, err)
	if got, _ := offsets.Lookup(stream, 0); got.At != fixtureOffset {
		t.Errorf("the consumer group has the offset %+v, want %d", got, fixtureOffset)
	}
}

// checkFixtureDrains restores the uplink. The backlog, the dead letter and the pending command must arrive, and new
// records after them.
func checkFixtureDrains(t *testing.T, s *Site) {
	g := s.Gateways[0]
	s.Uplink.Restore(s.Upstream.Address())
	mustRun(t, g, "drain", "resume")
	s.publishRounds(t, 1)

	press := rigtest.ConnectPress(t, g.Address, s.DeviceHost.dial)
	press.Expect("pending")
	rigtest.NewCommander(t, s.Upstream.Address()).Expect("pending", downlink.Delivered)
	press.Disconnect()

	limitMessageBytes(t, s, "1000000")
	mustRun(t, g, "drain", "retry")
	poll(t, func() bool {
		n, err := s.Upstream.Count(t.Context(), rejectedStream)
		return err == nil && n == 1
	}, "the dead letter upstream")

	awaitBacklog(t, s, 0)
	awaitVerified(t, s)
	if s.standalone {
		expectNoProblems(t, examineUpstream(t, s))
		awaitGreen(t, s)
	} else {
		finishAndCheck(t, s)
	}
}
