//go:build e2e

package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// previousCommit is 0.10.0, the release that gateways are upgraded from. See "Frozen formats" in cross/README.md.
const previousCommit = "4868364f02fc14cf02b541d73e1868b977e9e4d2"

// fixtureDir has a directory for each version, named after its commit. That has an archive for each of fixtures, with
// the data directories, the site key, and the upstream's data, which the drain's cursors refer to.
const fixtureDir = "testdata/formats"

// fixture is a site that an earlier version has run, and that the current one has to continue.
type fixture struct {
	archive  string
	gateways int
	toml     string // in addition to fixtureTOML
	cluster  string // the upstream's cluster ID in the end, if it is not the default
	lackedBy string // a version without this archive

	fill  func(*testing.T, *Site) // with the earlier version
	check func(*testing.T, *Site) // with the current one; the uplink is cut
}

// unreleased is the commit before 0.10.0 that has fixtures.
const unreleased = "3625d96bf17a"

var fixtures = []fixture{
	{archive: "standalone.tar.zst", gateways: 1, toml: rigtest.DownlinkTOML, fill: fillOutage, check: checkOutage},
	{archive: "site.tar.zst", gateways: 3, toml: rigtest.DownlinkTOML, fill: fillOutage, check: checkOutage},
	{archive: "promoted.tar.zst", gateways: 2, lackedBy: unreleased, fill: fillPromoted, check: checkPromoted},
	{archive: "replaced-kafka.tar.zst", gateways: 1, cluster: secondCluster, lackedBy: unreleased, fill: fillReplacedKafka, check: checkReplacedKafka},
}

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
	secondCluster   = "second"    // replaces the first Kafka cluster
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
`, rejectedStream, kafkaPort, stream, partitions)

// newSite returns the options of the fixture's site. Its namespaces have the same addresses on every host.
func (f *fixture) newSite() *Site {
	return &Site{
		standalone:   f.gateways == 1,
		toml:         fixtureTOML + f.toml,
		internalTOML: "segment_bytes = '2MiB'",
		// A backlog older than 12 hours needs a lease, which the next leader may await for 40 s.
		rebalanceAfter: "1h",
	}
}

// The current code opens the data directories of earlier versions, and continues where they stopped. (1 min)
func TestEarlierDataDirectoriesOpen(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat(filepath.Join(fixtureDir, previousCommit[:12])); err != nil {
		t.Errorf("previousCommit has no fixtures; TestWriteFixtures adds them: %v", err)
	}
	versions, err := os.ReadDir(fixtureDir)
	must(t, err)
	for _, version := range versions {
		for _, f := range fixtures {
			if version.Name() != f.lackedBy {
				t.Run(version.Name()+"/"+f.archive, func(t *testing.T) { f.check(t, f.open(t, version.Name())) })
			}
		}
	}
}

// open starts a site on a copy of a version's archive, with its uplink cut.
func (f *fixture) open(t *testing.T, version string) *Site {
	s := f.newSite()
	s.beforeStart = func() {
		s.Uplink.Cut()
		s.Upstream.Kill()
		must(t, os.RemoveAll(filepath.Join(s.dir, "upstream")))
		must(t, run("", "tar", "-C", s.dir, "--zstd", "-xf", filepath.Join(fixtureDir, version, f.archive)))
		s.Upstream.Cluster = f.cluster
		must(t, s.Upstream.Start())
	}
	return startSiteWith(t, f.gateways, s)
}

// addAckedRounds adds the readings that the earlier version has acknowledged to the ledger.
func (s *Site) addAckedRounds(rounds int) {
	for round := range rounds {
		for topic := range fixtureTopics {
			seq := int64(round + 1)
			s.Ledger.Published(readingTopic(topic), seq, []byte(reading(seq)))
			s.Ledger.Acked(readingTopic(topic), seq)
		}
	}
}

func checkOutage(t *testing.T, s *Site) {
	s.addAckedRounds(fixtureRounds)
	checkFixtureState(t, s)
	checkFixtureDrains(t, s)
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
	awaitUpstreamCount(t, s, rejectedStream, 1)

	awaitBacklog(t, s, 0)
	if s.standalone {
		deleteOriginalsReport(t, s)
	}
	awaitVerified(t, s)
	if s.standalone {
		expectNoProblems(t, examineUpstream(t, s))
		awaitGreen(t, s)
	} else {
		finishAndCheck(t, s)
	}
}

// deleteOriginalsReport deletes the report of the standalone gateway that wrote the fixture. In another directory or on another
// host, the copy counts as a clone with a report of its own, and `cistern verify` would wait for the original.
func deleteOriginalsReport(t *testing.T, s *Site) {
	d, err := s.Gateways[0].Status(t.Context())
	must(t, err)
	reader := fakekafka.NewReader(s.Upstream.Address())
	keys := map[string]bool{}
	must(t, reader.Each(await.Context(t), metadata.StatusStream, func(r fakekafka.Record) {
		if _, id, hasID := strings.Cut(r.Key, "@"); hasID && id != d.Gateway.ID {
			keys[r.Key] = true
		}
	}))
	client, err := reader.Client()
	must(t, err)
	defer client.Close()
	for key := range keys {
		must(t, client.ProduceSync(await.Context(t), &kgo.Record{Topic: metadata.StatusStream, Key: []byte(key)}).FirstErr())
	}
}

// checkPromoted expects the site to warn of a possible loss until it has drained the previous primary's orphaned logs.
// To end the warning, that gateway has to recognize its disk in the site's metadata.
func checkPromoted(t *testing.T, s *Site) {
	s.addAckedRounds(drainedRounds + journalRounds)
	p := &pair{Site: s, t: t, primary: s.Gateways[1], standby: s.Gateways[0]}
	p.awaitRoles()
	awaitState(t, p.primary, "a warning of a possible loss", mayHaveLost)

	s.Uplink.Restore(s.Upstream.Address())
	awaitState(t, p.primary, "the end of the warning", func(d *api.Document) bool { return !mayHaveLost(d) })
	expectNoProblems(t, examineUpstream(t, s))
	s.publishRounds(t, 1)
	p.checkDelivered()
	awaitGreen(t, s)
}

// checkReplacedKafka expects the gateway to know which records the second cluster still lacks, and that it has created
// the topic there.
func checkReplacedKafka(t *testing.T, s *Site) {
	const earlier, later = drainedRounds * fixtureTopics, journalRounds * fixtureTopics
	g := s.Gateways[0]
	s.Uplink.Restore(s.Upstream.Address())
	awaitLeftBehind(t, g, earlier)
	mustRun(t, g, "drain", "replay", "--records", api.PreviousCluster)
	awaitLeftBehind(t, g, 0)
	awaitUpstreamCount(t, s, stream, earlier+later)
	awaitUpstreamCount(t, s, rejectedStream, 1)

	deleted, err := upstreamAdmin(t, s).DeleteTopic(await.Context(t), stream)
	must(t, errors.Join(err, deleted.Err))
	s.publishRounds(t, 1)
	awaitBacklog(t, s, 0) // a gateway recreates only a topic that it had created
}
