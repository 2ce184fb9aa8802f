// Package card prepares a Raspberry Pi OS SD card so that its next boot installs the gateway, without needing
// a network.
//
// It adds these files to the SD card's FAT partition, which every operating system can write to:
//
//	vendor-data                the trigger: makes cloud-init run cistern/setup on every boot, if it exists
//	cistern.json               which gateway of which site the card is; it stays after the installation
//	cistern/setup              installs and configures the gateway, then deletes the directory
//	cistern/cistern_ARCH.deb   the package
//	cistern/site/              the files for /etc/cistern
//	cistern/first.json         only on the card that starts a new site: see [Content]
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
	"path/filepath"
	"slices"
	"strings"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/textfile"
)

//go:embed setup
var setup []byte

// trigger only queues a systemd unit, because a boothook runs before the system is up and must not wait for
// it. The unit exists once the package has been installed; until then a transient one is used.
//
// The unit runs between two stages of cloud-init, so that they never change the same thing at once:
//   - after the network stage, which sets the host name, /etc/hosts and the user. Without a network it gives up in a minute.
//   - before the config stage, which may reboot, and so before the final stage, whose apt waits only 30 s for dpkg's lock.
//   - before avahi, which would announce the host name from Imager, although that may belong to another gateway.
const trigger = `#cloud-boothook
#!/bin/sh
[ ! -e /boot/firmware/cistern/setup ] || systemctl --no-block start cistern-card 2>/dev/null || systemd-run --no-block -u cistern-card \
	-p Type=oneshot -p 'After=cloud-init-network.service NetworkManager.service' -p 'Before=cloud-config.service avahi-daemon.service' \
	sh /boot/firmware/cistern/setup
`

// Names on the FAT partition.
const (
	installDir   = "cistern"
	setupFile    = installDir + "/setup"
	firstFile    = installDir + "/first.json"
	identityFile = "cistern.json"
	triggerFile  = "vendor-data"
)

// maxTextBytes limits each file on the partition that an operator has written.
const maxTextBytes = 32 << 20

// ErrWrongSystem means that a directory is not the boot drive of a system that can run the setup script.
var ErrWrongSystem = errors.New(`not the "bootfs" drive of Raspberry Pi OS with cloud-init: ` +
	"flash Raspberry Pi OS Lite (Trixie) from 24 November 2025 or later, not the legacy image, and reinsert the SD card")

// Identity says which gateway an SD card is. It is not secret.
type Identity struct {
	Site    string `json:"site"` // the fingerprint of the site key
	Gateway string `json:"gateway"`

	FirstOfSite bool `json:"first_of_site"`     // it was the site's first card, and its setup has not succeeded yet
	FirstOfName bool `json:"first_of_name"`     // it was the gateway's first card, and has not booted yet
	HasRun      bool `json:"has_run,omitempty"` // it may have run as that gateway

	// Token marks a card between [Drive.Begin] and the end of [Drive.Write]. It is random.
	Token string `json:"token,omitempty"`
}

// Drive is the mounted FAT partition of an SD card.
type Drive struct {
	Architectures []string // the Debian architectures that its system may have

	Identity Identity // from an earlier Write; zero after flashing

	// MayIgnoreTrigger reports whether the SD card appears to have booted before it had the trigger. cloud-init
	// may then have cached the missing file.
	MayIgnoreTrigger bool

	// LacksImagerSettings reports whether the SD card will boot for the first time without a user, SSH or WiFi. Either
	// the customization was skipped, or it was entered in Raspberry Pi Imager 1. That version does not know the
	// settings format of current images, and silently writes nothing but a WiFi country, so the two look the same.
	LacksImagerSettings bool

	dir string
}

// Open inspects the drive that is mounted at dir, and changes nothing. It returns [ErrWrongSystem] or another
// error if the trigger would not work, or would overwrite someone else's file.
func Open(dir string) (*Drive, error) {
	info, err := os.Stat(dir)
	if err != nil {
		return nil, errors.Unwrap(err) // drop the path, which the caller adds
	}
	if !info.IsDir() {
		return nil, errors.New(`not a directory: flash the SD card, reinsert it, and pass the path of its drive "bootfs"`)
	}
	d := &Drive{dir: dir}
	kernelLine, err := os.ReadFile(d.path("cmdline.txt"))
	if errors.Is(err, fs.ErrPermission) {
		return nil, err
	}
	if err != nil || !d.has("meta-data") {
		return nil, ErrWrongSystem
	}
	existing, _ := os.ReadFile(d.path(triggerFile))
	if len(existing) > 0 && !bytes.Contains(existing, []byte(setupFile)) {
		return nil, fmt.Errorf("a %s file already exists: move its contents to user-data and delete it", triggerFile)
	}
	if err := atomicfile.ReadJSON(d.path(identityFile), &d.Identity); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is damaged: %w", identityFile, err)
	}
	// The first boot removes the word "resize" from the kernel's command line.
	hasBooted := !slices.Contains(strings.Fields(string(kernelLine)), "resize")
	d.MayIgnoreTrigger = hasBooted && len(existing) == 0
	d.LacksImagerSettings = !hasBooted && !d.hasSettings()
	// The setup script deletes its files. After an interrupted Write they are missing too, and a boot installs nothing.
	if isInterrupted := d.Identity.Token != ""; !isInterrupted && d.Identity != (Identity{}) {
		d.Identity.HasRun = d.Identity.HasRun || hasBooted || !d.has(setupFile)
		d.Identity.FirstOfSite = d.Identity.FirstOfSite && d.has(firstFile)
	}
	d.Identity.FirstOfName = d.Identity.FirstOfName && !d.Identity.HasRun
	d.Architectures = d.architectures()
	return d, nil
}

