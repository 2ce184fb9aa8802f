// Package card prepares a Raspberry Pi OS SD card so that its next boot installs the gateway, without needing
// a network.
//
// It only adds files to the SD card's FAT partition, which every operating system can write to:
//
//	vendor-data                the trigger: makes cloud-init run cistern/setup on every boot, if it exists
//	cistern/setup              installs and configures the gateway, then deletes the directory
//	cistern/cistern_ARCH.deb   the package, one per architecture
//	cistern/site/              the files for /etc/cistern
//
// Raspberry Pi Imager never writes vendor-data, so its customizations are preserved. See firmware/README.md
// for the rationale.
package card

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

//go:embed setup
var setup []byte

// trigger only queues a systemd unit, because a boothook runs before the system is up and must not wait for
// it. The unit exists once the package has been installed; until then a transient one is used.
const trigger = `#cloud-boothook
#!/bin/sh
[ ! -e /boot/firmware/cistern/setup ] || systemctl --no-block start cistern-card 2>/dev/null || systemd-run --no-block -u cistern-card sh /boot/firmware/cistern/setup
`

// Names on the FAT partition.
const (
	installDir  = "cistern"
	setupFile   = installDir + "/setup"
	triggerFile = "vendor-data"
	// UserDataFile holds the cloud-init configuration: user, SSH key, time zone.
	UserDataFile = "user-data"
)

// ErrWrongSystem means that the installed system has no cloud-init to run the setup script.
var ErrWrongSystem = errors.New(`not the "bootfs" drive of Raspberry Pi OS with cloud-init: ` +
	"flash Raspberry Pi OS Lite (Trixie) from 24 November 2025 or later, not the legacy image, and reinsert the SD card")

// Content lists the files to put on an SD card, as paths on this host.
type Content struct {
	Packages  map[string]string // keyed by Debian architecture
	Site      map[string]string // keyed by slash-separated path under /etc/cistern
	UserData  string            // replaces the customizations of Raspberry Pi Imager; "" for none
	Downgrade bool              // install the package even if the gateway has a newer version
}

// Write adds c to an SD card, replacing the directory from any earlier Write. place is either the mounted FAT
// partition or an image file of the whole SD card. hasBooted reports whether the SD card appears to have
// booted before it had the trigger, in which case cloud-init may ignore the trigger.
func Write(target string, c Content) (hasBooted bool, err error) {
	files, err := c.read()
	if err != nil {
		return false, err
	}
	d, err := openDrive(target)
	if err == nil {
		hasBooted, err = inspect(d)
	}
	if err == nil {
		err = write(d, files)
	}
	if err != nil {
		return false, fmt.Errorf("%s: %w", target, err)
	}
	return hasBooted, nil
}

// read returns the contents of every file except the setup script, keyed by name on the partition.
func (c *Content) read() (files map[string][]byte, err error) {
	paths := map[string]string{}
	folded := map[string]string{}
	for arch, file := range c.Packages {
		paths[installDir+"/cistern_"+arch+".deb"] = file
	}
	for name, file := range c.Site {
		if other, found := folded[strings.ToLower(name)]; found {
			return nil, fmt.Errorf("%s and %s collide on the SD card, whose file system ignores case: rename one", name, other)
		}
		if !isValidName(name) {
			return nil, fmt.Errorf("%q is not a valid file name on the SD card: use letters, digits, and . _ - + @", name)
		}
		folded[strings.ToLower(name)] = name
		paths[installDir+"/site/"+name] = file
	}
	if c.UserData != "" {
		paths[UserDataFile] = c.UserData
	}
	files = map[string][]byte{triggerFile: []byte(trigger)}
	if c.Downgrade {
		files[installDir+"/downgrade"] = nil
	}
	for name, file := range paths {
		if files[name], err = os.ReadFile(file); err != nil {
			return nil, err
		}
	}
	if bytes.Contains(files[UserDataFile], []byte("ssh_authorized_keys")) {
		files["ssh"] = nil // Raspberry Pi OS starts its SSH server only if this file exists
	}
	return files, nil
}

// isValidName reports whether a path survives the trip to the gateway unchanged. FAT strips trailing dots and
// spaces from a name, and Linux mounts it with a character set other than UTF-8.
func isValidName(name string) bool {
	isInvalid := func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`\:*?"<>|[]`, r) }
	for part := range strings.SplitSeq(name, "/") {
		if strings.ContainsFunc(part, isInvalid) || strings.TrimRight(part, ". ") != part {
			return false
		}
	}
	return fs.ValidPath(name) && !strings.HasPrefix(path.Base(name), "._")
}

// inspect returns an error if the trigger would not work or would overwrite someone else's file.
func inspect(d drive) (hasBooted bool, err error) {
	if _, err := d.read("meta-data"); errors.Is(err, fs.ErrNotExist) {
		return false, ErrWrongSystem
	} else if err != nil {
		return false, err
	}
	existing, _ := d.read(triggerFile)
	if len(existing) > 0 && !bytes.Contains(existing, []byte(setupFile)) {
		return false, fmt.Errorf("a %s file already exists: move its contents to %s and delete it", triggerFile, UserDataFile)
	}
	// The first boot removes the word "resize" from the kernel's command line.
	line, err := d.read("cmdline.txt")
	return len(existing) == 0 && err == nil && !slices.Contains(strings.Fields(string(line)), "resize"), nil
}

// write writes the setup script last, so that an SD card that is pulled too early installs nothing.
func write(d drive, files map[string][]byte) error {
	if err := d.removeAll(installDir); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := d.write(name, files[name]); err != nil {
			return err
		}
	}
	// Git for Windows may have converted the line endings to CRLF, which sh does not accept.
	return d.write(setupFile, bytes.ReplaceAll(setup, []byte("\r"), nil))
}
