package main

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/rollout/dispatch"
	"cistern/bridge/drain/preflight"
	"cistern/firmware/card"
	"cistern/gossip/base/await"
)

const kafka = "kafka.example.com:9092"

// workstation runs the command with stand-ins for the build and for the check of the upstream, and with a home directory of its own.
type workstation struct {
	t        *testing.T
	site     string
	buildErr error
	upstream func(context.Context, config.Config) (preflight.Report, error)

	readReports func(*dispatch.Site)
}

func newWorkstation(t *testing.T) *workstation {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("CISTERN_OPERATOR_KEY", filepath.Join(t.TempDir(), "operator.key"))
	return &workstation{t: t, site: filepath.Join(home, "cistern-site"), upstream: workingUpstream, readReports: func(*dispatch.Site) {}}
}

func workingUpstream(context.Context, config.Config) (preflight.Report, error) {
	return preflight.Report{}, nil
}

func (w *workstation) try(args ...string) (string, error) {
	var out strings.Builder
	c := command{
		out:         &out,
		tryUpstream: w.upstream,
		readReports: w.readReports,
		build: func(dir string, architectures []string) (map[string]string, error) {
			writeFiles(w.t, dir, map[string]string{"p.deb": "package"})
			return map[string]string{architectures[0]: filepath.Join(dir, "p.deb")}, w.buildErr
		},
	}
	err := c.run(args)
	return out.String(), err
}

// run runs the command, and checks which gateway the card becomes, and whether it starts a site.
func (w *workstation) run(name string, startsSite bool, drive string, args ...string) string {
	w.t.Helper()
	out, err := w.try(append([]string{drive}, args...)...)
	await.NoError(w.t, err)
	files := readFiles(w.t, drive)
	if overlay := files["cistern/site/gateway.toml"]; !strings.Contains(overlay, `hostname = "`+name+`"`) {
		w.t.Errorf("%q: got the overlay\n%s\nwant the gateway %s", args, overlay, name)
	}
	if _, got := files["cistern/first.json"]; got != startsSite {
		w.t.Errorf("%q: the card starts a site: got %t, want %t\n%s", args, got, startsSite, out)
	}
	return out
}

// reject runs the command, and checks that it fails without changing the drive or the site's directory.
func (w *workstation) reject(want, drive string, args ...string) {
	w.t.Helper()
	state := func() []map[string]string { return []map[string]string{readFiles(w.t, drive), readFiles(w.t, w.site)} }
	before := state()
	if _, err := w.try(append([]string{drive}, args...)...); err == nil || !strings.Contains(err.Error(), want) {
		w.t.Errorf("%q: got %v, want %q", args, err, want)
	}
	if diff := cmp.Diff(before, state()); diff != "" {
		w.t.Errorf("%q has changed files:\n%s", args, diff)
	}
}

// config returns the config that the site's gateways share.
func (w *workstation) config() *config.Config {
	w.t.Helper()
	conf, _, err := config.LoadForSDCard(w.site, "")
	await.NoError(w.t, err)
	return &conf
}

func (w *workstation) vipName() string { return w.config().VIPName() }

func writeFiles(t *testing.T, dir string, files map[string]string) string {
	for name, text := range files {
		path := filepath.Join(dir, name)
		await.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	return dir
}

func readFiles(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	await.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() { // the directory need not exist
			return nil
		}
		text, err := os.ReadFile(filepath.Join(dir, name))
		files[name] = string(text)
		return err
	}))
	return files
}

// flash returns the drive of a new card with Imager's settings.
func flash(t *testing.T, userData string) string {
	return writeFiles(t, t.TempDir(), map[string]string{"meta-data": "", "cmdline.txt": "rootwait resize\n", "kernel8.img": "", "user-data": userData})
}

// boot changes a drive as its first boot does.
func boot(t *testing.T, drive string) {
	await.NoError(t, os.RemoveAll(filepath.Join(drive, "cistern")))
	writeFiles(t, drive, map[string]string{"cmdline.txt": "rootwait\n"})
}

