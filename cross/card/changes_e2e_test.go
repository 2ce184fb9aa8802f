//go:build e2e

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// managedSite is a runningSite with Kafka, which its operator addresses by its directory.
type managedSite struct {
	*runningSite
	kafka *kgo.Client
	files string // the operator's current directory
}

const commandTopic = "cistern.commands.pump-1"

func startManagedSite(t *testing.T) *managedSite {
	binary := buildGateway(t)
	port, err := rig.FreePort()
	await.NoError(t, err)
	sitePort, err := rig.FreeAddress()
	await.NoError(t, err)
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1))
	await.NoError(t, err)
	t.Cleanup(cluster.Close)
	s := &managedSite{runningSite: &runningSite{workstation: newWorkstation(t), binary: binary, tlsPort: port, sitePort: sitePort}, files: t.TempDir()}
	s.readReports = readReports
	s.kafka, err = kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
	await.NoError(t, err)
	t.Cleanup(s.kafka.Close)
	s.site = filepath.Join(filepath.Dir(s.site), "sites", "pump-1")
	drive := flash(t, "hostname: pi")
	s.run("pi", true, drive, "--first", "--site", s.site)
	text := strings.Replace(s.inDirectory("cistern.toml"), "brokers = []", fmt.Sprintf("brokers = [%q]", cluster.ListenAddrs()[0]), 1)
	writeFiles(t, s.site, map[string]string{"cistern.toml": text}) // the command would reject an address on loopback
	s.run("pi", true, drive, "--site", s.site)
	s.boot(drive)
	s.awaitOutput("status --json --gateway "+sitePort, `"reading": true`)
	return s
}

func (s *managedSite) inDirectory(name string) string { return readFiles(s.t, s.site)[name] }

// tryCommand runs a command line of cistern with --site.
func (s *managedSite) tryCommand(line string) (stdout, output string, exit int) {
	var notes strings.Builder
	c := exec.Command(s.binary, append(strings.Fields(line), "--site", s.site)...)
	c.Dir, c.Stderr = s.files, &notes
	out, err := c.Output()
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		s.t.Fatal(err)
	}
	return strings.TrimSpace(string(out)), string(out) + notes.String(), c.ProcessState.ExitCode()
}

// command checks the exit status and the output of a command line, and returns its stdout.
func (s *managedSite) command(exit int, line string, patterns ...string) string {
	s.t.Helper()
	stdout, output, got := s.tryCommand(line)
	if got != exit {
		s.t.Fatalf("%s: got the exit status %d, want %d\n%s", line, got, exit, output)
	}
	expect(s.t, output, patterns...)
	return stdout
}

func (s *managedSite) awaitOutput(line, pattern string) {
	s.t.Helper()
	var output string
	if !await.Until(func() bool {
		_, output, _ = s.tryCommand(line)
		return regexp.MustCompile(pattern).MatchString(output)
	}) {
		s.t.Fatalf("%s: got\n%swant %s", line, output, pattern)
	}
}

// replay produces all of the site's requests once more, as anyone could who may write to its topic.
func (s *managedSite) replay() {
	ctx := await.Context(s.t)
	ends, err := kadm.NewClient(s.kafka).ListEndOffsets(ctx, commandTopic)
	await.NoError(s.t, err)
	s.kafka.AddConsumeTopics(commandTopic)
	var requests []*kgo.Record
	for int64(len(requests)) < ends[commandTopic][0].Offset {
		fetches := s.kafka.PollFetches(ctx)
		await.NoError(s.t, fetches.Err())
		requests = append(requests, fetches.Records()...)
	}
	for _, r := range requests {
		await.NoError(s.t, s.kafka.ProduceSync(ctx, &kgo.Record{Topic: r.Topic, Key: r.Key, Value: r.Value, Headers: r.Headers}).FirstErr())
	}
}

const localRoute = "[[stream]]\nname = 'local'\ndrain = false\n[[mqtt.route]]\nfilter = 'tele/+/STATE'\nstream = 'local'\n"

