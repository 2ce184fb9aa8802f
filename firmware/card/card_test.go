package card

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// flashed returns a directory with the files of a new SD card, and others.
func flashed(t *testing.T, others map[string]string) string {
	dir := t.TempDir()
	files := map[string]string{"meta-data": "m", "user-data": "u", "cmdline.txt": "rootwait resize\n"}
	maps.Copy(files, others)
	for name, text := range files {
		await.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

func open(t *testing.T, dir string) *Drive {
	t.Helper()
	d, err := Open(dir)
	await.NoError(t, err)
	return d
}

// site returns a Content in which each file contains its own name.
func site(t *testing.T, names ...string) Content {
	c := Content{Site: map[string]string{}}
	for i, name := range names {
		c.Site[name] = filepath.Join(t.TempDir(), fmt.Sprint(i))
		await.NoError(t, os.WriteFile(c.Site[name], []byte(name), 0o600))
	}
	return c
}

// A second Write leaves nothing behind from the first. Neither touches the files of Raspberry Pi Imager.
func TestWrite(t *testing.T) {
	d := open(t, flashed(t, nil))
	await.NoError(t, d.Write(site(t, "cistern.toml", "old.key")))
	await.NoError(t, d.Write(site(t, "cistern.toml", "tls/Hall 1.pem", "USERS")))
	for name, want := range map[string]string{
		"meta-data": "m", "user-data": "u", triggerFile: trigger, setupFile: string(setup),
		"cistern/site/tls/Hall 1.pem": "tls/Hall 1.pem", "cistern/site/USERS": "USERS", "cistern/site/old.key": "", "cistern/downgrade": "", firstFile: "",
	} {
		if got, err := os.ReadFile(d.path(name)); string(got) != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %.40q, %v, want %.40q", name, got, err, want)
		}
	}
}

func TestWriteRejectsNames(t *testing.T) {
	for want, names := range map[string][]string{
		"ignores case":               {"a.key", "A.key"},
		`"a:b" is not a valid`:       {"a:b"},
		`"tls./a" is not a valid`:    {"tls./a"},
		`"schlüssel" is not a valid`: {"schlüssel"},
	} {
		d := open(t, flashed(t, nil))
		if err := d.Write(site(t, append(names, "site.key")...)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", names, err, want)
		}
		if d.has(installDir) {
			t.Errorf("%q: files were written", names)
		}
	}
}

// The kernels are those that pi-gen installs in its branches master and arm64.
func TestArchitectures(t *testing.T) {
	for want, kernels := range map[string]map[string]string{
		"armhf":       {"kernel.img": "", "kernel7.img": "", "kernel8.img": ""},
		"arm64":       {"kernel8.img": "", "kernel_2712.img": ""},
		"arm64 armhf": {"vmlinuz": ""},
	} {
		if got := strings.Join(open(t, flashed(t, kernels)).Architectures, " "); got != want {
			t.Errorf("%v: got %s, want %s", kernels, got, want)
		}
	}
}

func TestBootedCard(t *testing.T) {
	if open(t, flashed(t, nil)).MayIgnoreTrigger {
		t.Error("a new SD card counts as booted")
	}
	dir := flashed(t, map[string]string{"cmdline.txt": "rootwait\n"})
	for _, want := range []bool{true, false} { // the second time it has the trigger
		d := open(t, dir)
		if d.MayIgnoreTrigger != want {
			t.Errorf("got MayIgnoreTrigger = %t, want %t", d.MayIgnoreTrigger, want)
		}
		await.NoError(t, d.Write(Content{}))
	}
}

// The files follow Raspberry Pi Imager 1.9.6 and 2.0.11, shortened.
func TestLacksImagerSettings(t *testing.T) {
	const stock = "#cloud-config\n\n# This is the user-data configuration file for cloud-init.\r\n  #hostname: raspberrypi\n"
	for name, test := range map[string]struct {
		files map[string]string
		want  bool
	}{
		"Imager 1, or no customization": {map[string]string{"user-data": stock}, true},
		"Imager 1 with WiFi":            {map[string]string{"user-data": stock, "cmdline.txt": "rootwait resize cfg80211.ieee80211_regdom=DE"}, true},
		"Imager 1 with an image file":   {map[string]string{"user-data": "#cloud-config\nhostname: pi\nusers:\n- name: anna\n"}, false},
		"Imager 2":                      {map[string]string{"user-data": "#cloud-config\nmanage_resolv_conf: false\n\nhostname: pi\n"}, false},
		"a user without Imager":         {map[string]string{"user-data": stock, "userconf.txt": "anna:hash"}, false},
		"booted, maybe with a keyboard": {map[string]string{"user-data": stock, "cmdline.txt": "rootwait"}, false},
	} {
		if got := open(t, flashed(t, test.files)).LacksImagerSettings; got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}

// An SD card that is missing a file has no setup script and no keys, not even those from an earlier Write.
func TestIncompleteCardInstallsNothing(t *testing.T) {
	d := open(t, flashed(t, nil))
	await.NoError(t, d.Write(site(t, "site.key")))
	if err := d.Write(site(t, "site.key", "tls", "tls/file-in-a-file")); err == nil {
		t.Fatal("got no error for a file that can't be written")
	}
	if d.has(installDir) {
		t.Errorf("the SD card still has the directory %s", installDir)
	}
}
