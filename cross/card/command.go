package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/rollout/dispatch"
	gatewaysite "cistern/agent/site"
	"cistern/bridge/drain/preflight"
	"cistern/firmware/card"
	"cistern/gossip/base/human"
	"cistern/gossip/base/sys"
)

// command prepares one card. Tests replace its slow steps.
type command struct {
	out         io.Writer
	build       func(dir string, architectures []string) (packages map[string]string, err error)
	tryUpstream func(context.Context, config.Config) (preflight.Report, error)
	readReports func(*dispatch.Site)

	options
	drive *card.Drive
	site  *siteDir
	ca    *tls.Certificate // nil if the config has no use for it

	upstreamFailed bool
	isFirstOfSite  bool // no card of the site has run before
	startsSite     bool
}

// run checks everything that it can before it changes the card.
func (c *command) run(args []string) (err error) {
	if c.options, err = parseOptions(args, c.out); err != nil {
		return err
	}
	unlock := c.awaitTurn()
	defer unlock()
	if c.drive, err = card.Open(c.options.drive); err != nil {
		return fmt.Errorf("%s: %w", c.options.drive, err)
	}
	if err := errors.Join(checkBrokers(c.brokers), checkName(c.name), checkUserData(c.options.drive)); err != nil {
		return err
	}
	if err := c.openSite(); err != nil {
		return err
	}
	if err := c.chooseName(); err != nil {
		return err
	}
	if err := c.settleChanges(); err != nil {
		return err
	}
	if err := c.updateBrokers(); err != nil {
		return err
	}
	conf, err := c.checkConfig()
	if err != nil {
		return err
	}
	if err := c.checkUsers(&conf); err != nil {
		return err
	}
	if err := c.checkUpstream(conf); err != nil {
		return err
	}
	scratch, err := os.MkdirTemp("", "cistern-card-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	c.printf("Building the package for %s. The first time, this takes a few minutes.\n", strings.Join(c.drive.Architectures, " and "))
	packages, err := c.build(scratch, c.drive.Architectures)
	if err != nil {
		return err
	}
	if err := c.writeCard(packages); err != nil {
		return err
	}
	if err := c.registerUsers(&conf); err != nil {
		return err
	}
	if err := c.site.keepPackages(packages); err != nil {
		return err
	}
	c.printSummary(&conf)
	return nil
}

// awaitTurn waits for other runs in this clone, which would choose the same name, or create the same site. It locks the
// current directory, since the site's may not exist yet. Windows and some file systems have no such locks.
func (c *command) awaitTurn() (unlock func()) {
	clone, err := os.Open(".")
	if err != nil {
		return func() {}
	}
	if errors.Is(sys.TryLock(clone), syscall.EWOULDBLOCK) {
		c.printf("Waiting for another run of this command.\n")
		_ = sys.Lock(clone)
	}
	return func() { clone.Close() }
}

func (c *command) printf(format string, args ...any) { fmt.Fprintf(c.out, format, args...) }

// openSite opens the site's directory, or creates it. It rejects a card of another site, since the cause is
// usually a wrong or forgotten --site.
func (c *command) openSite() (err error) {
	dir := c.options.site
	if rest, err := filepath.Rel(c.options.drive, dir); err == nil && filepath.IsLocal(rest) {
		return fmt.Errorf("the site's directory %s has secrets that must not stay on the card: pass another --site", dir)
	}
	errOtherSite := fmt.Errorf("this card is the gateway %s of another site than %s: pass that site's directory with --site, "+
		"or flash the card again, which erases its records. "+
		"If you have only rotated the site key, delete cistern.json from the card, and add --name %[1]s", c.drive.Identity.Gateway, dir)
	if !isSiteDir(dir) {
		if c.wasPrepared() {
			return errOtherSite
		}
		if err := c.createSite(); err != nil {
			return err
		}
	}
	if c.site, err = openSiteDir(dir); err != nil {
		return err
	}
	if c.wasPrepared() && !slices.Contains(c.site.fingerprints, c.drive.Identity.Site) {
		return errOtherSite
	}
	mayBeLaterCard := c.brokers == nil || c.name != ""
	if c.site.isUnused() && mayBeLaterCard && !c.first {
		return fmt.Errorf("the site in %s has no card yet: to start it with this one, add --first. "+
			"If the site is running, and this is an early copy of its directory, delete %s", dir, c.site.path(unusedFile))
	}
	return nil
}

// wasPrepared reports whether this command has run on the card since it was flashed.
func (c *command) wasPrepared() bool { return c.drive.Identity != card.Identity{} }

func (c *command) createSite() error {
	dir := c.options.site
	isWithoutKafka := c.first && c.name == "" // with --name, it is the command for a site's only card
	if c.brokers == nil && !isWithoutKafka {  // a mistyped --site must not start a second site
		return fmt.Errorf("%s has no site yet: add Kafka's address, such as kafka.example.com:9092, or pass your site's directory with --site. "+
			"To start a site without Kafka, pass --first and no --name", dir)
	}
	if c.name != "" && !c.first { // it may be a replacement, made on another computer
		return fmt.Errorf("%s has no site yet. If this card is for an existing site, pass that site's directory with --site; "+
			"to start a new site with %s, add --first", dir, c.name)
	}
	name, err := createSiteDir(dir, c.brokers)
	if err != nil {
		return err
	}
	c.printf("Created the site %s in %s.\n", name, dir)
	if name == siteName(dir) {
		c.printf("No other site with the same Kafka may have that name.\n")
	}
	return nil
}

// chooseName sets the gateway's name. A card keeps the name that it has. Only --name reuses the name of another
// card: Imager remembers its settings, so all cards of a site often come with the same host name.
func (c *command) chooseName() error {
	c.name = strings.ToLower(c.name)
	own := c.drive.Identity.Gateway
	wanted := imagerHostname(c.options.drive)
	switch {
	case c.drive.Identity.HasRun && cmp.Or(c.name, own) != own:
		return fmt.Errorf("this card is the gateway %s, and can't be renamed: omit --name, or flash the card again, which erases its records", own)
	case c.name != "":
	case c.wasPrepared():
		c.name = own
		return checkName(own)
	case wanted == "":
		c.name = c.site.unusedName()
	case slices.Contains(c.site.gateways, wanted):
		c.name = c.site.unusedName()
		c.printf("The site already has a gateway %s, so this card gets the host name %s.\n", wanted, c.name)
		c.printf("If it replaces that gateway, repeat this command with --name %s.\n", wanted)
	default:
		c.name = wanted
	}
	return nil
}

// abandonedName returns the name that only this card had, if it now gets another one, and otherwise "".
func (c *command) abandonedName() string {
	if before := c.drive.Identity; before.FirstOfName && before.Gateway != c.name {
		return before.Gateway
	}
	return ""
}

// otherGateways returns the names of the site's other cards.
func (c *command) otherGateways() []string {
	return slices.DeleteFunc(slices.Clone(c.site.gateways), func(name string) bool { return name == c.name || name == c.abandonedName() })
}

// updateBrokers adds Kafka's address, or corrects it while the site has no other card. After that, a different address
// is more likely to mean a different site.
func (c *command) updateBrokers() error {
	if c.brokers == nil {
		return nil
	}
	conf, _, err := c.site.load(c.name)
	if err != nil {
		return err
	}
	current := conf.Uplink.Kafka.Brokers
	if slices.Equal(current, c.brokers) {
		return nil
	}
	others := c.otherGateways()
	if len(others) > 0 && conf.Uplink.Upstream() != config.UpstreamNone {
		return fmt.Errorf("the site of %s has the Kafka address %q. To add this card to it, omit the address; for another site, pass another --site; "+
			"to change the address, edit %s", human.Names(others), strings.Join(current, ","), c.site.path(config.MainFile))
	}
	c.printf("Changed Kafka's address to %s.\n", strings.Join(c.brokers, ","))
	if len(others) > 0 {
		c.printf("Repeat this command on the other cards too: %s.\n", human.Names(others))
	}
	return c.site.setBrokers(c.brokers)
}

// checkAddress returns an error if another card of the site has the same static address.
func (c *command) checkAddress(conf *config.Config) error {
	own, err := netip.ParsePrefix(conf.Machine.Address)
	if err != nil {
		return nil // DHCP
	}
	for _, name := range c.otherGateways() {
		other, _, _ := c.site.load(name) // an error shows when that card is made
		if theirs, _ := netip.ParsePrefix(other.Machine.Address); theirs.Addr() == own.Addr() {
			return fmt.Errorf("%s has the address %s too: change it in %s or %s", name, own.Addr(), c.site.overlay(c.name), c.site.overlay(name))
		}
	}
	return nil
}

// checkConfig checks the gateway's config, prints its warnings, and opens the CA if the card needs a certificate.
func (c *command) checkConfig() (config.Config, error) {
	conf, files, err := c.site.load(c.name)
	if err != nil {
		return conf, err
	}
	if cmp.Or(conf.Machine.Hostname, c.name) != c.name {
		return conf, fmt.Errorf("%s: hostname must stay %q; name a new gateway with --name", c.site.overlay(c.name), c.name)
	}
	withoutVIP := conf
	withoutVIP.Site.Address = "" // the check would look for its network on this computer
	warnings, err := check.Config(withoutVIP)
	if err := cmp.Or(err, checkHostNames(&conf), c.checkAddress(&conf)); err != nil {
		return conf, fmt.Errorf("%s: %w", c.site.dir, err)
	}
	for _, w := range warnings {
		c.printf("Warning: %s\n", w)
	}
	if c.site.usesCA(files[certFile]) {
		c.ca, err = c.openCA()
	}
	return conf, err
}

// writeCard writes the card in three steps, so that it can be repeated after an interruption at any point. The card
// gets its name and a token. Then the site's directory records both, so that no other card gets that name, or starts
// the site too. Only then does the card get the files that make it a gateway.
func (c *command) writeCard(packages map[string]string) (err error) {
	before := c.drive.Identity
	isNewName := !slices.Contains(c.site.gateways, c.name)
	identity := card.Identity{
		Site:        c.site.fingerprints[0],
		Gateway:     c.name,
		FirstOfSite: before.FirstOfSite,
		FirstOfName: isNewName || (before.FirstOfName && before.Gateway == c.name),
		HasRun:      before.HasRun,
		Token:       cmp.Or(before.Token, rand.Text()),
	}
	if err := c.drive.Begin(identity); err != nil {
		return err
	}
	defer func() { c.site.endClaim(identity.Token, err == nil) }()
	if err := c.site.register(c.name); err != nil {
		return err
	}
	hasClaim, err := c.site.claimFirst(identity.Token)
	if err != nil {
		return err
	}
	identity.FirstOfSite = identity.FirstOfSite || hasClaim
	c.isFirstOfSite = identity.FirstOfSite
	c.startsSite = c.isFirstOfSite || c.first

	content := card.Content{Identity: identity, Packages: packages, Downgrade: c.downgrade}
	if content.Site, err = c.siteFiles(); err != nil {
		return err
	}
	book := gatewaysite.AddressBook{Key: identity.Site, Expect: new(1)}
	restartsSite := c.startsSite && !c.isFirstOfSite && !before.HasRun // it has run before, and the card has none of its data
	if restartsSite {
		book.Restarted = time.Now().UTC()
	}
	if c.startsSite {
		if content.First, err = json.Marshal(book); err != nil {
			return err
		}
	}
	if err := c.drive.Write(content); err != nil {
		return err
	}
	if name := c.abandonedName(); name != "" {
		c.site.forget(name)
	}
	if restartsSite {
		return c.forgetChanges()
	}
	return nil
}

// siteFiles returns the files for [card.Content.Site].
func (c *command) siteFiles() (map[string]string, error) {
	conf, files, err := c.site.load(c.name)
	if err != nil {
		return nil, err
	}
	profiles, _ := fs.Glob(os.DirFS(c.site.dir), "[^.]*.nmconnection") // the pattern is valid
	for _, name := range profiles {
		files[name] = c.site.path(name)
	}
	// A profile for one gateway may have its private key. firmware/card/setup knows the name that it gets on the card.
	own := filepath.Join(c.site.path(gatewaysDir), c.name+".nmconnection")
	if _, err := os.Lstat(own); !errors.Is(err, fs.ErrNotExist) {
		files["cistern-gateway.nmconnection"] = own
	}
	if c.ca == nil {
		return files, nil
	}
	return files, c.addCertificate(&conf, files)
}