func TestOnlyTheFirstCardStartsTheSite(t *testing.T) {
	w := newWorkstation(t)
	first := flash(t, "")
	w.run("gateway-1", true, first, kafka)
	w.run("gateway-1", true, first) // once more, before it has booted
	w.run("gateway-2", false, flash(t, ""), kafka)
	writeFiles(t, first, map[string]string{"cmdline.txt": "rootwait\n", "cistern/log.txt": "FAILED"})
	w.run("gateway-1", true, first) // after a boot whose setup failed
	boot(t, first)
	w.run("gateway-1", false, first, kafka)
	w.run("gateway-1", false, flash(t, ""), "--name", "gateway-1")

	await.NoError(t, os.RemoveAll(filepath.Join(w.site, gatewaysDir)))
	spare := flash(t, "")
	if out := w.run("gateway-1", false, spare, kafka); !strings.Contains(out, "will NOT work yet") {
		t.Errorf("got\n%swant a warning that the card waits for a site", out)
	}
	w.run("gateway-1", true, spare, "--first")
	w.run("gateway-1", false, spare) // the operator takes it back
}

// A replacement is made on another computer, or with a mistyped --site.
func TestReplacementNeedsTheSiteDirectory(t *testing.T) {
	w := newWorkstation(t)
	w.reject("pass that site's directory", flash(t, ""), kafka, "--name=pi-1")
	w.reject("pass your site's directory", flash(t, ""), "--name=pi-1", "--first")
	w.reject("needs letters", flash(t, ""), kafka, "--site=~/工厂")
	w.run("pi-1", true, flash(t, ""), kafka, "--name=pi-1", "--first")
}

// Someone with several card readers starts the command for all cards at once.
func TestRunsAtTheSameTime(t *testing.T) {
	w := newWorkstation(t)
	drives := []string{flash(t, ""), flash(t, ""), flash(t, "")}
	var runs sync.WaitGroup
	for _, drive := range drives {
		runs.Go(func() {
			if _, err := w.try(drive, kafka); err != nil {
				t.Error(err)
			}
		})
	}
	runs.Wait()
	isFirst := map[string]bool{}
	for _, drive := range drives {
		d, err := card.Open(drive)
		await.NoError(t, err)
		isFirst[d.Identity.Gateway] = d.Identity.FirstOfSite
	}
	if diff := cmp.Diff(map[string]bool{"gateway-1": true, "gateway-2": false, "gateway-3": false}, isFirst); diff != "" {
		t.Errorf("the names, and which card starts the site:\n%s", diff)
	}
}

// Not every system removes the word "resize" from cmdline.txt, and each run puts the setup script back.
func TestCardStaysInstalled(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "")
	w.run("gateway-1", true, drive, kafka)
	await.NoError(t, os.RemoveAll(filepath.Join(drive, "cistern")))
	for range 2 {
		expect(t, w.run("gateway-1", false, drive), "keeps its records")
		w.reject("can't be renamed", drive, "--name=other")
	}
}

// The site's directory was copied while the first card was being built, and is restored for a later card.
func TestEarlyBackupStartsNoSecondSite(t *testing.T) {
	w := newWorkstation(t)
	w.buildErr = errors.New("still building")
	if out, _ := w.try(flash(t, ""), kafka); strings.Contains(out, "Keep a copy") {
		t.Errorf("got\n%swant no request for a backup before the site has a card", out)
	}
	backup := readFiles(t, w.site)
	w.buildErr = nil
	if out := w.run("gateway-1", true, flash(t, ""), kafka); !strings.Contains(out, "Keep a copy") {
		t.Errorf("got\n%swant a request for a backup", out)
	}

	await.NoError(t, os.RemoveAll(w.site))
	writeFiles(t, w.site, backup)
	w.reject("has no card yet", flash(t, ""))
	w.reject("has no card yet", flash(t, ""), kafka, "--name=gateway-1")
	await.NoError(t, os.Remove(filepath.Join(w.site, unusedFile)))
	w.run("gateway-1", false, flash(t, ""), "--name=gateway-1")
}

