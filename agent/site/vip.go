package site

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/gossip"
	"cistern/gossip/metadata"
	"cistern/gossip/vip"
)

var errNoListener = errors.New(`no MQTT listener is on all addresses of its IP version: set address = ":1883" in [[mqtt.listener]]`)

// VIPWarnings returns the problems that devices would have with this host when they connect to the site's host name or its
// virtual IP.
func VIPWarnings(c *config.Config) (warnings []string) {
	if file := standInCertificate(c); file != "" {
		warnings = append(warnings, fmt.Sprintf("%s is self-signed, so devices with TLS reject this gateway: %s", file, CertificateHint))
	}
	prefix := c.Site.VIP()
	if !prefix.IsValid() {
		return warnings
	}
	err := errNoListener
	if c.ListensOnAll() {
		err = vip.CheckInterface(prefix)
	}
	if err != nil {
		warnings = append(warnings, fmt.Sprintf("this gateway can't hold the virtual IP %s: %v", prefix.Addr(), err))
	}
	for _, l := range c.MQTT.Listeners {
		if l.CertFile == "" {
			continue
		}
		cert, err := l.Server.Open().Certificate()
		if err != nil {
			continue
		}
		devicesUseName := len(cert.IPAddresses) == 0 || cert.VerifyHostname(c.VIPName()) == nil
		if !devicesUseName && cert.VerifyHostname(prefix.Addr().String()) != nil {
			warnings = append(warnings, fmt.Sprintf("%s lacks the virtual IP %s, so devices that connect to it reject the certificate: see docs/guides/secure.md", l.CertFile, prefix.Addr()))
		}
	}
	return warnings
}

// Voters implements vip.Site.
func (s *ReplicatedSite) Voters() (site string, names []string) {
	for _, server := range s.raft.Servers() {
		if server.Voter {
			names = append(names, server.Name)
		}
	}
	return s.raft.Site(), names
}

// CheckServing implements vip.Site. The agent only runs the VIP manager together with the MQTT server.
func (s *ReplicatedSite) CheckServing() error {
	switch m, isMember := s.Image().Member(s.name); {
	case !s.config.ListensOnAll():
		return errNoListener
	case !isMember || s.raft.Removed() || s.removal.isRemoved():
		return errors.New("this gateway is not a member of the site")
	case s.refusesClients.Load():
		return errors.New("this gateway can't use the site config")
	case m.Evacuated:
		return errors.New("this gateway is evacuated")
	}
	return nil
}

// servesDevices implements gossip.SiteHost.Serves. It ignores Fitness, because nothing would answer if all gateways had
// the same fault, such as full disks.
func (s *ReplicatedSite) servesDevices() bool {
	return s.VIP.IsRunning() && s.CheckServing() == nil && !s.hasStandIn
}

// RaftLeader implements vip.Site.
func (s *ReplicatedSite) RaftLeader() string {
	name, _ := s.Quorum.Leader()
	return name
}

// Fitness implements vip.Site.
func (s *ReplicatedSite) Fitness() (vip.Fitness, string) {
	f := fitnessInputs{name: s.name, image: s.Quorum.Image(), raftLeader: s.RaftLeader(), present: s.presentMembers(),
		diskFails: s.store.WritesFail() || s.raft.IsStuck(), pendingFlush: max(s.store.PendingFlush(), s.raft.PendingFlush()),
		diskFull: s.store.IsFull() || (s.cfg.DiskQuota.IsLow() && s.cfg.DiskQuota.IsFull())}
	if s.hasStandIn {
		f.listenerFault = "devices reject this gateway's self-signed certificate"
	}
	if s.cfg.Health.HasOwn(api.ListenerDown) {
		f.listenerFault = "devices can't connect to this gateway"
	}
	if reached := s.reached.Load(); reached != nil {
		f.reached = *reached
	}
	return f.fitness()
}

