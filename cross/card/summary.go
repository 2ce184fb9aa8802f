package main

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/site/setup"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/human"
	"cistern/gossip/base/textfile"
	"cistern/gossip/metadata"
)

// address returns the name or the static address at which the gateway can be reached.
func (c *command) address(conf *config.Config) string {
	if static, err := netip.ParsePrefix(conf.Machine.Address); err == nil {
		return static.Addr().String()
	}
	return c.name + ".local"
}

// printSummary says what the card will do, and how to use its gateway.
func (c *command) printSummary(conf *config.Config) {
	if c.startsSite { // not before: a copy with unusedFile could start the site again
		operatorKey, _ := operator.DefaultPath()
		c.printf("\nYou need the site's directory for every later card, and your operator key to manage it.\n")
		c.printf("Keep a copy of both in a safe place:\n    %s\n    %s\n", c.site.dir, operatorKey)
	}
	c.printf("\nThe card is the gateway %s of the site %s. Its address is %s.\n", c.name, conf.Gateway.Site, c.address(conf))
	c.printUpstream(conf)
	c.printRole(conf)
	if c.drive.MayIgnoreTrigger {
		c.printf("Warning: the card seems to have booted without Cistern, and may ignore the new files. If so, run on it:\n")
		c.printf("    sudo sh /boot/firmware/cistern/setup\n")
	}
	if c.drive.LacksImagerSettings {
		c.printf("Warning: the card has no user, SSH or WiFi. Raspberry Pi Imager 1 can't set them on this system, and does not\n")
		c.printf("say so. The gateway works on a cable without them. Otherwise flash the card with Imager 2, and add %s.\n", c.flagsAfterFlashing())
	}
	c.printf("Eject it, and boot the Pi from it. Anyone with the card can read the site's keys.\n\n")
	c.printPublish(conf)
	c.printWebUI(conf)
	c.printAddDevice(conf)
	if len(conf.Uplink.Kafka.Brokers) > 0 {
		c.printf("Check that Kafka has every reading:\n    go run ./agent/cistern verify --config %s\n", quote(c.site.path(config.MainFile)))
	}
	if len(c.otherGateways()) >= 2 {
		c.printFailover(conf)
	}
}

// flagsAfterFlashing returns the flags with which a new card takes this one's place.
func (c *command) flagsAfterFlashing() string {
	if c.startsSite {
		return "--name " + c.name + " --first"
	}
	return "--name " + c.name
}

func (c *command) printUpstream(conf *config.Config) {
	if stream, _ := conf.Stream(metadata.DefaultStream); conf.TopicOf(stream) != "" {
		c.printf("Its records go to the Kafka topic %s.\n", conf.TopicOf(stream))
	}
	switch {
	case c.upstreamFailed:
		c.printf("The check above has failed. If the gateway fails in the same way, its records wait on the card.\n")
	case conf.Uplink.Upstream() == config.UpstreamNone:
		c.printf("It has no upstream yet. To add one, repeat this command with Kafka's address.\n")
	}
	if conf.Uplink.Upstream() == config.UpstreamKafka && conf.Downlink.Topic == "" {
		c.printf("The site can't be managed through Kafka. To allow that, add these lines to the end of %s,\n", c.site.path(config.MainFile))
		c.printf("and prepare all of its cards again:\n    [downlink]\n    topic = %q\n", config.DefaultCommandTopic)
	}
}

func (c *command) printRole(conf *config.Config) {
	others := c.otherGateways()
	switch {
	case c.startsSite && !c.isFirstOfSite:
		c.printRestart(conf)
		if len(others) > 0 {
			c.printf("If another card still has the site's data (%s), there would be two sites: in that case,\n", human.Names(others))
			c.printf("repeat this command without --first before you boot it.\n")
		}
	case c.startsSite:
		c.printf("It works by itself. For failover, make two more cards with this command.\n")
	case c.drive.Identity.HasRun:
		c.printf("It gets this config and version at its next boot, and keeps its records.\n")
		c.printf("Whatever you have set with `cistern config` still overrides these files.\n")
	case len(others) == 0:
		c.printf("It will NOT work yet: it waits for a site, and knows no other gateway. If it replaces the only\ngateway, repeat this command with --first.\n")
	default:
		c.printf("It joins the site as soon as it finds %s, and serves no devices before that.\n", human.Names(others))
		if len(others) == 1 {
			c.printf("Automatic failover needs a third card. To replace the primary of two, see docs/guides/replace.md.\n")
		}
		c.printf("If no other card has the site's data any more, repeat this command with --first.\n")
	}
}