// path returns the path on this host for a slash-separated name on the partition.
func (d *Drive) path(name string) string { return filepath.Join(d.dir, filepath.FromSlash(name)) }

func (d *Drive) has(name string) bool {
	_, err := os.Stat(d.path(name))
	return err == nil
}

// hasSettings reports whether user-data has more than the image's comments, or a user was set up without Imager.
func (d *Drive) hasSettings() bool {
	userData, _ := ReadUserData(d.dir) // Write reports an error
	for line := range strings.Lines(string(userData)) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			return true
		}
	}
	return d.has("userconf.txt") || d.has("userconf")
}

// architectures tells the system by its kernels. A 32-bit image has the 64-bit kernel too.
func (d *Drive) architectures() []string {
	switch {
	case d.has("kernel.img") || d.has("kernel7.img"):
		return []string{"armhf"}
	case d.has("kernel8.img"):
		return []string{"arm64"}
	}
	return []string{"arm64", "armhf"}
}

// Content is what to put on an SD card. Its maps name files on this host.
type Content struct {
	Identity  Identity
	Packages  map[string]string // keyed by Debian architecture
	Site      map[string]string // text files, keyed by slash-separated path under /etc/cistern
	Downgrade bool              // install the package even if the gateway has a newer version
	// First becomes site.json in the data directory. It allows a gateway that has no site to start a new
	// one, once. It is nil for a card that joins a site.
	First []byte
}

// Begin stores an identity with a token, and changes nothing else. If Write is interrupted, the next Open finds it.
func (d *Drive) Begin(id Identity) error { return atomicfile.WriteJSON(d.path(identityFile), id) }

// Write adds c to the SD card, replacing the directory from any earlier Write. If it fails, the next boot
// installs nothing.
func (d *Drive) Write(c Content) error {
	files, err := c.read()
	if err != nil {
		return err
	}
	if err := d.repairUserData(); err != nil {
		return err
	}
	c.Identity.Token = ""
	if err := d.replace(files, c.Identity); err != nil {
		_ = os.RemoveAll(d.path(installDir)) // it may have keys; err is the cause if this fails too
		return err
	}
	return nil
}

// read returns the contents of every file except the setup script and the identity, keyed by name on the partition.
func (c *Content) read() (files map[string][]byte, err error) {
	files = map[string][]byte{triggerFile: []byte(trigger)}
	for arch, file := range c.Packages {
		if files[installDir+"/cistern_"+arch+".deb"], err = os.ReadFile(file); err != nil {
			return nil, err
		}
	}
	folded := map[string]string{}
	for name, file := range c.Site {
		if other, found := folded[strings.ToLower(name)]; found {
			return nil, fmt.Errorf("%s and %s collide on the SD card, whose file system ignores case: rename one", name, other)
		}
		if !isValidName(name) {
			return nil, fmt.Errorf("%q is not a valid file name on the SD card: use letters, digits, and . _ - + @", name)
		}
		folded[strings.ToLower(name)] = name
		// NetworkManager, and the operator's tools on the gateway, can't read what Windows writes.
		if files[installDir+"/site/"+name], err = textfile.Read(file, maxTextBytes); err != nil {
			return nil, err
		}
	}
	if c.First != nil {
		files[firstFile] = c.First
	}
	if c.Downgrade {
		files[installDir+"/downgrade"] = nil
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

// replace writes the setup script after the files that it needs, so that an SD card that is pulled too early installs nothing.
func (d *Drive) replace(files map[string][]byte, id Identity) error {
	if err := os.RemoveAll(d.path(installDir)); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := d.write(name, files[name]); err != nil {
			return err
		}
	}
	if err := d.write(setupFile, setup); err != nil {
		return err
	}
	return atomicfile.WriteJSON(d.path(identityFile), id)
}

func (d *Drive) write(name string, content []byte) error {
	if err := atomicfile.MkdirAll(d.path(path.Dir(name)), 0o700); err != nil {
		return err
	}
	return atomicfile.WriteBytes(d.path(name), content)
}
