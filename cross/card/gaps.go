package main

import (
	"slices"

	"cistern/agent/config"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/users"
)

// sharedUser is the user that all devices of a site had in 0.10.0.
const sharedUser = "device"

// printGaps says what a site's directory lacks that a new one has. It changes nothing, since devices depend on these files.
func (c *command) printGaps(conf *config.Config, file *users.File) {
	var gaps []string
	if slices.Contains(file.Names(), sharedUser) {
		gaps = append(gaps, "Devices that share the user "+sharedUser+" can impersonate each other, and can't be revoked one by one.")
	}
	if conf.MQTT.ACLFile == "" || acl.Open(conf.MQTT.ACLFile).Permissions("any-device", "any-device").MayPublishAll("#") {
		gaps = append(gaps, "Every device may publish to the topics of all others. A new site has the ACL in cross/card/acl.")
	}
	if conf.Gateway.Site == defaultSiteDir {
		gaps = append(gaps, "Its name, "+defaultSiteDir+", was the default, so another site with the same Kafka may have it too.")
	}
	if len(gaps) == 0 {
		return
	}
	c.printf("Warning: the site in %s lacks what a new one has. See \"A site from 0.10.0\" in docs/guides/install.md.\n", c.site.dir)
	for _, gap := range gaps {
		c.printf("  %s\n", gap)
	}
}
