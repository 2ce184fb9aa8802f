package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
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
