//go:build verify

package example

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"go.yaml.in/yaml/v3"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

const example = "../../../docs/example/"

// isolate is a shell script that runs its arguments with the example's host names.
const isolate = `ip link set lo up && mount --bind testdata/hosts /etc/hosts && EXAMPLE_ISOLATED=1 exec "$0" "$@"`

var (
	must         = rigtest.Must
	libraries, _ = filepath.Abs("../../../build/clients")
	cistern      string // path of the binary
	libs         *apachekafka.Libs
	compose      struct {
		Services map[string]struct {
			Image       string
			Environment map[string]string
		}
	}
)

func TestMain(m *testing.M) {
	if err := fetchKafka(); err != nil {
		log.Fatal(err)
	}
	if os.Getenv("EXAMPLE_ISOLATED") == "" {
		line := []string{"unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c", isolate}
		log.Fatal(syscall.Exec("/usr/bin/unshare", append(line, os.Args...), os.Environ()))
	}
	rigtest.Main(m, func(ctx context.Context, dir string) error {
		cistern = filepath.Join(dir, "cistern")
		return rig.Build(ctx, "../../..", dir, "cistern/agent/cistern")
	}, nil)
}

// fetchKafka reads compose.yaml, and downloads its version of Kafka.
func fetchKafka() error {
	text, err := os.ReadFile(example + "compose.yaml")
	if err != nil {
		return err
	}
	if err := yaml.Unmarshal(text, &compose); err != nil {
		return err
	}
	_, version, _ := strings.Cut(compose.Services["kafka"].Image, ":")
	libs, err = apachekafka.FetchVersion(context.Background(), "../../../build/kafka", version, log.Printf)
	return err
}

// start runs a program until the end of the test.
func start(t *testing.T, name string, args ...string) *rig.Process {
	t.Helper()
	p, err := rig.Start(nil, name, args...)
	must(t, err)
	t.Cleanup(func() {
		_ = p.Interrupt() // some exit with the signal's status
		if out := p.Output(); t.Failed() {
			t.Logf("%s %v:\n%s", name, args, out[max(0, len(out)-4000):])
		}
	})
	return p
}

// output returns the output of a command, which is an error message if it has failed.
func output(name string, args ...string) string {
	out, _ := exec.Command(name, args...).CombinedOutput()
	return strings.TrimSpace(string(out))
}

// awaitOutput repeats a command until it prints want.
func awaitOutput(t *testing.T, want, name string, args ...string) {
	t.Helper()
	var got string
	if !await.Until(func() bool { got = output(name, args...); return got == want }) {
		t.Fatalf("%s %q:\ngot  %s\nwant %s", name, args, got, want)
	}
}

// awaitRows repeats a query until PostgreSQL returns want: one line per row, with columns separated by |.
func awaitRows(t *testing.T, query, want string) {
	t.Helper()
	awaitOutput(t, want, "psql", "-h", "postgres", "-U", "postgres", "-XtAc", query)
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(example + file)
	must(t, err)
	return string(text)
}

// write returns the path of a new file with this text.
func write(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(path, []byte(text), 0o644))
	return path
}

// publicDir returns a new directory for a server that does not run as root.
func publicDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "cistern-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	must(t, os.Chmod(dir, 0o777))
	return dir
}

// startKafka starts a broker configured as in compose.yaml.
func startKafka(t *testing.T) *apachekafka.Broker {
	properties := map[string]string{"auto.create.topics.enable": "true"} // Kafka's default
	for key, value := range compose.Services["kafka"].Environment {
		properties[strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(key, "KAFKA_"), "_", "."))] = value
	}
	delete(properties, "log.dirs")
	b, err := apachekafka.NewBroker(t.Context(), libs, apachekafka.Options{Dir: t.TempDir(), Listen: "127.0.0.1:9092", Properties: properties})
	must(t, err)
	t.Cleanup(b.Kill)
	must(t, b.Start(t.Context()))
	return b
}

// startPostgres starts an empty database, and puts its password into PGPASSWORD.
func startPostgres(t *testing.T) {
	t.Setenv("PGPASSWORD", rand.Text())
	start(t, "setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "sh", "-ec", `
		cd "$0"; PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -1):$PATH
		echo "$PGPASSWORD" >password; initdb -D data -E UTF8 -A scram-sha-256 --no-sync --pwfile=password
		exec postgres -D data -k "$0" -c timezone=UTC`, publicDir(t))
	awaitRows(t, "SELECT 1", "1")
}

func startTelegraf(t *testing.T, config string) *rig.Process {
	return start(t, libraries+"/telegraf", "--config", config)
}

// startGateway returns when the gateway accepts devices.
func startGateway(t *testing.T, config, data string) *rig.Process {
	t.Helper()
	p := start(t, cistern, "run", "--config", config, "--data", data)
	await.True(t, func() bool { return strings.Contains(p.Output(), "msg=ready") }, "the gateway")
	return p
}

// device returns a function that publishes a message and waits for its acknowledgment.
func device(t *testing.T) func(topic, format string, args ...any) {
	return deviceAt(t, "cistern:1883")
}

// deviceAt is like device, for a gateway with another address than the example's.
func deviceAt(t *testing.T, address string) func(topic, format string, args ...any) {
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address))
	wait := func(token mqtt.Token) {
		if !token.WaitTimeout(await.Limit) || token.Error() != nil {
			t.Errorf("no response from the gateway: %v", token.Error())
		}
	}
	wait(client.Connect())
	t.Cleanup(func() { client.Disconnect(0) })
	return func(topic, format string, args ...any) {
		wait(client.Publish(topic, 1, false, fmt.Sprintf(format, args...)))
	}
}
