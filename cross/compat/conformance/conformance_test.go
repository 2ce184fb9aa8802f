//go:build verify

package conformance

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/porttest"
)

// scriptTimeout limits the run time of one script of a suite. The slowest takes a minute.
const scriptTimeout = 5 * time.Minute

// binary is the path of the gateway binary.
var binary string

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) error {
		binary = filepath.Join(dir, "cistern")
		out, err := exec.CommandContext(ctx, "go", "build", "-o", binary, "cistern/agent/cistern").CombinedOutput()
		if err != nil {
			return fmt.Errorf("building cistern: %w\n%s", err, out)
		}
		return nil
	}, nil)
}

// suite returns the directory of a suite, or skips the test if it is missing.
func suite(t *testing.T, name string) string {
	t.Helper()
	all := os.Getenv("CISTERN_SUITES")
	if all == "" {
		all = "../../../build/suites"
	}
	dir, err := filepath.Abs(filepath.Join(all, name))
	rigtest.Must(t, err)
	if _, err := os.Stat(dir); err != nil {
		t.Skipf("%s has no checkout of github.com/eclipse/%s: run `make verify CHECKS=conformance`, or set CISTERN_SUITES to the directory that contains the suites", dir, name)
	}
	return dir
}

// launcher writes a shell script and returns its path. The script starts a new gateway on the port given as
// its first argument. The TOML in more is added to the [mqtt] table.
func launcher(t *testing.T, more string) string {
	t.Helper()
	dir := t.TempDir()
	script := fmt.Sprintf(`#!/bin/sh
dir=$(mktemp -d '%s/XXXXXX') || exit 1
cat >"$dir/cistern.toml" <<END
[gateway]
data = "data"

[status]
socket = "s"

[log]
level = "warn"

[mqtt]
receive_maximum = 20
max_keep_alive = "60s"
%s

[[mqtt.listener]]
address = "127.0.0.1:$1"
END
exec '%s' run --config "$dir/cistern.toml"
`, dir, more, binary)
	path := filepath.Join(dir, "gateway")
	rigtest.Must(t, os.WriteFile(path, []byte(script), 0o755))
	return path
}

// python runs a Python script and returns its output. The path of the launcher is passed in the GATEWAY
// environment variable.
func python(t *testing.T, gateway, dir string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(rigtest.Within(t, scriptTimeout), "python3", args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "GATEWAY="+gateway)
	cmd.SysProcAttr = rig.ChildAttributes()
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // also kills its gateway
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// paho is a Python wrapper that runs a script of the paho suite against a new gateway.
//
//go:embed paho.py
var paho string

// notAuthorized changes the reason code that the suite expects for a rejected subscription from 0x80 to 0x87
// (Not authorized).
var notAuthorized = strings.NewReplacer("value in [0, 1, 2, 0x80]", "value in [0, 1, 2, 0x87]", "[0].value == 0x80", "[0].value == 0x87")

// pahoAttempts is the maximum number of times a script of the suite is run. The suite waits only 0.2 s for
// some responses, which is too short on a busy host.
const pahoAttempts = 3

func TestPahoSuite(t *testing.T) {
	from := filepath.Join(suite(t, "paho.mqtt.testing"), "interoperability")
	aclFile := filepath.Join(t.TempDir(), "rules")
	rigtest.Must(t, os.WriteFile(aclFile, []byte("topic readwrite #\ntopic deny test/nosubscribe\n"), 0o644))
	gateway, dir := launcher(t, fmt.Sprintf("acl_file = %q", aclFile)), t.TempDir()
	rigtest.Must(t, os.CopyFS(dir, os.DirFS(from)))
	for _, name := range []string{"client_test5.py", "mqtt/formats/MQTTV5/MQTTV5.py"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		rigtest.Must(t, err)
		rigtest.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(notAuthorized.Replace(string(text))), 0o644))
	}
	for script, tests := range map[string]int{"client_test.py": 10, "client_test5.py": 27} {
		t.Run(strings.TrimSuffix(script, ".py"), func(t *testing.T) {
			t.Parallel()
			for attempt := 1; ; attempt++ {
				out, err := python(t, gateway, dir, "-c", paho, script, fmt.Sprint(porttest.Number(t)))
				if err == nil && strings.Contains(out, fmt.Sprintf("Ran %d tests", tests)) {
					return
				}
				if attempt == pahoAttempts {
					t.Fatalf("got %v, want %d successful tests\n%s", err, tests, out)
				}
				t.Logf("attempt %d failed: %v\n%s", attempt, err, out)
			}
		})
	}
}