// A site gets changes through Kafka and directly. The card that replaces its only one has them all, and old requests can't undo them.
func TestLaterCardHasAllChanges(t *testing.T) {
	s := startManagedSite(t)
	direct := " --gateway " + s.sitePort
	passwords := map[string]string{}
	for _, name := range []string{"plug-1", "plug-2", "plug-3"} {
		passwords[name] = s.command(0, "user add "+name+" --generate --via-kafka", `is committed`, `CA +\S+ca\.pem`)
	}
	plug1, plug3 := s.subscriber("plug-1", passwords["plug-1"], "cmnd/plug-1/#"), s.subscriber("plug-3", passwords["plug-3"], "cmnd/plug-3/#")
	s.command(2, "user remove plug1 --via-kafka", `had no password for a user "plug1"`)
	s.command(0, "user remove plug-1 --via-kafka", `plug-1 is removed`)
	await.True(t, func() bool { return !plug1.IsConnectionOpen() }, "the end of the revoked connection")
	s.command(0, "user remove plug-2"+direct)

	cardACL := s.inDirectory("acl")
	writeFiles(t, s.files, map[string]string{"first": cardACL + "# first\n", "second": cardACL + "# second\n", "routes.toml": localRoute,
		"alarms.toml": "[[mqtt.route]]\nfilter = 'alarms/#'\n"})
	s.command(0, "config set mqtt.acl_file=first --via-kafka", `\+# first`, `is committed`)
	s.command(0, "config set mqtt.acl_file=second --label v2"+direct, `in effect`)
	s.command(5, "config apply routes.toml --via-kafka --force", `would drop mqtt.acl_file`)
	s.command(2, "config apply routes.toml"+direct, `would drop mqtt.acl_file`)
	s.command(0, "config apply --merge routes.toml --via-kafka", `\+mqtt.route { filter = "tele/\+/STATE"`, `is committed`)
	s.command(0, "config apply --merge alarms.toml"+direct)
	s.awaitOutput("fleet", `(?s)revision \d+ is committed \(v2\).*committed \(alarms-\w{6}\)`)
	s.command(5, "send cmnd/plug-3/POWER ON --device plug-3", `rejected`)
	s.command(0, "config set downlink.allow=[cmnd/#] --via-kafka", `is committed`)
	s.command(0, "send cmnd/plug-3/POWER ON --device plug-3", `delivered to plug-3`)
	plug3.expect(t, "cmnd/plug-3/POWER")
	if !plug3.IsConnectionOpen() {
		t.Error("a device that was not revoked has been disconnected")
	}

	s.process.Kill()
	replacement := flash(t, "")
	s.run("pi", true, replacement, "--name=pi", "--first", "--site", s.site)
	s.boot(replacement)
	s.replay()
	s.command(0, "user add plug-4 --generate --via-kafka") // the site has read the old requests by now
	s.expectRejected("plug-1", passwords["plug-1"])
	s.expectRejected("plug-2", passwords["plug-2"])
	s.subscriber("plug-3", passwords["plug-3"], "cmnd/plug-3/#")
	s.command(0, "config show"+direct, `no site config yet`, `(?s)filter = "alarms/#".*filter = "tele/\+/STATE"`, `drain = false`)
	if acl, err := os.ReadFile(filepath.Join(filepath.Dir(s.config), "acl")); !strings.HasSuffix(string(acl), "# second\n") {
		t.Errorf("the new card has the ACL\n%s\n%v", acl, err)
	}
}

