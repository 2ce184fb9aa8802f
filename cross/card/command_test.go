package main

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

const kafka = "kafka.example.com:9092"

// workstation runs the command with a stand-in for the build, and with a home directory of its own.
type workstation struct {
	t        *testing.T
	site     string
	buildErr error
}

func newWorkstation(t *testing.T) *workstation {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("CISTERN_OPERATOR_KEY", filepath.Join(t.TempDir(), "operator.key"))
	return &workstation{t: t, site: filepath.Join(home, "cistern-site")}
}

func (w *workstation) try(args ...string) (string, error) {
	var out strings.Builder
	c := command{
		out:   &out,
		reach: func(string) error { return nil },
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
	w.run("pi-1", true, flash(t, ""), kafka, "--name=pi-1", "--first")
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
	w.run("typo", true, drive, "typo:9092", "--name=typo", "--first")
	w.run("gateway-1", true, drive, kafka+", 10.0.0.5:9092", "--name=gateway-1")
	if text := readFiles(t, drive)["cistern/site/cistern.toml"]; strings.Contains(text, "typo") || !strings.Contains(text, `"10.0.0.5:9092"`) {
		t.Errorf("got the config\n%swant the corrected address", text)
	}
	w.reject("for another site, pass another --site", flash(t, ""), "other:9092")
}

// A card gets the files that its config names, and neither those of other gateways nor the device's password.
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
	if diff := cmp.Diff([]string{"cistern.toml", "gateway.toml", "secrets/password", "site.key", "users", "wifi.nmconnection"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestPrintedCommandsFollowTheConfig(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "hostname: pi\nusers: [default, {name: anna}]")
	expect := func(out string, patterns ...string) {
		t.Helper()
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(out) {
				t.Errorf("got\n%swant %s", out, pattern)
			}
		}
	}
	expect(w.run("pi", true, drive, kafka), `-h pi\.local -p 1883 -u device -P [a-z2-7]{26} `, `ssh -N -L 7612:127\.0\.0\.1:7612 anna@pi\.local`)
	writeFiles(t, w.site, map[string]string{
		"users":            "",
		"gateways/pi.toml": "status.http = ':8443'\n[machine]\nhostname = \"pi\"\naddress = '10.0.0.5/24'\n",
	})
	expect(w.run("pi", true, drive), `-h 10\.0\.0\.5 -p 1883 -u USER -P PASSWORD `, `https://10\.0\.0\.5:8443`)
}