// A card that failed does not use up the site's first card, or a name.
func TestFailedCardLeavesNoTrace(t *testing.T) {
	w := newWorkstation(t)
	w.buildErr = errors.New("no network")
	if _, err := w.try(flash(t, ""), kafka); !errors.Is(err, w.buildErr) {
		t.Fatalf("got %v, want the error of the build", err)
	}
	w.buildErr = nil
	unwritable := writeFiles(t, flash(t, ""), map[string]string{".cistern.json.new/in-the-way": ""})
	w.reject("not empty", unwritable, kafka)
	w.run("gateway-1", true, flash(t, ""), kafka)
}

// If the first card fails while it is written, the next one starts the site, and the failed one no longer does.
func TestFailedFirstCardPassesItsRoleOn(t *testing.T) {
	w := newWorkstation(t)
	broken := writeFiles(t, flash(t, ""), map[string]string{".vendor-data.new/in-the-way": ""})
	if _, err := w.try(broken, kafka); err == nil {
		t.Fatal("got no error for a card that can't be written")
	}
	w.run("gateway-2", true, flash(t, ""), kafka)
	await.NoError(t, os.RemoveAll(filepath.Join(broken, ".vendor-data.new")))
	w.run("gateway-1", false, broken, kafka)
}

func TestNames(t *testing.T) {
	w := newWorkstation(t)
	w.run("hall-1", true, flash(t, "hostname: Hall-1"), kafka)
	again := flash(t, "hostname: hall-1")
	w.run("gateway-2", false, again)
	w.run("hall-1", false, again, "--name=HALL-1")
	w.run("gateway-2", false, flash(t, "hostname: raspberrypi")) // that name is free again
	w.run("gateway-3", false, flash(t, "hostname: ../x"))
	w.run("other", false, again, "--name=other") // hall-1 belongs to the first card, and stays taken
	w.run("gateway-5", false, flash(t, "hostname: hall-1"))
	w.run("hall-1", false, again, "--name=hall-1")
	boot(t, again)
	w.reject("can't be renamed", again, "--name=other")
	w.reject("must be at most 63 letters", flash(t, ""), "--name=../x")
	writeFiles(t, w.site, map[string]string{"gateways/hall-1.toml": "machine.hostname = 'other'"})
	w.reject(`hostname must stay "hall-1"`, again)
}

func TestWrongDriveIsUntouched(t *testing.T) {
	w := newWorkstation(t)
	for name, files := range map[string]map[string]string{
		"USB stick":       {"photo.jpg": ""},
		"legacy system":   {"cmdline.txt": "", "kernel8.img": ""},
		"cloud-init seed": {"meta-data": "", "user-data": ""},
	} {
		t.Log(name)
		w.reject(`not the "bootfs" drive`, writeFiles(t, t.TempDir(), files), kafka)
	}
	w.reject("no such file", filepath.Join(t.TempDir(), "bootfs"), kafka)
	w.reject("not a directory", filepath.Join(flash(t, ""), "meta-data"), kafka)
	w.reject("a vendor-data file already exists", writeFiles(t, flash(t, ""), map[string]string{"vendor-data": "#cloud-config"}), kafka)
}

func TestCardOfAnotherSite(t *testing.T) {
	w := newWorkstation(t)
	drive, other := flash(t, ""), "--site="+filepath.Join(t.TempDir(), "Plant 7")
	w.run("gateway-1", true, drive, kafka, other)
	if text := readFiles(t, drive)["cistern/site/cistern.toml"]; !strings.Contains(text, `site = "plant-7"`) {
		t.Errorf("got the config\n%swant the site plant-7", text)
	}
	w.reject("of another site", drive, kafka) // it does not create the default site either
	w.run("gateway-1", true, flash(t, ""), kafka)
	w.reject("of another site", drive, kafka)
	w.reject("must not stay on the card", drive, "--site="+filepath.Join(drive, "site"))
}

