// Package card prepares a card with Raspberry Pi OS, so that its next boot installs the gateway without a network.
//
// It only adds files to the card's FAT partition, which every computer can write:
//
//	vendor-data                the trigger: cloud-init starts cistern/setup at each boot, if that exists
//	cistern/setup              installs and configures, then deletes the folder
//	cistern/cistern_ARCH.deb   the package, for each architecture
//	cistern/site/              the files for /etc/cistern
//
// Raspberry Pi Imager never writes vendor-data, so its settings stay. firmware/README.md has the reasons.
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

// trigger only queues a unit. A boothook runs before the system is up, and must not wait for it. The unit exists after the
// first installation.
const trigger = `#cloud-boothook
#!/bin/sh
[ ! -e /boot/firmware/cistern/setup ] || systemctl --no-block start cistern-card 2>/dev/null || systemd-run --no-block -u cistern-card sh /boot/firmware/cistern/setup
`

// Names on the FAT partition.
const (
	folder      = "cistern"
	setupFile   = folder + "/setup"
	triggerFile = "vendor-data"
	// UserDataFile has cloud-init's settings: user, SSH key, time zone.
	UserDataFile = "user-data"
)

// ErrWrongSystem means that cloud-init would not start the setup script.
var ErrWrongSystem = errors.New(`not the drive "bootfs" of Raspberry Pi OS with cloud-init: ` +
	"flash Raspberry Pi OS Lite (Trixie) of 24 November 2025 or later, not the legacy one, and plug the card in again")

// Content names the files for a card by their paths on this computer.
type Content struct {
	Packages  map[string]string // by Debian's architecture
	Site      map[string]string // by the name below /etc/cistern, with slashes
	UserData  string            // replaces the settings of Raspberry Pi Imager; "" for none
	Downgrade bool              // install the package also if the gateway has a newer one
}

// Write adds c to a card. place is the mounted FAT partition, or an image file of the whole card. It replaces the folder of an
// earlier Write. hasBooted reports whether the card seems to have booted without the trigger: cloud-init may then ignore it.
func Write(place string, c Content) (hasBooted bool, err error) {
	files, err := c.read()
	if err != nil {
		return false, err
	}
	d, err := openDrive(place)
	if err == nil {
		hasBooted, err = inspect(d)
	}
	if err == nil {
		err = write(d, files)
	}
	if err != nil {
		return false, fmt.Errorf("%s: %w", place, err)
	}
	return hasBooted, nil
}

// read returns the contents of all files but the setup script, by their names on the partition.
func (c *Content) read() (files map[string][]byte, err error) {
	paths, folded := map[string]string{}, map[string]string{}
	for arch, file := range c.Packages {
		paths[folder+"/cistern_"+arch+".deb"] = file
	}
	for name, file := range c.Site {
		if other, found := folded[strings.ToLower(name)]; found {
			return nil, fmt.Errorf("%s and %s are one name on the card, whose file system ignores case: rename one", name, other)
		}
		if !isValidName(name) {
			return nil, fmt.Errorf("%q can't be a name on the card: use letters, digits, and . _ - + @", name)
		}
		folded[strings.ToLower(name)], paths[folder+"/site/"+name] = name, file
	}
	if c.UserData != "" {
		paths[UserDataFile] = c.UserData
	}
	files = map[string][]byte{triggerFile: []byte(trigger)}
	if c.Downgrade {
		files[folder+"/downgrade"] = nil
	}
	for name, file := range paths {
		if files[name], err = os.ReadFile(file); err != nil {
			return nil, err
		}
	}
	if bytes.Contains(files[UserDataFile], []byte("ssh_authorized_keys")) {
		files["ssh"] = nil // Raspberry Pi OS starts its SSH server only with this file
	}
	return files, nil
}

// isValidName reports whether a path arrives unchanged. FAT removes dots and spaces at the end of a name, and Linux mounts it with
// another character set than UTF-8.
func isValidName(name string) bool {
	isInvalid := func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`\:*?"<>|[]`, r) }
	for part := range strings.SplitSeq(name, "/") {
		if strings.ContainsFunc(part, isInvalid) || strings.TrimRight(part, ". ") != part {
			return false
		}
	}
	return fs.ValidPath(name) && !strings.HasPrefix(path.Base(name), "._")
}

// inspect returns an error if the trigger would not work, or would replace a file of somebody else.
func inspect(d drive) (hasBooted bool, err error) {
	if _, err := d.read("meta-data"); errors.Is(err, fs.ErrNotExist) {
		return false, ErrWrongSystem
	} else if err != nil {
		return false, err
	}
	existing, _ := d.read(triggerFile)
	if len(existing) > 0 && !bytes.Contains(existing, []byte(setupFile)) {
		return false, fmt.Errorf("it has a file %s already: move its content to %s, and delete it", triggerFile, UserDataFile)
	}
	// The first boot removes the word "resize" from the kernel's command line.
	line, err := d.read("cmdline.txt")
	return len(existing) == 0 && err == nil && !slices.Contains(strings.Fields(string(line)), "resize"), nil
}

// write writes the setup script last. So a card that is pulled too early installs nothing.
func write(d drive, files map[string][]byte) error {
	if err := d.removeAll(folder); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := d.write(name, files[name]); err != nil {
			return err
		}
	}
	// Git for Windows may have changed the line breaks, which sh does not accept.
	return d.write(setupFile, bytes.ReplaceAll(setup, []byte("\r"), nil))
}
