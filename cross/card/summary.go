package main

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strings"

	"cistern/agent/config"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/human"
)

// printSummary says what the card will do, and how to use its gateway.
func (c *command) printSummary(conf *config.Config) {
	host := c.name + ".local"
	if static, err := netip.ParsePrefix(conf.Machine.Address); err == nil {
		host = static.Addr().String()
	}
	if c.startsSite { // not before: a copy with unusedFile could start the site again
		operatorKey, _ := operator.DefaultPath()
		c.printf("\nYou need the site's directory for every later card, and your operator key to manage it.\n")
		c.printf("Keep a copy of both in a safe place:\n    %s\n    %s\n", c.site.dir, operatorKey)
	}
	c.printf("\nThe card is the gateway %s of the site %s. Its address is %s.\n", c.name, conf.Gateway.Site, host)
	c.printRole()
	if c.drive.MayIgnoreTrigger {
		c.printf("Warning: the card seems to have booted without Cistern, and may ignore the new files. If so, run on it:\n")
		c.printf("    sudo sh /boot/firmware/cistern/setup\n")
	}
	c.printf("Eject it, and boot the Pi from it. Anyone with the card can read the site's keys.\n")
	user, password := c.site.deviceLogin(conf)
	if port := plainMQTTPort(conf); port != "" {
		c.printf("\nPublish a reading:\n    mosquitto_pub -h %s -p %s -u %s -P %s -q 1 -t plant/temp -m 21.5\n", host, port, user, password)
	}
	c.printWebUI(conf, host)
	if len(conf.Uplink.Kafka.Brokers) > 0 {
		c.printf("Check that Kafka has every reading:\n    go run ./agent/cistern verify --config %s\n", quote(c.site.path(config.MainFile)))
	}
}

func (c *command) printRole() {
	others := c.otherGateways()
	switch {
	case c.first && len(others) > 0:
		c.printf("It starts the site again. If another card still has the site's data (%s), there would be\n", human.Names(others))
		c.printf("two sites: in that case, repeat this command without --first before you boot it.\n")
	case c.startsSite:
		c.printf("It works by itself. Two more cards from this command make the site fault-tolerant.\n")
	case c.drive.IsInstalled:
		c.printf("It gets this config and version at its next boot, and keeps its records.\n")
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

func (c *command) printWebUI(conf *config.Config, host string) {
	listen, port, err := net.SplitHostPort(conf.Status.HTTP)
	if err != nil {
		return // the web UI is off
	}
	if !admission.IsLoopback(conf.Status.HTTP) {
		c.printf("Open the web UI, and log in as the same user:\n    https://%s:%s\n", host, port)
		return
	}
	scheme := "http"
	if conf.Status.CertFile != "" {
		scheme = "https"
	}
	c.printf("Open the web UI at %s://localhost:%s while this runs, and log in as the same user:\n", scheme, port)
	c.printf("    ssh -N -L %s:%s %s@%s\n", port, net.JoinHostPort(listen, port), c.imager.login(), host)
	c.printf("  Without SSH: enable http in %s, and repeat this command.\n", c.site.path(config.MainFile))
}

// plainMQTTPort returns the port of a listener on the network that needs no TLS, or "".
func plainMQTTPort(conf *config.Config) string {
	for _, l := range conf.MQTT.Listeners {
		isPlain := l.CertFile == "" && !l.WebSocket
		if isPlain && !l.Loopback() {
			_, port, _ := net.SplitHostPort(l.Address) // the config is valid
			return port
		}
	}
	return ""
}

// deviceLogin returns the user that the site was created with, or placeholders if its password no longer works.
func (s *siteDir) deviceLogin(conf *config.Config) (user, password string) {
	text, _ := os.ReadFile(s.path(passwordFile))
	password = strings.TrimSpace(string(text))
	file, err := users.Watch(conf.MQTT.PasswordFile)
	if err != nil || users.NewVerifier(file).Authenticate(context.Background(), netip.Addr{}, deviceUser, []byte(password)) != nil {
		return "USER", "PASSWORD"
	}
	return deviceUser, password
}

// quote protects the spaces in a path, in the shells of Unix and of Windows alike.
func quote(path string) string {
	if strings.Contains(path, " ") {
		return `"` + path + `"`
	}
	return path
}