func TestKafkaAddress(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "")
	w.reject("add Kafka's address", drive)
	w.reject(`addresses look like "kafka.example.com:9092"`, drive, "kafka.example.com")
	w.reject("would be the gateway itself", drive, "localhost:9092")
	w.reject("is an mDNS name", drive, "Laptop.LOCAL.:9092")
	w.run("typo", true, drive, "typo:9092", "--name=typo", "--first")
	w.run("gateway-1", true, drive, kafka+", 10.0.0.5:9092", "--name=gateway-1")
	if text := readFiles(t, drive)["cistern/site/cistern.toml"]; strings.Contains(text, "typo") || !strings.Contains(text, `"10.0.0.5:9092"`) {
		t.Errorf("got the config\n%swant the corrected address", text)
	}
	w.reject("for another site, pass another --site", flash(t, ""), "other:9092")

	config := readFiles(t, w.site)["cistern.toml"]
	const bridge = "[[bridge]]\nname = 'b'\nurl = 'mqtt://homeassistant.local'\nclient_id = 'c'\ntopics = ['#']\n"
	for _, text := range []string{strings.Replace(config, "kafka.example.com", "laptop.local", 1), config + bridge} {
		writeFiles(t, w.site, map[string]string{"cistern.toml": text})
		w.reject("is an mDNS name", drive)
	}
	writeFiles(t, w.site, map[string]string{"cistern.toml": strings.Replace(config, "example.com", "corp.local", 1)}) // a company's DNS has it
	w.run("gateway-1", true, drive)
}

func TestKafkaCanBeAddedLater(t *testing.T) {
	w := newWorkstation(t)
	first, second := flash(t, ""), flash(t, "")
	expect(t, w.run("gateway-1", true, first, "--first"), "no upstream yet")
	w.run("gateway-2", false, second)
	expect(t, w.run("gateway-1", true, first, kafka), "on the other cards too: gateway-2", `the Kafka topic site-[0-9a-f]{8}\.mqtt\.`)
}

// Nothing but Kafka may reach a site once it is deployed.
func TestCardIsManageableThroughKafka(t *testing.T) {
	const advice = "can't be managed through Kafka"
	w := newWorkstation(t)
	drive := flash(t, "")
	if out := w.run("gateway-1", true, drive, kafka); strings.Contains(out, advice) {
		t.Errorf("a new site got the advice for an old one:\n%s", out)
	}
	expect(t, readFiles(t, filepath.Join(drive, "cistern/site"))["cistern.toml"], `(?s)\[downlink\]\ntopic = "cistern.commands.{site}"\n.*\nallow = \[\]`)

	old := strings.Replace(readFiles(t, w.site)["cistern.toml"], downlinkSection, "", 1)
	writeFiles(t, w.site, map[string]string{"cistern.toml": old})
	expect(t, w.run("gateway-1", true, drive), advice, `\[downlink\]\n +topic = "cistern.commands.{site}"`)
}

// The real check runs against servers on loopback, whose address only the config file may have.
func TestUpstreamCheck(t *testing.T) {
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	closed := httptest.NewServer(nil)
	closed.Close()
	docker, err := kfake.NewCluster(kfake.NumBrokers(1)) // it advertises 127.0.0.1
	await.NoError(t, err)
	defer docker.Close()

	for address, want := range map[string]string{
		web.Listener.Addr().String():    "connection: .*\n.*does not seem to be Kafka",
		closed.Listener.Addr().String(): "connection: .*refused",
		docker.ListenAddrs()[0]:         "advertised address: .* would be the gateway itself",
	} {
		w := newWorkstation(t)
		drive := flash(t, "")
		w.run("gateway-1", true, drive, kafka)
		writeFiles(t, w.site, map[string]string{"cistern.toml": strings.Replace(readFiles(t, w.site)["cistern.toml"], kafka, address, 1)})
		w.upstream = check.Upstream
		expect(t, w.run("gateway-1", true, drive), "Warning: Kafka at "+address+": "+want, "Fix: ", "The check above has failed")
	}
}