// hangingFlush is the time after which a flush counts as hanging. An SD card's garbage collection may take a
// few seconds.
const hangingFlush = 5 * time.Second

// fitnessInputs holds the inputs that decide whether a gateway can acknowledge messages. They are states
// rather than the outcomes of recent messages, because a gateway without the virtual IP may have no devices.
type fitnessInputs struct {
	name       string
	image      *metadata.Image
	raftLeader string          // "" if unknown
	present    []gossip.Member // including this gateway
	reached    []string        // gateways whose site port responded to the last probe

	diskFails, diskFull bool
	pendingFlush        time.Duration
	listenerFault       string
}

func (f *fitnessInputs) fitness() (vip.Fitness, string) {
	unreached := f.unreachedLeader()
	switch m, isMember := f.image.Member(f.name); {
	case !isMember || m.Fenced:
		return vip.Unfit, "this gateway is not registered with the site"
	case f.diskFails:
		return vip.Unfit, "this gateway's disk is failing"
	case f.pendingFlush >= hangingFlush:
		return vip.Unfit, "this gateway's disk hangs"
	case f.raftLeader == "": // it won't learn of new partition leaders
		return vip.Isolated, "this gateway can't reach the quorum"
	case unreached != "" && slices.ContainsFunc(f.present, f.isSelfCutOff):
		return vip.Isolated, "this gateway can't connect to most others"
	case f.diskFull && slices.ContainsFunc(f.present, f.isPeerWithSpace):
		return vip.Impaired, "this gateway's disk is full"
	case f.listenerFault != "":
		return vip.Impaired, f.listenerFault
	case unreached != "":
		return vip.Impaired, "this gateway can't connect to " + unreached
	}
	return vip.Fit, ""
}

// isSelfCutOff reports whether m is this gateway, and can't connect to a majority of the site.
func (f *fitnessInputs) isSelfCutOff(m gossip.Member) bool {
	return m.Name == f.name && 2*len(m.Meta.Unreachable.List()) > len(f.present)
}

// isPeerWithSpace reports whether m is another gateway whose disk is far from full. During a long uplink
// outage all disks fill at about the same time, and the virtual IP must not chase the last free bytes.
func (f *fitnessInputs) isPeerWithSpace(m gossip.Member) bool {
	return m.Name != f.name && !m.Meta.DiskLow && m.Meta.FullLanes == 0
}

// unreachedLeader returns the name of a partition leader that this gateway can't connect to, or "".
//
// A leader at either end of a link that any gateway reports as broken counts as unreachable until it responds
// to a probe from this gateway. Otherwise the first gateway to notice a dead leader would look less fit than
// those that have not tried yet.
func (f *fitnessInputs) unreachedLeader() string {
	var suspects []string
	for _, m := range f.present {
		if unreached := m.Meta.Unreachable.List(); len(unreached) > 0 {
			suspects = append(append(suspects, m.Name), unreached...)
		}
	}
	if len(suspects) == 0 {
		return ""
	}
	leads, _ := countReplicas(f.image)
	for _, name := range suspects {
		m, isMember := f.image.Member(name)
		isOtherLeader := isMember && name != f.name && leads[m.ID] > 0
		if isOtherLeader && !slices.Contains(f.reached, name) {
			return name
		}
	}
	return ""
}

// vipStatus returns the state of the virtual IP, or nil if this gateway knows of none.
func (s *ReplicatedSite) vipStatus() *vip.Status {
	status := s.VIP.Status()
	prefix := s.config.Site.VIP()
	if !prefix.IsValid() {
		return status
	}
	if !s.config.ListensOnAll() {
		status.Unusable = errNoListener.Error()
	} else if status.Address != prefix.Addr().String() {
		status.Unusable = fmt.Sprintf("%s holds %s, and this gateway has %s: use the same virtual_ip in [site] on all", status.Owner, status.Address, prefix.Addr())
	} else if err := vip.Check(prefix); err != nil {
		status.Unusable = err.Error()
	}
	return status
}
