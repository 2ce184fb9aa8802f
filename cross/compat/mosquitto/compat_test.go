//go:build e2e

package mosquitto

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/porttest"
	"cistern/gossip/transport/sitekey"
)

// binary is the path of the gateway binary.
var binary string

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) error {
		binary = filepath.Join(dir, "cistern")
		return rig.Build(ctx, "../../..", dir, "cistern/agent/cistern")
	}, nil)
}

const scriptLength = 80

// The fixed seeds cover a difference that the importer reports, multiple listeners without a bridge (twice),
// and multiple listeners with a bridge.
func TestStandalone(t *testing.T) { forSeeds(t, compare, 1, 1, 3, 5, 4) }

func TestThreeNodes(t *testing.T) { forSeeds(t, compare, 3, 12) }

// forSeeds compares a site with the given number of gateways against Mosquitto, once per seed. CISTERN_SEED
// overrides the seeds with a single one, and CISTERN_COMPAT_SEEDS with that many, starting at CISTERN_COMPAT_BASE.
func forSeeds(t *testing.T, compare func(t *testing.T, seed uint64, gateways int), gateways int, seeds ...uint64) {
	if n, _ := strconv.Atoi(os.Getenv("CISTERN_COMPAT_SEEDS")); n > 0 {
		base, _ := strconv.ParseUint(os.Getenv("CISTERN_COMPAT_BASE"), 10, 64)
		seeds = nil
		for i := range uint64(n) {
			seeds = append(seeds, base+i)
		}
	}
	if seed, err := strconv.ParseUint(os.Getenv("CISTERN_SEED"), 10, 64); err == nil {
		seeds, responseTimeout = []uint64{seed}, 10*time.Second
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			compare(t, seed, gateways)
		})
	}
}

func compare(t *testing.T, seed uint64, gateways int) {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := newScenario(rng)
	probes, script, files := newProbes(rng, s), newScript(rng, s, scriptLength), s.writeFiles(t)
	original := startMosquitto(t, s, files)
	imported, same := startImport(t, s, files, gateways)
	if !same {
		checkNotMorePermissive(t, probes, &runner{t: t, broker: original, scenario: s, files: files}, &runner{t: t, broker: imported, scenario: s, files: files})
		return
	}
	mosquitto, cistern := startRunner(t, original, s, files), startRunner(t, imported, s, files)
	steps := slices.Concat(probes, script)
	h := newHistory(s, gateways)
	for _, step := range steps {
		want := mosquitto.run(step, nil)
		h.check(t, step, want, cistern.run(step, want))
	}
	t.Logf("%d connection probes, %d steps, %d events, %d bridges", len(probes), len(script), h.events, len(s.bridges))
}

// history holds what a comparison needs to know about the script so far.
type history struct {
	scenario      *scenario
	gateways      int
	steps         []step // including the current one
	events        int
	repeatedWills map[repeatedWill]bool
	received      outcome // from Cistern, before the current step
}

func newHistory(s *scenario, gateways int) *history {
	return &history{scenario: s, gateways: gateways, repeatedWills: map[repeatedWill]bool{}, received: outcome{}}
}

// check fails the test unless a step had the same outcome on both brokers.
func (h *history) check(t *testing.T, s step, mosquitto, cistern outcome) {
	earlier := slices.DeleteFunc(slices.Clone(h.steps), func(s step) bool { return s.action == probe })
	h.steps = append(h.steps, s)
	for _, name := range slices.Sorted(maps.Keys(merged(mosquitto, cistern))) {
		if !matches(&comparison{h, s, name, mosquitto[name], cistern[name]}) {
			t.Fatalf("the script so far:\n%s\n%s got different events\nfrom Mosquitto:\n%s\nfrom Cistern:\n%s",
				lines(earlier, s), name, lines(mosquitto[name]), lines(cistern[name]))
		}
		h.events += len(cistern[name])
		h.received[name] = append(h.received[name], cistern[name]...)
	}
}

func merged(a, b outcome) outcome {
	all := maps.Clone(a)
	maps.Copy(all, b)
	return all
}

func lines[T any](all []T, more ...T) (text string) {
	for _, x := range slices.Concat(all, more) {
		text += fmt.Sprintln("   ", x)
	}
	return text
}

func checkNotMorePermissive(t *testing.T, probes []step, mosquitto, cistern *runner) {
	for _, step := range probes {
		want, got := mosquitto.run(step, nil)[step.client], cistern.run(step, nil)[step.client]
		if want[0].result == "rejected" && got[0] != want[0] {
			t.Errorf("%s: Mosquitto rejects it, but Cistern sends %s", step, got[0])
		}
	}
	t.Logf("%d connection probes; the importer reported a difference", len(probes))
}

