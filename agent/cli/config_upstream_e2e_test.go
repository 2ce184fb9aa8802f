//go:build e2e

package cli

import (
	"bytes"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/transport/sitekey"
)

// startRemoteSite starts a single-node site whose operator can only reach the upstream.
func startRemoteSite(t *testing.T) *realGateway {
	g := newGateway(t)
	key, err := operator.Generate("anna")
	await.NoError(t, err)
	await.NoError(t, key.Save(filepath.Join(g.dir, "operator.key")))
	await.NoError(t, sitekey.Key{1}.Save(filepath.Join(g.dir, "site.key")))
	g.startWithDownlink(fmt.Sprintf("[site]\nkey_file = 'site.key'\ngossip = '127.0.0.1:%d'\nlisten = %q\nbootstrap_expect = 1\noperators = [%q]\n",
		porttest.Number(t), porttest.Reserve(t), key.Public()))
	return g
}

const setViaUpstream = "config set --via-kafka --config cistern.toml "

// awaitOutput repeats a command until its output, with single spaces between the words, matches a pattern. The
// command runs in this process, which costs far less than a process for each poll.
func (g *realGateway) awaitOutput(line, pattern string) {
	g.Helper()
	args := append(strings.Fields(line), "--config", filepath.Join(g.dir, "cistern.toml"))
	want := regexp.MustCompile(pattern)
	await.True(g, func() bool {
		var out bytes.Buffer
		code := execute(g.Context(), args, stdio{nil, &out, &out})
		return code == exitOK && want.MatchString(strings.Join(strings.Fields(out.String()), " "))
	}, "%q in the output of %s", pattern, line)
}

// awaitReport waits until `cistern fleet` shows an outcome.
func (g *realGateway) awaitReport(outcome string) {
	g.Helper()
	g.awaitOutput("fleet --site plant-7", `config revision \d+ is `+outcome)
}

// Two changes are queued upstream while the site is offline. The site commits them automatically.
func TestConfigViaUpstreamIsCommitted(t *testing.T) {
	t.Parallel()
	g := startRemoteSite(t)
	g.stop()
	g.write("rules", "topic readwrite a/#\n")
	g.try(setViaUpstream + "mqtt.acl_file=rules mqtt.max_keep_alive=1h --wait 1ms").wantExit(exitPending).
		wantStdout(`(?s)\AChanges at plant-7:\n\+mqtt.acl_file = .*offline since .*Devices will be disconnected.*\.\nrevision \d+ was sent to Kafka, as mqtt.acl_file-\w{6}\n\z`).
		wantStderr(`\Acistern: plant-7 has not responded yet\nhint: the site fetches`)
	g.run(setViaUpstream + "log.level=debug --wait 0").
		wantStdout("without its directory\nrevision \\d+ was sent to Kafka, as \\S+\n`cistern fleet --site plant-7` shows the result\n\\z").wantStderr(`\A\z`)
	g.start()
	g.awaitOutput("config show --site-only", `level = 'debug' \[mqtt\] acl_file = 'rules'`)
	g.awaitReport("committed")

	g.try(setViaUpstream + "downlink.topic=other").wantExit(exitRejected).
		wantStderr("is rejected: downlink.topic can't be changed through Kafka")
	g.awaitReport(`rejected \S+: downlink.topic`)
	g.try(setViaUpstream + "log.level=warn --gateway 10.0.0.1").wantExit(exitUsage).wantStderr("mutually exclusive")
	g.try("config set log.level=warn --site plant-9").wantExit(exitUsage).wantStderr(`no card for a site "plant-9"`)
	g.try(setViaUpstream + "log.level=warn --site plant-7 --site plant-9 --wait 0").wantExit(exitUsage).wantStderr("in waves")
	g.try("config unset --via-kafka --config cistern.toml log.levle").wantExit(exitRejected).wantStderr("log.levle is not in the site config")

	g.run("config unset log.level") // direct changes still work afterwards
}

func TestConfigThatBreaksUplinkIsRolledBack(t *testing.T) {
	t.Parallel()
	g := startRemoteSite(t)
	g.run(setViaUpstream + "uplink.kafka.brokers=[127.0.0.1:1] --timeout 5s --wait 0")
	g.awaitReport(`rolled back \S+: .*after 5s (the upstream is reached by 0 gateways|no gateway reads commands|.* did not run it)`) // the latter on a busy machine
	g.try("send --config cistern.toml door/open", "").wantExit(exitRejected).wantStdout("rejected at plant-7")
}
