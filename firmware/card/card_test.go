package card

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// eachDrive runs a test against a mounted drive and against an image file, both containing files.
func eachDrive(t *testing.T, files map[string]string, test func(t *testing.T, target string, d drive)) {
	for name, makeDrive := range map[string]func(*testing.T) string{"drive": (*testing.T).TempDir, "image": newImage} {
		t.Run(name, func(t *testing.T) {
			target := makeDrive(t)
			d, err := openDrive(target)
			await.NoError(t, err)
			for name, text := range files {
				await.NoError(t, d.write(name, []byte(text)))
			}
			test(t, target, d)
		})
	}
}

// newImage returns an image file whose first partition begins at 4 MiB.
func newImage(t *testing.T) string {
	if _, err := exec.LookPath("mformat"); err != nil {
		t.Skip(err)
	}
	path, mbr := filepath.Join(t.TempDir(), "a card.img"), make([]byte, sectorBytes)
	mbr[mbrFirstStart+1] = 0x20
	copy(mbr[sectorBytes-2:], mbrSignature)
	await.NoError(t, os.WriteFile(path, mbr, 0o600))
	await.NoError(t, os.Truncate(path, 44<<20))
	if out, err := exec.Command("mformat", "-i", path+"@@4M", "-F", "-T", "81920", "::").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return path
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
	eachDrive(t, map[string]string{"meta-data": "m", "user-data": "u", "cmdline.txt": "rootwait resize\n"}, func(t *testing.T, target string, d drive) {
		for _, c := range []Content{site(t, "cistern.toml", "old.key"), site(t, "cistern.toml", "tls/Hall 1.pem", "USERS")} {
			if hasBooted, err := Write(target, c); err != nil || hasBooted {
				t.Fatalf("got %t, %v, want an SD card that has never booted", hasBooted, err)
			}
		}
		for name, want := range map[string]string{
			"meta-data": "m", "user-data": "u", triggerFile: trigger, setupFile: string(setup),
			"cistern/site/tls/Hall 1.pem": "tls/Hall 1.pem", "cistern/site/USERS": "USERS", "cistern/site/old.key": "", "cistern/downgrade": "",
		} {
			if got, err := d.read(name); string(got) != want || (err != nil) != (want == "") {
				t.Errorf("%s: got %.40q, %v, want %.40q", name, got, err, want)
			}
		}
	})
}

func TestWriteRejects(t *testing.T) {
	for name, test := range map[string]struct {
		drive map[string]string
		files []string
		want  string
	}{
		"legacy system":   {map[string]string{"cmdline.txt": ""}, nil, "Raspberry Pi OS Lite (Trixie)"},
		"own vendor-data": {map[string]string{"meta-data": "", triggerFile: "#cloud-config"}, nil, "a vendor-data file already exists"},
		"case":            {map[string]string{"meta-data": ""}, []string{"a.key", "A.key"}, "ignores case"},
		"colon":           {map[string]string{"meta-data": ""}, []string{"a:b"}, "not a valid file name"},
		"trailing dot":    {map[string]string{"meta-data": ""}, []string{"tls./a"}, "not a valid file name"},
		"not ASCII":       {map[string]string{"meta-data": ""}, []string{"schlüssel"}, "not a valid file name"},
	} {
		t.Run(name, func(t *testing.T) {
			eachDrive(t, test.drive, func(t *testing.T, target string, d drive) {
				_, err := Write(target, site(t, append(test.files, "site.key")...))
				if err == nil || !strings.Contains(err.Error(), test.want) {
					t.Errorf("got %v, want %q", err, test.want)
				}
				if _, err := d.read("cistern/site/site.key"); err == nil {
					t.Error("the key was written")
				}
			})
		})
	}
}

func TestBootedCard(t *testing.T) {
	eachDrive(t, map[string]string{"meta-data": "", "cmdline.txt": "rootwait\n"}, func(t *testing.T, target string, _ drive) {
		for _, want := range []bool{true, false} { // the second Write finds the trigger
			if hasBooted, err := Write(target, Content{}); err != nil || hasBooted != want {
				t.Errorf("got %t, %v, want %t", hasBooted, err, want)
			}
		}
	})
}

// fullDrive has space for only a limited number of files.
type fullDrive struct {
	drive
	space int
}

func (d *fullDrive) write(name string, content []byte) error {
	if d.space--; d.space < 0 {
		return errors.New("the drive is full")
	}
	return d.drive.write(name, content)
}

// An SD card that is missing a file has no setup script, not even the one from an earlier Write.
func TestIncompleteCardInstallsNothing(t *testing.T) {
	files := map[string][]byte{triggerFile: nil, "cistern/cistern_arm64.deb": nil, "cistern/site/users": nil}
	for space := range len(files) + 1 {
		d := mounted(t.TempDir())
		await.NoError(t, write(d, files))
		err := write(&fullDrive{d, space}, files)
		if _, missing := d.read(setupFile); err == nil || missing == nil {
			t.Errorf("space for %d files: got %v, and a setup script: %t", space, err, missing == nil)
		}
	}
}