// newBroker allocates a broker's ports and starts the remote ends of its bridges.
func newBroker(t *testing.T, name string, s *scenario, gateways int) *broker {
	b := &broker{name: name, ports: make([][]int, gateways), remotes: map[string]*remote{}}
	for i := range b.ports {
		for range s.listeners {
			b.ports[i] = append(b.ports[i], porttest.Number(t))
		}
	}
	for _, bridge := range s.bridges {
		b.remotes[bridge.name] = startRemote(t)
	}
	return b
}

func startMosquitto(t *testing.T, s *scenario, f *files) *broker {
	path, err := rig.FindMosquitto()
	await.NoError(t, err)
	b := newBroker(t, "Mosquitto", s, 1)
	conf := s.write(t, f.dir, b.ports[0], b.remotes)
	p, err := rig.Start(nil, path, "-c", conf)
	await.NoError(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			files, _ := filepath.Glob(filepath.Join(filepath.Dir(conf), "conf.d", "*"))
			for _, name := range append(files, conf, filepath.Join(f.dir, "acl0"), filepath.Join(f.dir, "acl1")) {
				text, _ := os.ReadFile(name)
				t.Logf("%s:\n%s", filepath.Base(name), text)
			}
		}
	})
	await.True(t, func() bool { return strings.Contains(p.Output(), " running\n") || chans.IsReady(p.Exited()) }, "Mosquitto to start")
	if chans.IsReady(p.Exited()) {
		t.Fatalf("Mosquitto did not start:\n%s", p.Output())
	}
	return b
}

// startImport imports the configuration for each gateway and starts the gateways. The boolean result is false
// if the importer reported a difference.
func startImport(t *testing.T, s *scenario, f *files, gateways int) (b *broker, same bool) {
	b = newBroker(t, "Cistern", s, gateways)
	siteTables := newSiteTables(t, gateways)
	for i, ports := range b.ports {
		dir, err := os.MkdirTemp("", "g") // short enough for a Unix socket
		await.NoError(t, err)
		t.Cleanup(func() { os.RemoveAll(dir) })
		var stdout, stderr bytes.Buffer
		importer := exec.Command(binary, "import-mosquitto", s.write(t, f.dir, ports, b.remotes))
		importer.Dir, importer.Stdout, importer.Stderr = dir, &stdout, &stderr
		same = importer.Run() == nil
		if !same && !s.mayDiffer() {
			t.Fatalf("the importer rejects a configuration that it should convert:\n%s", &stderr)
		}
		g, err := rig.NewGatewayAt(binary, fmt.Sprint("g", i), "", dir, filepath.Join(dir, "data"), "", "")
		await.NoError(t, err)
		own := fmt.Sprintf("\n[gateway]\nname = %q\ndata = %q\n[status]\nsocket = 's'\n%s", g.Name, g.Data, siteTables[i])
		writeFile(t, g.ConfigFile(), stdout.String()+own)
		await.NoError(t, g.Start(t.Context()))
		t.Cleanup(func() {
			g.Kill()
			if t.Failed() && i == 0 {
				t.Logf("imported config:\n%s\nlog of %s:\n%s", &stdout, g.Name, g.Process().Output())
			}
		})
		b.nodes = append(b.nodes, g)
	}
	for _, g := range b.nodes {
		await.NoError(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return len(d.MQTT.Listeners) > 0 }))
	}
	return b, same
}

// newSiteTables returns the [site] table for each gateway. The timeouts are long so that a busy host does not
// trigger a failover.
func newSiteTables(t *testing.T, gateways int) []string {
	tables := make([]string, gateways)
	if gateways == 1 {
		return tables
	}
	key, err := sitekey.Generate()
	await.NoError(t, err)
	keyFile := filepath.Join(t.TempDir(), "site.key")
	await.NoError(t, key.Save(keyFile))
	first := porttest.Reserve(t)
	for i := range tables {
		gossip := first
		if i > 0 {
			gossip = porttest.Reserve(t)
		}
		tables[i] = fmt.Sprintf("[site]\nkey_file = %q\ngossip = %q\nlisten = %q\njoin = [%q]\nbootstrap_expect = %d\n"+
			"[internal]\nmax_replica_lag = '1m'\nprobe_interval = '1m'\nprobe_timeout = '1m'\n", keyFile, gossip, porttest.Reserve(t), first, gateways)
	}
	return tables
}
