package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"cistern/agent/config"
	"cistern/bridge/drain/preflight"
	"cistern/bridge/netutil/admission"
	"cistern/gossip"
	"cistern/gossip/base/human"
)

// checkBrokers returns an error unless a gateway could connect to each address.
func checkBrokers(brokers []string) error {
	for _, broker := range brokers {
		if err := checkOption("uplink.kafka.brokers", []string{broker}); err != nil {
			return fmt.Errorf("the Kafka address: %w", err)
		}
		if err := checkFromGateway(broker); err != nil {
			return err
		}
	}
	return nil
}

// checkFromGateway returns an error for a host:port that may work on this computer, but can't on a gateway.
func checkFromGateway(address string) error {
	if admission.IsLoopback(address) {
		return fmt.Errorf("on the gateway, %s would be the gateway itself: use the address that Kafka has on the network", address)
	}
	return checkResolvable(address)
}

// checkResolvable returns an error if a gateway can't look up the host in a URL, or in host:port.
func checkResolvable(address string) error {
	if !strings.Contains(address, "://") {
		address = "//" + address
	}
	if u, err := url.Parse(address); err == nil && gossip.IsMDNSName(u.Hostname()) {
		return fmt.Errorf("%s is an mDNS name, and the gateway looks up brokers only in DNS: use an IP address or a DNS name", u.Hostname())
	}
	return nil
}

// checkHostNames returns an error for each broker in the config that the gateway can't look up.
func checkHostNames(conf *config.Config) error {
	hasProxy := conf.Uplink.Proxy.URL != "" // it looks the names up
	errs := []error{checkResolvable(conf.Uplink.Proxy.URL)}
	for _, address := range conf.Uplink.Addresses() {
		if !hasProxy {
			errs = append(errs, checkResolvable(address))
		}
	}
	for _, bridge := range conf.Bridges {
		if !hasProxy || bridge.OnSite {
			errs = append(errs, checkResolvable(bridge.URL))
		}
	}
	return errors.Join(errs...)
}

// checkUpstream prints what `cistern check` finds wrong with the upstream. Even a failure is only a warning: this
// computer may be in another network than the gateway, and TLS and passwords are added after the first run.
func (c *command) checkUpstream(conf config.Config) error {
	if conf.Uplink.Upstream() == config.UpstreamNone {
		return nil
	}
	name := "Kafka at " + strings.Join(conf.Uplink.Addresses(), ",")
	if conf.Uplink.Upstream() == config.UpstreamMQTT {
		name = conf.Uplink.MQTT.URL
	}
	c.printf("Checking %s.\n", name)
	report, err := c.tryUpstream(context.Background(), conf)
	if err != nil {
		return err
	}
	for _, address := range report.Advertised {
		if err := checkFromGateway(address); err != nil && conf.Uplink.Proxy.URL == "" {
			report.Findings = append(report.Findings, preflight.Finding{Result: preflight.Failed, Subject: "advertised address",
				Text: err.Error(), Fix: "correct the broker's advertised.listeners"})
		}
	}
	for _, f := range report.Findings {
		if f.Result < preflight.Warning || f.Subject == "BBR" { // that is about this computer's kernel
			continue
		}
		level := "Warning"
		if f.IsNote {
			level = "Note"
		}
		c.printf("%s: %s: %s: %s\n", level, name, human.Printable(f.Subject), human.Printable(f.Text))
		if f.Fix != "" {
			c.printf("  Fix: %s\n", human.Printable(f.Fix))
		}
	}
	c.upstreamFailed = preflight.Worst(report.Findings) == preflight.Failed
	return nil
}
