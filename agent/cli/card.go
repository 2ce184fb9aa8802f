package cli

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/firmware/board"
	"cistern/firmware/card"
)

const cardHelp = `Card adds Cistern to an SD card with Raspberry Pi OS Lite. The next boot
installs the gateway, without needing a network, and deletes the keys from the
card's boot drive.

    $ cistern card new plant-7
    $ cistern card plant-7 --overlay plant-7/gateway-2.toml /media/anna/bootfs

Flash the card first; Raspberry Pi Imager sets user, WiFi, SSH and time zone.
DRIVE is then its drive "bootfs": /media/NAME/bootfs, /Volumes/bootfs or E:\.
DRIVE can also be an image file, which requires mtools.

Only these files are copied from SITE-DIR:

    cistern*.deb      the package: arm64, or armhf for a 32-bit system, or both
    cistern.toml      the config of all gateways, and the files it refers to
    user-data         replaces the Imager settings (cloud-init); optional
    *.nmconnection    WiFi or a modem (NetworkManager); optional

The --overlay file holds the options that differ between gateways, such as
hostname and address in [machine]. It becomes /etc/cistern/gateway.toml.

On the card of an installed gateway, the command changes the config and the
version, and preserves the records. If a boot fails, see cistern/log.txt on the
drive.
`

func newCard() *cobra.Command {
	var overlay, downgrade string
	c := &cobra.Command{
		Use:   "card SITE-DIR DRIVE",
		Short: "install a gateway on a Raspberry Pi OS SD card",
		Long:  cardHelp,
		Args:  arguments(2, 2, "a SITE-DIR and a DRIVE"),
		RunE:  func(c *cobra.Command, args []string) error { return writeCard(c, args[0], overlay, args[1], downgrade) },
	}
	globalString(c, "overlay", &overlay)
	c.Flags().StringVar(&downgrade, "downgrade", "", "accept this older `VERSION`")
	c.AddCommand(newCardNew(), newCardMachine())
	return c
}

func writeCard(c *cobra.Command, dir, overlay, drive, downgrade string) error {
	_, files, err := checkForCard(c, dir, overlay)
	if errors.Is(err, config.ErrNoFile) {
		return withHint(err, "`cistern card new DIR` creates a site directory")
	}
	if err != nil {
		return err
	}
	content := card.Content{Site: files}
	version, err := addDir(&content, dir)
	if err != nil {
		return err
	}
	if downgrade != "" && downgrade != version {
		return usageError("", "--downgrade names version %s, but %s has the package of %s", downgrade, dir, version)
	}
	content.Downgrade = downgrade != ""
	hasBooted, err := card.Write(drive, content)
	if err != nil {
		return err
	}
	var b strings.Builder
	writeLine(&b, "%s has version %s for %s, and: %s", drive, version,
		strings.Join(slices.Sorted(maps.Keys(content.Packages)), " and "), strings.Join(slices.Sorted(maps.Keys(files)), ", "))
	if content.UserData != "" {
		writeLine(&b, "%s replaces the settings of Raspberry Pi Imager, unless the card has booted before.", content.UserData)
	}
	if content.Packages["arm64"]+content.Packages["armhf"] == "" {
		writeLine(&b, "Warning: a Raspberry Pi needs the package for arm64 or armhf.")
	}
	if hasBooted {
		writeLine(&b, "Warning: this card seems to have booted without Cistern, and may ignore the files. If so, run on it:")
		b.WriteString("    sudo sh /boot/firmware/cistern/setup\n")
	}
	writeLine(&b, "Eject the card, and boot the gateway from it. Until then, anyone with the card can read these files.")
	return printf(c, "%s", b.String())
}

// checkForCard is "check --offline" for a site's directory. It prints the warnings, and returns the results of
// config.LoadForSDCard.
func checkForCard(c *cobra.Command, dir, overlay string) (config.Config, map[string]string, error) {
	conf, files, err := config.LoadForSDCard(dir, overlay)
	if err != nil {
		return conf, nil, err
	}
	warnings, err := check.Config(conf)
	if err != nil {
		return conf, nil, usageError("", "%s: %w", dir, err)
	}
	for _, w := range warnings {
		writeLine(c.ErrOrStderr(), "Warning: %s", w)
	}
	return conf, files, nil
}

// addDir adds the files in a site directory that the config does not refer to. It returns the version of the
// packages.
func addDir(content *card.Content, dir string) (version string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}
	content.Packages = map[string]string{}
	for _, e := range entries {
		switch name, path := e.Name(), filepath.Join(dir, e.Name()); {
		case name == card.UserDataFile:
			content.UserData = path
		case filepath.Ext(name) == ".nmconnection" && name[0] != '.':
			content.Site[name] = path
		case strings.HasPrefix(name, "cistern") && filepath.Ext(name) == ".deb":
			p, err := card.ReadPackage(path)
			if err != nil {
				return "", err
			}
			if version != "" && version != p.Version {
				return "", usageError("keep only one version there", "%s has the packages of versions %s and %s", dir, version, p.Version)
			}
			version = p.Version
			content.Packages[p.Architecture] = path
		}
	}
	if version == "" {
		return "", usageError("copy cistern_VERSION_arm64.deb into it, or the one for armhf if the system is 32-bit", "%s has no package", dir)
	}
	return version, nil
}

// newCardMachine returns the command that the setup script uses to check its files. SD cards written by other
// versions call it too.
func newCardMachine() *cobra.Command {
	return &cobra.Command{
		Use:    "machine DIR",
		Hidden: true,
		Args:   arguments(1, 1, "one DIR"),
		RunE: func(c *cobra.Command, args []string) error {
			conf, _, err := checkForCard(c, args[0], config.DefaultOverlay(filepath.Join(args[0], config.MainFile)))
			if err != nil {
				return err
			}
			return printf(c, "%s\n", conf.Machine.Variables(usesGPIO(&conf.Board)))
		},
	}
}

func usesGPIO(b *board.Config) bool {
	hasInput := b.PowerFail.Chip != "" || b.Button.Chip != ""
	hasLED := b.LED.Chip != "" || b.LED.Name != ""
	return hasInput || hasLED
}
