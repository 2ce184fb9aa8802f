package site

import (
	"errors"
	"fmt"
	"slices"

	"cistern/agent/config"
	"cistern/gossip"
	"cistern/gossip/floating"
)

var errNoListener = errors.New(`no MQTT listener is on all addresses: write address = ":1883" in [[mqtt.listener]]`)

// FloatingWarnings returns the faults of address in [site] that a configuration has on this machine.
func FloatingWarnings(c *config.Config) (warnings []string) {
	prefix := c.Site.Floating()
	if !prefix.IsValid() {
		return nil
	}
	err := errNoListener
	if c.ListensOnAll() {
		err = floating.CheckInterface(prefix)
	}
	if err != nil {
		warnings = append(warnings, fmt.Sprintf("this gateway can't hold the site's address %s: %v", prefix.Addr(), err))
	}
	if c.Site.BootstrapExpect == 2 {
		warnings = append(warnings, fmt.Sprintf("a site of two has its address %s only while both gateways run: add a third one", prefix.Addr()))
	}
	for _, l := range c.MQTT.Listeners {
		if l.CertFile == "" {
			continue
		}
		// A certificate with only host names is for devices that connect by name.
		if cert, err := l.Server.Open().Certificate(); err == nil && len(cert.IPAddresses) > 0 && cert.VerifyHostname(prefix.Addr().String()) != nil {
			warnings = append(warnings, fmt.Sprintf("%s lacks the site's address %s, so devices that connect by it refuse the certificate: see docs/secure.md", l.CertFile, prefix.Addr()))
		}
	}
	return warnings
}

// Voters implements floating.Site.
func (s *Site) Voters() (site string, names []string) {
	for _, server := range s.raft.Servers() {
		if server.Voter {
			names = append(names, server.Name)
		}
	}
	return s.raft.Site(), names
}

// CheckServing implements floating.Site. The agent runs Floating only together with the MQTT server.
func (s *Site) CheckServing() error {
	switch m, isMember := s.Quorum.Image().Member(s.name); {
	case !s.config.ListensOnAll():
		return errNoListener
	case !isMember || m.Fenced || s.raft.Removed():
		return errors.New("this gateway is not registered with the site")
	case m.Evacuated:
		return errors.New("this gateway is evacuated")
	case slices.ContainsFunc(s.Gossip.Members(), func(m gossip.Member) bool { return m.Name == s.name && m.Meta.FlashLatched }):
		return errors.New("this gateway's card has failed")
	case s.isLeftBehind():
		return errors.New("this gateway can't write the site's metadata")
	}
	return nil
}

// floatingStatus returns the state of the floating address, or nil if this gateway knows of none.
func (s *Site) floatingStatus() *floating.Status {
	status, prefix := s.Floating.Status(), s.config.Site.Floating()
	if !prefix.IsValid() {
		return status
	}
	if !s.config.ListensOnAll() {
		status.Unusable = errNoListener.Error()
	} else if status.Address != prefix.Addr().String() {
		status.Unusable = fmt.Sprintf("%s holds %s, and this gateway has %s: use the same address in [site] on all", status.Holder, status.Address, prefix.Addr())
	} else if err := floating.Check(prefix); err != nil {
		status.Unusable = err.Error()
	}
	return status
}