// A site is offline until Kafka has forgotten its position. It then takes a revocation, and rejects a config change, which a
// later card must not have.
func TestChangesForOfflineSite(t *testing.T) {
	s := startManagedSite(t)
	direct := " --gateway " + s.sitePort
	password := s.command(0, "user add plug-1 --generate"+direct)
	writeFiles(t, s.files, map[string]string{"routes.toml": localRoute})
	if out, err := exec.Command(s.binary, "config", "set", "mqtt.route=[{filter='from/elsewhere'}]", "--config", s.config).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	s.command(5, "config apply --merge routes.toml --via-kafka", `its values may differ`, `other routes than its directory`, `from/elsewhere`)
	before := s.inDirectory("cistern.toml")
	if strings.Contains(before, "STATE") {
		t.Errorf("the directory has a change that the site has rejected:\n%s", before)
	}

	await.NoError(t, s.process.Stop(syscall.SIGTERM))
	_, err := kadm.NewClient(s.kafka).DeleteGroup(t.Context(), "cistern/commands:pump-1")
	await.NoError(t, err)
	s.command(6, "config apply --merge routes.toml --label again --via-kafka --wait 1s", `offline since`, `has not responded`)
	s.command(0, "user remove plug-1 --label stolen --via-kafka --wait 0")
	s.command(0, "fleet", `again.*waiting|waiting.*again`, `stolen.*waiting|waiting.*stolen`)
	expect(t, s.inDirectory("cistern.toml"), `tele/\+/STATE`)

	s.start()
	s.awaitOutput("fleet --json", `"label": "stolen",\s+"state": "committed"`)
	s.expectRejected("plug-1", password)
	s.run("gateway-2", false, flash(t, ""), "--site", s.site)
	if after := s.inDirectory("cistern.toml"); after != before {
		t.Errorf("got the config\n%s\nwant\n%s", after, before)
	}
}

// A change that breaks the uplink and an ACL wait for a site together. Only the first is rolled back.
func TestQueuedChangesAreDecidedApart(t *testing.T) {
	s := startManagedSite(t)
	password := s.command(0, "user add plug-1 --generate --gateway "+s.sitePort)
	await.NoError(t, s.process.Stop(syscall.SIGTERM))
	before := s.inDirectory("cistern.toml")
	writeFiles(t, s.files, map[string]string{"acl": s.inDirectory("acl") + "# revoking\n"})
	s.command(0, "config set uplink.kafka.brokers=[127.0.0.1:1] --label typo --timeout 10s --via-kafka --wait 0")
	s.command(0, "config set mqtt.acl_file=acl --label acl --via-kafka --wait 0")
	s.command(0, "user remove plug-1 --via-kafka --wait 0")
	s.start()
	s.awaitOutput("fleet", `(?s)rolled back \(typo\).*committed \(acl\)`)
	s.expectRejected("plug-1", password)
	if s.inDirectory("cistern.toml") != before || !strings.HasSuffix(s.inDirectory("acl"), "# revoking\n") {
		t.Errorf("the directory has\n%s\n%s", s.inDirectory("cistern.toml"), s.inDirectory("acl"))
	}
}

// A copy of the operator's key revokes a device from another computer. This one learns of that from the site's reports.
func TestRevocationFromElsewhereStopsACard(t *testing.T) {
	s := startManagedSite(t)
	s.command(0, "user add plug-1 --generate --via-kafka")
	elsewhere := t.TempDir()
	key, err := os.ReadFile(os.Getenv("CISTERN_OPERATOR_KEY"))
	await.NoError(t, err)
	writeFiles(t, elsewhere, map[string]string{"operator.key": string(key)})
	c := exec.Command(s.binary, "user", "remove", "plug-1", "--via-kafka", "--label", "elsewhere", "--site", writeFiles(t, t.TempDir(), readFiles(t, s.site)))
	c.Env = []string{"HOME=" + elsewhere, "CISTERN_OPERATOR_KEY=" + filepath.Join(elsewhere, "operator.key")}
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	await.True(t, func() bool { // without --site, which would look at the directory
		out, _ := exec.Command(s.binary, "fleet", "--config", s.config).Output()
		return strings.Contains(string(out), "elsewhere: 1 committed")
	}, "the report")
	replacement := []string{flash(t, ""), "--name=pi", "--first", "--site", s.site}
	if _, err := s.try(replacement...); err == nil || !strings.Contains(err.Error(), "may have missed changes") {
		t.Errorf("got %v, want the card to be rejected", err)
	}
	s.run("pi", true, replacement[0], append(replacement[1:], "--keep-passwords")...)
}