// semanticCompare is Python code that is appended to the Mosquitto suite to make it compare packets semantically
// rather than byte by byte.
//
//go:embed same_meaning.py
var semanticCompare string

// needsConfig matches scripts that need a Mosquitto config file or plugin.
var needsConfig = regexp.MustCompile(`write_config|use_conf|start_broker\(.*cmd=|plugin|clean-session-core`)

// skipped maps each script that is not run to the reason.
var skipped = map[string]string{
	"01-connect-575314":                        "uses a client id of 65,000 bytes; the gateway allows 256",
	"02-subpub-qos0-long-topic":                "expects an error for topics with more than 200 levels; the gateway limits only filters",
	"02-subpub-recover-subscriptions":          "expects a fixed order across a shared and a regular subscription; MQTT 5 defines none (4.6), and the gateway reads them separately",
	"02-subscribe-long-topic":                  "same as 02-subpub-qos0-long-topic",
	"03-publish-long-topic":                    "same as 02-subpub-qos0-long-topic",
	"03-publish-qos1-queued-bytes":             "needs Python 2, and Mosquitto does not run it either",
	"03-publish-qos2-dup":                      "expects a disconnect after the third retransmission of a message; the gateway responds to each one",
	"07-will-control":                          "uses a topic of Mosquitto's dynamic security plugin",
	"07-will-delay":                            "expects the will after its delay; the session ends with the connection, so the will is due immediately (MQTT-3.1.2-8)",
	"07-will-delay-reconnect":                  "same as 07-will-delay",
	"12-prop-assigned-client-identifier":       "compares the length of CONNACK, which depends on the server's limits and client ids",
	"12-prop-maximum-packet-size-publish-qos1": "expects a packet of 21 bytes with a Maximum Packet Size of 20: Mosquitto does not count the first byte",
	"12-prop-maximum-packet-size-publish-qos2": "same as 12-prop-maximum-packet-size-publish-qos1",
}

func TestMosquittoSuite(t *testing.T) {
	from, gateway := suite(t, "mosquitto"), launcher(t, "")
	root := t.TempDir()
	rigtest.Must(t, os.CopyFS(filepath.Join(root, "test"), os.DirFS(filepath.Join(from, "test"))))
	library, err := os.OpenFile(filepath.Join(root, "test/mosq_test.py"), os.O_APPEND|os.O_WRONLY, 0)
	rigtest.Must(t, err)
	_, err = library.WriteString(semanticCompare)
	rigtest.Must(t, errors.Join(err, library.Close()))

	dir := filepath.Join(root, "test/broker")
	scripts, err := filepath.Glob(filepath.Join(dir, "[01]*.py"))
	rigtest.Must(t, err)
	run, unused := 0, maps.Clone(skipped)
	for _, script := range scripts {
		text, err := os.ReadFile(script)
		rigtest.Must(t, err)
		name := strings.TrimSuffix(filepath.Base(script), ".py")
		if !strings.Contains(string(text), "start_broker(") || needsConfig.Match(text) {
			continue
		}
		if skipped[name] != "" {
			delete(unused, name)
			continue
		}
		run++
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if out, err := python(t, gateway, dir, name+".py", fmt.Sprint(porttest.Number(t))); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
	t.Logf("ran %d of %d scripts; for the others see skipped", run, run+len(skipped))
	if len(unused) > 0 {
		t.Errorf("no such scripts: %v", unused)
	}
}
