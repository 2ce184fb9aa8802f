package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/transport/sitekey"
)

// remoteSite is a single-node site whose operator can only reach the upstream.
type remoteSite struct {
	*script
	file string
}

func startRemoteSite(t *testing.T, upstream string) *remoteSite {
	s := newScript(t)
	key, err := operator.Generate("anna")
	await.NoError(t, err)
	await.NoError(t, key.Save(filepath.Join(s.dir, "operator.key")))
	await.NoError(t, sitekey.Key{1}.Save(filepath.Join(s.dir, "site.key")))
	return &remoteSite{s, startWithDownlink(t, s, upstream+fmt.Sprintf("[site]\nkey_file = 'site.key'\ngossip = '127.0.0.1:%d'\nlisten = %q\nbootstrap_expect = 1\noperators = [%q]\n",
		porttest.Number(t), porttest.Reserve(t), key.Public()))}
}

func (s *remoteSite) set(exit int, output string, args ...string) {
	s.Helper()
	expectRun(s.T, "", exit, output, append([]string{"config", "set", "--via-upstream", "--config", s.file, "--operator-key", filepath.Join(s.dir, "operator.key")}, args...)...)
}

// awaitReport waits until `cistern fleet` shows an outcome.
func (s *remoteSite) awaitReport(outcome string) {
	s.Helper()
	want := regexp.MustCompile(`config revision \d+ is ` + outcome)
	await.True(s, func() bool {
		var out bytes.Buffer
		execute(s.Context(), []string{"fleet", "--config", s.file, "--site", "plant-7"}, stdio{nil, &out, &out})
		return want.MatchString(strings.Join(strings.Fields(out.String()), " "))
	}, "the report to say %q", outcome)
}

// Two changes are queued upstream while the site is offline. The site commits them automatically.
func TestConfigViaUpstreamIsCommitted(t *testing.T) {
	t.Parallel()
	s := startRemoteSite(t, kafkaUpstream(t))
	await.NoError(t, s.end(os.Interrupt))
	rules := filepath.Join(t.TempDir(), "rules")
	await.NoError(t, os.WriteFile(rules, []byte("topic readwrite a/#\n"), 0o600))
	s.set(exitPending, `^revision \d+ was sent upstream\ncistern: plant-7 has not responded yet\nhint: the site fetches`, "mqtt.acl_file="+rules, "--wait", "1ms")
	s.set(exitOK, "^revision \\d+ was sent upstream\n`cistern fleet --site plant-7` shows the result\n$", "log.level=debug", "--wait", "0")
	await.NoError(t, s.start(nil))
	await.True(t, func() bool {
		return s.cistern(succeeds, []string{"config", "show", "--site-only"}) == nil && strings.Contains(s.stdout, "level = 'debug'\n\n[mqtt]\nacl_file = 'rules'")
	}, "both changes to be committed")
	s.awaitReport("committed")

	s.set(exitRejected, `the command is rejected: downlink.topic can't be changed via the upstream`, "downlink.topic=other")
	s.awaitReport("rejected: downlink.topic")
	s.set(exitUsage, "mutually exclusive", "log.level=warn", "--gateway", "10.0.0.1")
	expectRun(t, "", exitUsage, "--site needs --via-upstream", "config", "set", "log.level=warn", "--site", "plant-9")

	await.NoError(t, s.cistern(succeeds, []string{"config", "unset", "log.level"})) // direct changes still work afterwards
}

func TestConfigThatBreaksUplinkIsRolledBack(t *testing.T) {
	t.Parallel()
	s := startRemoteSite(t, kafkaUpstream(t))
	s.set(exitOK, "", "uplink.kafka.brokers=[127.0.0.1:1]", "--timeout", "5s", "--wait", "0")
	s.awaitReport("rolled back: .*after 5s (the upstream is reached by 0 gateways|no gateway reads commands|.* did not run it)") // the latter on a busy machine
	expectRun(t, "", exitRejected, "rejected at plant-7", "send", "door/open", "", "--config", s.file)
}