// printRestart says what a site has when --first starts it again.
func (c *command) printRestart(conf *config.Config) {
	names := "none"
	if file, err := users.Open(conf.MQTT.PasswordFile); err == nil && len(file.Names()) > 0 {
		names = human.Names(file.Names())
	}
	if c.drive.Identity.HasRun {
		c.printf("If the gateway still has its data, --first changes nothing. Otherwise:\n")
	}
	c.printf("It starts the site again, with the config, the ACL and the users (%s) in %s.\n", names, c.site.dir)
	c.printf("It lacks changes that were made on a gateway or from another directory, also those to the ACL. Repeat them, or run `cistern restore` with a backup.\n")
}

// printPublish prefers a listener with TLS.
func (c *command) printPublish(conf *config.Config) {
	var secure, plain string // the flags for a listener, and a port
	for _, l := range slices.Backward(conf.MQTT.Listeners) {
		_, port, _ := net.SplitHostPort(l.Address) // the config is valid
		switch {
		case l.Loopback() || l.WebSocket || l.NeedsCertificate():
		case l.CertFile == "":
			plain = port
		case c.site.usesCA(l.CertFile):
			secure = "-p " + port + " --cafile " + quote(c.site.path(caFile))
		default:
			secure = "-p " + port + " --cafile CA_FILE"
		}
	}
	user, password := c.site.login(conf, firstDevice)
	publish := func(listener string) {
		c.printf("Publish a reading:\n    mosquitto_pub -h %s %s -u %s -P %s -q 1 -t %[3]s/temp -m 21.5\n", c.address(conf), listener, user, password)
	}
	switch {
	case secure != "" && plain != "":
		publish(secure)
		c.printf("  A sensor without TLS can use port %s, where others on the network can read its password.\n", plain)
	case secure != "":
		publish(secure)
	case plain != "":
		publish("-p " + plain)
	}
}

func (c *command) printWebUI(conf *config.Config) {
	_, port, err := net.SplitHostPort(conf.Status.HTTP)
	if err != nil || admission.IsLoopback(conf.Status.HTTP) {
		return // the operator has closed it
	}
	user, password := c.site.login(conf, adminUser)
	c.printf("Open the web UI, and log in as %s with the password %s:\n    https://%s:%s\n", user, password, c.address(conf), port)
	if c.site.usesCA(conf.Status.CertFile) {
		c.printf("  Your browser warns until you import the CA, %s.\n", c.site.path(caFile))
	}
}

// printAddDevice prints the command that gives a device its own password and topics.
func (c *command) printAddDevice(conf *config.Config) {
	c.printf("Give each device its own user; see docs/guides/devices.md:\n")
	c.printf("    go run ./agent/cistern user add NAME --generate --gateway %s --key-file %s\n", c.address(conf), quote(c.site.path(setup.KeyFile)))
}

// printFailover says how devices can follow a failover. The site can't choose an address by itself, since that might
// be in the DHCP server's range.
func (c *command) printFailover(conf *config.Config) {
	c.printf("\nDevices that connect to one gateway stop when it does. ")
	if vip := conf.Site.VIP(); vip.IsValid() {
		c.printf("Connect them to the virtual IP, %s.\n", vip.Addr())
		return
	}
	c.printf("Once the cards have booted, give the site a\nvirtual IP, unless it has one. ADDRESS must be unused, in the Pis' network, and outside the DHCP range:\n")
	c.printf("    go run ./agent/cistern config set site.virtual_ip=ADDRESS/24 --gateway %s --key-file %s\n", c.address(conf), quote(c.site.path(setup.KeyFile)))
	c.printf("Then connect your devices to %s, its name in mDNS and in the certificates.\n", conf.VIPName())
	c.printf("A device without mDNS connects to ADDRESS, and with TLS expects that name.\n")
}

// login returns a user that the site was created with, or placeholders if its password no longer works.
func (s *siteDir) login(conf *config.Config, name string) (user, password string) {
	text, _ := textfile.Read(s.path(name+passwordSuffix), users.MaxFileBytes)
	password = strings.TrimSpace(string(text))
	file, err := users.Watch(conf.MQTT.PasswordFile)
	if err != nil || users.NewVerifier(file).Authenticate(context.Background(), netip.Addr{}, name, []byte(password)) != nil {
		return "USER", "PASSWORD"
	}
	return name, password
}

// quote protects the spaces in a path, in the shells of Unix and of Windows alike.
func quote(path string) string {
	if strings.Contains(path, " ") {
		return `"` + path + `"`
	}
	return path
}
