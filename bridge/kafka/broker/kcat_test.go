//go:build e2e

package broker

import (
	"os/exec"
	"strings"
	"testing"

	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

// librdkafka skips over lost records, even if none follow them.
func TestKcatSkipsLostRecords(t *testing.T) {
	t.Parallel()
	kcat, err := exec.LookPath("kcat")
	if err != nil {
		t.Skip("kcat is not installed")
	}
	s := newTestServer(t)
	for range 5 {
		s.append(0, 2, 10, 1)
	}
	s.commit(0)
	for _, test := range []struct {
		first, next int64
		want        string
	}{
		{0, 0, "0 1 2 3 4 5 6 7 8 9 "},
		{0, 4, "4 5 6 7 8 9 "},
		{4, 6, "0 1 2 3 6 7 8 9 "},
		{6, 10, "0 1 2 3 4 5 "},
		{0, 10, ""},
	} {
		s.logs[0].lose(test.first, test.next)
		out, err := exec.CommandContext(await.Context(t), kcat, "-b", s.Addr().String(), "-C", "-t", testStream, "-p", "0", "-o", "beginning", "-e", "-q", "-f", "%o ").CombinedOutput()
		if err != nil || string(out) != test.want {
			t.Errorf("without %d to %d: got %q, %v, want %q", test.first, test.next-1, out, err, test.want)
		}
	}
}

// librdkafka authenticates over TLS with the options from docs/reference/kafka.md.
func TestKcatAuthenticates(t *testing.T) {
	t.Parallel()
	kcat, err := exec.LookPath("kcat")
	if err != nil {
		t.Skip("kcat is not installed")
	}
	a := certstest.New(t, "authority")
	c := Config{Auth: passwords{"adam": "apple"}}
	c.Listener.CertFile, c.Listener.KeyFile = a.Issue("gateway")
	_, address := serve(t, c)
	for _, mechanism := range []string{"PLAIN", "SCRAM-SHA-512"} {
		out, err := exec.CommandContext(await.Context(t), kcat, "-b", address, "-X", "security.protocol=SASL_SSL", "-X", "ssl.ca.location="+a.File,
			"-X", "sasl.mechanism="+mechanism, "-X", "sasl.username=adam", "-X", "sasl.password=apple", "-L").CombinedOutput()
		if err != nil || !strings.Contains(string(out), `topic "plant"`) {
			t.Errorf("%s: %v\n%s", mechanism, err, out)
		}
	}
}
