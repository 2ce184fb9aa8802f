package main

import (
	"fmt"
	"path/filepath"
	"slices"

	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/config"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/human"
	"cistern/gossip/base/sys"
)

// checkUsers returns an error if the card could bring back a revoked password, and says what keeps devices from being
// isolated.
func (c *command) checkUsers(conf *config.Config) error {
	if c.hasCurrentUsers(conf) {
		if err := checkNameIsFree(conf.Gateway.Site, c.site.dir, c.site.fingerprints); err != nil {
			return err
		}
	}
	file, err := users.Open(conf.MQTT.PasswordFile)
	if err != nil {
		return err
	}
	if err := c.checkRevocations(conf, file); err != nil {
		return err
	}
	c.printGaps(conf, file)
	return nil
}

// checkNameIsFree returns an error if this computer has another site with that name. They would get each other's users.
// fingerprints are those of the keys in dir.
func checkNameIsFree(name, dir string, fingerprints []string) error {
	file := cardusers.Find(name)
	if file == "" || sys.SameFile(filepath.Dir(file), dir) {
		return nil
	}
	other, err := openSiteDir(filepath.Dir(file))
	if err != nil || slices.ContainsFunc(other.fingerprints, func(f string) bool { return slices.Contains(fingerprints, f) }) {
		return nil // it is gone, or dir is a copy of it
	}
	return fmt.Errorf("the site in %s has the name %s too: pass that directory with --site, or give this site another name", other.dir, name)
}

// checkRevocations returns an error if the card starts the site again with passwords that may have been revoked. A card
// that joins its site learns of revocations there.
func (c *command) checkRevocations(conf *config.Config, file *users.File) error {
	hasRun := !c.site.isUnused() && !c.drive.Identity.FirstOfSite
	startsAgain := c.first && hasRun
	if !startsAgain || c.keepPasswords || len(file.Names()) == 0 {
		return nil
	}
	path := conf.MQTT.PasswordFile
	var reason string
	switch {
	case !cardusers.IsCurrent(path):
		reason = "this directory may have missed changes to them"
	case len(conf.Site.Operators) != 1:
		reason = "others can change them too"
	default:
		return nil
	}
	return fmt.Errorf("--first starts the site with the users in %s (%s), but %s, so a revoked password could work again.\n"+
		"For each user that was removed, or got a new password, run one of these. Then repeat this command with --keep-passwords.\n"+
		"    go run ./agent/cistern user remove NAME --file %[4]s\n    go run ./agent/cistern user add NAME --generate --file %[4]s",
		path, human.Names(file.Names()), reason, quote(path))
}

// hasCurrentUsers reports whether the site's password file is known to have all changes made on this computer.
func (c *command) hasCurrentUsers(conf *config.Config) bool {
	path := conf.MQTT.PasswordFile
	return path != "" && (c.keepPasswords || cardusers.IsCurrent(path))
}

// registerUsers makes `cistern user` keep the site's password file current, also if the site has moved or has a new name.
func (c *command) registerUsers(conf *config.Config) error {
	if !c.hasCurrentUsers(conf) {
		return nil
	}
	return cardusers.Register(conf.Gateway.Site, conf.MQTT.PasswordFile, conf.Site.KeyFile)
}
