// Command card turns a freshly flashed Raspberry Pi OS card into a gateway. It builds the package, keeps the site's
// directory, and adds both to the card's boot drive. It needs only Go. In the root of the repository:
//
//	go run ./cross/card /media/anna/bootfs kafka.example.com:9092
//
// The site's first card forms the site by itself, and all later cards only join it. See docs/guides/install.md.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"cistern/agent/check"
)

const usage = `Usage: go run ./cross/card DRIVE [KAFKA] [FLAGS]

Adds a gateway to an SD card with Raspberry Pi OS Lite. Run it once for each
card of a site, and again on a card to change its config or its version.

DRIVE is the card's drive "bootfs": /media/NAME/bootfs, /Volumes/bootfs or E:\.
KAFKA is HOST:PORT, or several with commas. Only a site's first card needs it;
with --first, that one can be made without it too.

`

// options are the command's arguments and flags.
type options struct {
	drive     string
	brokers   []string // nil to keep those of the site
	site      string   // its directory
	name      string   // of the gateway; "" to choose one
	first     bool
	downgrade bool

	keepPasswords bool
}

func main() {
	c := command{out: os.Stdout, build: buildPackages, tryUpstream: check.Upstream, readReports: readReports}
	if err := c.run(os.Args[1:]); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "card:", err)
		os.Exit(1)
	}
}

func parseOptions(args []string, out io.Writer) (o options, err error) {
	flags := flag.NewFlagSet("card", flag.ContinueOnError)
	flags.StringVar(&o.site, "site", "~/"+defaultSiteDir, "the site's `DIRECTORY`; any other than the default also names the site")
	flags.StringVar(&o.name, "name", "", "the `NAME` of a new gateway, or of the one that this card replaces")
	flags.BoolVar(&o.first, "first", false, "start the site with this card, if no other card has its data")
	flags.BoolVar(&o.downgrade, "downgrade", false, "install this version even if the gateway has a newer one")
	flags.BoolVar(&o.keepPasswords, "keep-passwords", false, "confirm that the site's directory has no password that was revoked")
	flags.SetOutput(out)
	flags.Usage = func() {
		fmt.Fprint(out, usage)
		flags.PrintDefaults()
	}
	var operands []string
	for len(args) > 0 { // Parse stops at each operand, and flags may follow it
		if err := flags.Parse(args); err != nil {
			return o, err
		}
		if args = flags.Args(); len(args) > 0 {
			operands = append(operands, args[0])
			args = args[1:]
		}
	}
	if len(operands) < 1 || len(operands) > 2 {
		flags.Usage()
		return o, errors.New("want a DRIVE and a KAFKA address")
	}
	if len(operands) == 2 {
		o.brokers = strings.Split(strings.ReplaceAll(operands[1], ", ", ","), ",")
	}
	if o.drive, err = absolute(operands[0]); err != nil {
		return o, err
	}
	o.site, err = absolute(o.site)
	return o, err
}

// absolute also expands ~, which the shell does not do on Windows or in --site=~/plant.
func absolute(path string) (string, error) {
	rest, inHome := strings.CutPrefix(filepath.ToSlash(path), "~/")
	if !inHome {
		return filepath.Abs(path)
	}
	home, err := os.UserHomeDir()
	return filepath.Join(home, rest), err
}

// buildPackages builds the clone's version into dir, and returns the path of each architecture's package.
func buildPackages(dir string, architectures []string) (map[string]string, error) {
	const tool = "cross/packaging/makedeb"
	if _, err := os.Stat(tool); err != nil {
		return nil, errors.New("run this command in the top directory of the clone")
	}
	// A card has plenty of space, and gzip saves time both here and on the Pi.
	c := exec.Command("go", append([]string{"run", "-C", tool, ".", "-compression", "gzip", "-out", dir}, architectures...)...)
	c.Stderr = os.Stderr
	out, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("building the package: %w", err)
	}
	packages := map[string]string{}
	for i, file := range strings.SplitN(strings.TrimSpace(string(out)), "\n", len(architectures)) {
		packages[architectures[i]] = file
	}
	return packages, nil
}