// A card gets the files that its config names, and neither those of other gateways, nor passwords, nor the CA's key.
func TestFilesOnTheCard(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "")
	w.run("gateway-1", true, drive, kafka)
	config := readFiles(t, w.site)["cistern.toml"]
	writeFiles(t, w.site, map[string]string{"cistern.toml": config + "[uplink.kafka.sasl]\nmechanism = 'PLAIN'\nuser = 'u'\npassword_file = 'secrets/password'\n"})
	w.reject("secrets/password", drive)
	writeFiles(t, w.site, map[string]string{"secrets/password": "secret", "other.key": "", "wifi.nmconnection": "", "._wifi.nmconnection": ""})
	w.run("gateway-1", true, drive)
	got := slices.Sorted(maps.Keys(readFiles(t, filepath.Join(drive, "cistern/site"))))
	if diff := cmp.Diff([]string{"acl", "cistern.toml", "gateway.toml", "secrets/password", "site.key", "tls.key", "tls.pem", "users", "wifi.nmconnection"}, got); diff != "" {
		t.Error(diff)
	}
	if readFiles(t, w.site)["packages/p.deb"] != "package" {
		t.Error("the site's directory lacks the package, which an upgrade needs for its rollback")
	}
}

func expect(t *testing.T, out string, patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("got\n%swant %s", out, pattern)
		}
	}
}

func TestPrintedCommandsFollowTheConfig(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "hostname: pi")
	expect(t, w.run("pi", true, drive, kafka), `-h pi\.local -p 8883 --cafile \S+ca\.pem -u sensor-1 -P [a-z2-7]{26} -q 1 -t sensor-1/temp `, "port 1883",
		`as admin with the password [a-z2-7]{26}:\n    https://pi\.local:7612`)
	writeFiles(t, w.site, map[string]string{
		"users":            "",
		"cistern.toml":     strings.Replace(readFiles(t, w.site)["cistern.toml"], `":8883"`, `"127.0.0.1:8883"`, 1),
		"gateways/pi.toml": "status.http = ':8443'\n[machine]\nhostname = \"pi\"\naddress = '10.0.0.5/24'\n",
	})
	expect(t, w.run("pi", true, drive), `-h 10\.0\.0\.5 -p 1883 -u USER -P PASSWORD `, `https://10\.0\.0\.5:8443`)
}

func TestStaticAddressesDiffer(t *testing.T) {
	w := newWorkstation(t)
	first, second := flash(t, "hostname: a"), flash(t, "hostname: b")
	w.run("a", true, first, kafka)
	w.run("b", false, second)
	overlay := func(name, address string) map[string]string {
		return map[string]string{"gateways/" + name + ".toml": "[machine]\nhostname = \"" + name + "\"\naddress = '" + address + "'\n"}
	}
	writeFiles(t, w.site, overlay("a", "10.0.0.5/24"))
	writeFiles(t, w.site, overlay("b", "10.0.0.5/16"))
	w.reject("a has the address 10.0.0.5 too", second)
	writeFiles(t, w.site, overlay("b", "10.0.0.6/24"))
	w.run("b", false, second)
}

// Imager 1 leaves the image's user-data, which has only comments.
func TestCardFromImager1(t *testing.T) {
	w := newWorkstation(t)
	expect(t, w.run("gateway-1", true, flash(t, "#cloud-config\n#hostname: raspberrypi\n"), kafka), "Warning: .*Imager 1", "add --name gateway-1 --first")
	if out := w.run("pi", false, flash(t, "hostname: pi")); strings.Contains(out, "Warning") {
		t.Errorf("got\n%swant no warning for a card from Imager 2", out)
	}
}

func TestThirdCardPrintsTheVirtualIP(t *testing.T) {
	w := newWorkstation(t)
	if out := w.run("gateway-1", true, flash(t, ""), kafka) + w.run("gateway-2", false, flash(t, "")); strings.Contains(out, "virtual_ip") {
		t.Errorf("got\n%swant no virtual IP before the third card", out)
	}
	third := flash(t, "hostname: gateway-3")
	expect(t, w.run("gateway-3", false, third), `config set site\.virtual_ip=ADDRESS/24 --gateway gateway-3\.local --key-file `, w.vipName())

	writeFiles(t, w.site, map[string]string{"cistern.toml": strings.Replace(readFiles(t, w.site)["cistern.toml"], "# virtual_ip", "virtual_ip", 1)})
	out := w.run("gateway-3", false, third)
	expect(t, out, `Connect them to the virtual IP, 10\.0\.0\.10\.`)
	if strings.Contains(out, "Warning") {
		t.Errorf("got\n%swant no warning, although this computer is in another network", out)
	}
	w.checkCertificate(third, "10.0.0.10", w.vipName())
}
