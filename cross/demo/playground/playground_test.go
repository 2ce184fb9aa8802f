package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// session is a playground process without a terminal.
type session struct {
	t      *testing.T
	cmd    *exec.Cmd
	log    string // path of its output
	offset int    // how much output there was at the last key
}

func startSession(t *testing.T, bin, tmp string, keys *os.File, args ...string) *session {
	s := &session{t: t, log: filepath.Join(t.TempDir(), "log")}
	out, err := os.Create(s.log)
	await.NoError(t, err)
	defer out.Close()
	s.cmd = exec.Command(filepath.Join(bin, "playground"), append(args, "-cistern", filepath.Join(bin, "cistern"), "-web-port=0", "-kafka-port=0")...)
	s.cmd.Env = append(os.Environ(), "TMPDIR="+tmp)
	s.cmd.Stdin, s.cmd.Stdout, s.cmd.Stderr, s.cmd.SysProcAttr = keys, out, out, rig.ChildAttributes()
	await.NoError(t, s.cmd.Start())
	t.Cleanup(func() {
		_ = s.cmd.Process.Signal(syscall.SIGTERM)
		_ = s.cmd.Wait()
		if t.Failed() {
			t.Log(s.output())
		}
	})
	return s
}

func (s *session) output() string {
	text, err := os.ReadFile(s.log)
	await.NoError(s.t, err)
	return string(text)
}

// expect waits for output that matches pattern, since the last key. It returns the submatches.
func (s *session) expect(pattern string) (match []string) {
	s.t.Helper()
	re := regexp.MustCompile(pattern)
	await.True(s.t, func() bool {
		match = re.FindStringSubmatch(s.output()[s.offset:])
		return match != nil
	}, "output that matches %s", pattern)
	return match[1:]
}

func TestPlayground(t *testing.T) {
	bin := t.TempDir()
	await.NoError(t, rig.Build(t.Context(), "../../..", bin, "cistern/agent/cistern", "cistern/cross/demo/playground"))
	tmp, err := os.MkdirTemp("", "") // t.TempDir may be too long for a Unix socket
	await.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(tmp) })
	checkCleanedUp := func(t *testing.T) {
		t.Helper()
		data, _ := filepath.Glob(filepath.Join(tmp, "*"))
		links, _ := filepath.Glob(filepath.Join(bin, "site*"))
		if left := append(data, links...); len(left) > 0 {
			t.Errorf("the playground left %v behind", left)
		}
	}

	t.Run("a value survives a killed gateway and an outage", func(t *testing.T) {
		taken, err := net.Listen("tcp", "127.0.0.1:0")
		await.NoError(t, err)
		defer taken.Close()
		stdin, keys, err := os.Pipe()
		await.NoError(t, err)
		defer stdin.Close()
		s := startSession(t, bin, tmp, stdin, "-mqtt-port="+portOf(taken.Addr().String()))
		press := func(key, response string) {
			t.Helper()
			s.offset = len(s.output())
			fmt.Fprintln(keys, key)
			s.expect(response)
		}
		addresses := s.expect(`Web UI (\S+) +MQTT (\S+) +Kafka (\S+)\n`)
		web, mqtt, kafka := addresses[0], addresses[1], addresses[2]
		s.expect("another program has " + portOf(taken.Addr().String()))
		status := strings.Fields(s.expect(`(\S+ status --data \S+) `)[0])
		survivor := s.expect(`gateway-3[ *]+up +MQTT (\S+) `)[0]
		checkKafka := func(want ...string) {
			t.Helper()
			var got []string
			await.NoError(t, fakekafka.NewReader(kafka).Each(await.Context(t), "mqtt", func(r fakekafka.Record) {
				if r.Key == ownTopic {
					got = append(got, string(r.Value))
				}
			}))
			if !slices.Equal(got, want) {
				t.Errorf("Kafka has %q, want %q", got, want)
			}
		}

		press("p", `1 in Kafka, the latest: my/topic 21.5`)
		press("u", `Cut the uplink`)
		await.NoError(t, publishOnce(mqtt, "test", ownTopic, "before the kill", await.Limit))
		press("1", `gateway-1 +killed`) // it is the first owner of the virtual IP
		await.NoError(t, publishOnce(mqtt, "test", ownTopic, "after the kill", await.Limit))
		s.expect(`health .*gateway-1 is down`)
		checkKafka("21.5")

		page, err := http.Get(web)
		await.NoError(t, err)
		page.Body.Close()
		if page.StatusCode != http.StatusOK {
			t.Errorf("the web UI responds with %s", page.Status)
		}
		if out, err := exec.Command(status[0], status[1:]...).CombinedOutput(); !strings.Contains(string(out), "of site playground") {
			t.Errorf("%v: got %v and\n%s\nwant the status of a gateway", status, err, out)
		}

		press("1u", `Restored the uplink`)
		keys.Close() // the playground keeps running
		s.expect(`gateway-1[ *]+up`)
		s.expect(`3 in Kafka, the latest: my/topic after the kill`)
		checkKafka("21.5", "before the kill", "after the kill")

		await.NoError(t, s.cmd.Process.Signal(syscall.SIGTERM))
		await.NoError(t, s.cmd.Wait())
		checkCleanedUp(t)
		if isServed(portOf(survivor)) {
			t.Error("gateway-3 is still running")
		}
	})

	t.Run("Kafka is unreachable", func(t *testing.T) {
		kafka := porttest.Reserve(t)
		s := startSession(t, bin, tmp, nil, "-mqtt-port=0", "-kafka="+kafka)
		s.expect(`(?s)can't use Kafka at ` + kafka + `.*refused`)
		if err := s.cmd.Wait(); err == nil {
			t.Error("the exit status is 0")
		}
		checkCleanedUp(t)
	})
}

func TestKafkaConfigContributesOnlyItsKafkaSection(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "real.toml")
	await.NoError(t, os.WriteFile(filepath.Join(dir, "password"), []byte("secret"), 0o600))
	await.NoError(t, os.WriteFile(file, []byte(`[gateway]
data = "/var/lib/cistern"
[uplink.kafka]
brokers = ["kafka:9093"]
[uplink.kafka.tls]
[uplink.kafka.sasl]
mechanism = "PLAIN"
user = "me"
password_file = "password"
`), 0o600))
	section, err := kafkaSection(options{kafkaConfig: file})
	await.NoError(t, err)
	want := "map[brokers:[kafka:9093] sasl:map[mechanism:PLAIN password_file:" + filepath.Join(dir, "password") + " user:me] tls:map[]]"
	if got := fmt.Sprint(section); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestReadKeys(t *testing.T) {
	for input, want := range map[string]string{
		"u\n1 U\r":                              "u1u",
		"\x1b[1;5C\x1b[13~\x1bOQ\x1bs2":         "2", // Ctrl-Right, F3, F2, Alt-S
		"\x1b[200~mosquitto_pub -q 1\x1b[201~p": "p",
		"\x1b[200~q\x03":                        "\x03",
		"é\x1b":                                 "",
	} {
		var got []byte
		readKeys(strings.NewReader(input), func(key byte) { got = append(got, key) })
		if string(got) != want {
			t.Errorf("%q: got the keys %q, want %q", input, got, want)
		}
	}
}
