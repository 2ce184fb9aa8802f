//go:build e2e && verify

package kafka

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// guideSite is the site in docs/guides/many-sites.md.
const guideSite = "pump-12"

// workstation is the computer of an operator who follows that guide. It has a home directory of its own.
type workstation struct {
	t      *testing.T
	home   string
	card   string // the binary
	guide  string
	broker *secureBroker
	admin  *kadm.Client
	acls   kadm.DescribedACLs // those that the guide gives to its site
}

func newWorkstation(t *testing.T) *workstation {
	guide, err := os.ReadFile("../../../docs/guides/many-sites.md")
	must(t, err)
	w := &workstation{t: t, home: t.TempDir(), guide: string(guide), broker: startSecureBroker(t)}
	must(t, rig.Build(t.Context(), ".", w.home, "cistern/cross/card"))
	w.card = filepath.Join(w.home, "card")
	// The card command would build a package, which this test does not install.
	w.write("package.deb", "")
	w.write("tools/go", "#!/bin/sh\necho "+w.path("package.deb")+"\n")
	must(t, os.Chmod(w.path("tools/go"), 0o700))

	w.admin = admin(t, w.broker.Broker)
	w.broker.runScripts(t, w.guide, "kafka-configs.sh")
	w.broker.runScripts(t, w.guide, "kafka-acls.sh")
	all := kadm.NewACLs().AnyResource().Allow("User:" + guideSite).AllowHosts().ResourcePatternType(kadm.ACLPatternAny).Operations()
	described, err := w.admin.DescribeACLs(await.Context(t), all)
	must(t, err)
	w.acls = described[0].Described
	return w
}

func (w *workstation) path(name string) string { return filepath.Join(w.home, name) }

func (w *workstation) write(name, text string) {
	must(w.t, os.MkdirAll(filepath.Dir(w.path(name)), 0o700))
	must(w.t, os.WriteFile(w.path(name), []byte(text), 0o600))
}

func (w *workstation) read(name string) string {
	text, err := os.ReadFile(w.path(name))
	must(w.t, err)
	return string(text)
}

// result is what a command has done.
type result struct {
	stdout, stderr string
	exit           int
	took           time.Duration
	maxRSS         int64 // bytes
}

func (w *workstation) exec(dir, program string, args ...string) result {
	w.t.Helper()
	var stdout, stderr bytes.Buffer
	c := exec.CommandContext(w.t.Context(), program, args...)
	c.Dir, c.Stdout, c.Stderr = dir, &stdout, &stderr
	c.Env = []string{"HOME=" + w.home, "PATH=" + w.path("tools") + ":" + os.Getenv("PATH")}
	start := time.Now()
	must(w.t, c.Start())
	exited := make(chan error, 1)
	go func() { exited <- c.Wait() }()
	var peak int64 // the maximum in its rusage would include this process, from before the exec
	for {
		select {
		case <-exited:
			return result{stdout.String(), stderr.String(), c.ProcessState.ExitCode(), time.Since(start), peak}
		case <-time.After(5 * time.Millisecond):
			usage, _ := rig.UsageOf(c.Process.Pid) // it may just have exited
			peak = max(peak, usage.PeakRSS)
		}
	}
}

// run runs a command line of cistern, and checks its exit status.
func (w *workstation) run(exit int, line string) result {
	w.t.Helper()
	r := w.exec(w.home, programs.Cistern, strings.Fields(strings.ReplaceAll(line, "~", w.home))...)
	if r.exit != exit {
		w.t.Fatalf("cistern %s: got the exit status %d, want %d\n%s%s", line, r.exit, exit, r.stdout, r.stderr)
	}
	return r
}

// fromGuide returns the first match of a pattern's group in the guide.
func (w *workstation) fromGuide(pattern string) string {
	w.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(w.guide)
	if match == nil {
		w.t.Fatalf("the guide has no %s", pattern)
	}
	return match[1]
}

// addLogin creates a site's Kafka user, with the permissions of the guide's. Kafka's own scripts would take seconds for each.
func (w *workstation) addLogin(site string) {
	ctx := await.Context(w.t)
	_, err := w.admin.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{{User: site, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "of " + site}})
	must(w.t, err)
	operations := map[kadm.DescribedACL][]kadm.ACLOperation{}
	for _, a := range w.acls {
		resource := kadm.DescribedACL{Type: a.Type, Name: strings.ReplaceAll(a.Name, guideSite, site), Pattern: a.Pattern}
		operations[resource] = append(operations[resource], a.Operation)
	}
	for resource, allowed := range operations {
		acl := kadm.NewACLs().Allow("User:" + site).ResourcePatternType(resource.Pattern).Operations(allowed...)
		if resource.Type.String() == "GROUP" {
			acl.Groups(resource.Name)
		} else {
			acl.Topics(resource.Name)
		}
		_, err := w.admin.CreateACLs(ctx, acl)
		must(w.t, err)
	}
}

// makeCard runs the card command for a site's only card, and returns the path of its drive.
func (w *workstation) makeCard(site string) string {
	w.t.Helper()
	drive := filepath.Join("drives", site)
	for name, text := range map[string]string{"meta-data": "", "cmdline.txt": "rootwait resize\n", "kernel8.img": ""} {
		w.write(filepath.Join(drive, name), text)
	}
	if r := w.exec("../../..", w.card, w.path(drive), "--first", "--site", w.path("sites/"+site)); r.exit != 0 {
		w.t.Fatalf("card: %s%s", r.stdout, r.stderr)
	}
	return w.path(drive)
}

// addSite creates a site's Kafka user and its directory. Kafka's address is added by hand, since the card command rejects one
// on loopback.
func (w *workstation) addSite(site string) {
	w.t.Helper()
	w.addLogin(site)
	w.makeCard(site)
	ca, err := os.ReadFile(w.broker.ca.File)
	must(w.t, err)
	dir := "sites/" + site + "/"
	w.write(dir+"kafka-ca.pem", string(ca))
	w.write(dir+"kafka-password", "of "+site+"\n")
	text := strings.Replace(w.read(dir+"cistern.toml"), "brokers = []", fmt.Sprintf("brokers = [%q]", w.broker.secure), 1)
	w.write(dir+"cistern.toml", text+fmt.Sprintf(`
[uplink.kafka.tls]
ca_file = "kafka-ca.pem"

[uplink.kafka.sasl]
mechanism = "SCRAM-SHA-512"
user = %q
password_file = "kafka-password"
`, site))
}
