package access

import (
	"cistern/agent/api"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt"
)

// describeAuth handles api.GetAuthInfo.
func (c *Control) describeAuth(user string) *api.AuthInfo {
	m := &c.config.MQTT
	l := &api.AuthInfo{ACLFile: c.acl.Path(), IsSiteACL: siteconfig.HasFile(c.config.Gateway.Data, c.acl.Path())}
	l.Broker = BrokerOf(c.config)
	if err := c.acl.Problem(); err != nil {
		l.ACLProblem = err.Error()
	}
	l.Rules, l.HasOwnRules = c.acl.RulesFor(user)
	add := func(address string, anonymous bool, s *certs.Server) {
		if s.CAFile != "" {
			l.Certificate = append(l.Certificate, address)
		}
		if anonymous && !s.NeedsCertificate() {
			l.Anonymous = append(l.Anonymous, address)
		}
	}
	hasUsers := c.config.MQTTHasUsers()
	for _, x := range m.Listeners {
		localWithoutUsers := x.Loopback() && !hasUsers && x.Passwords != mqtt.RejectPasswords
		add(x.Address, x.Anonymous || localWithoutUsers, &x.Server)
		if takesRemotePasswords(&x) {
			l.OnNetwork = true
		}
	}
	if k := &c.config.Kafka; k.Address != "" {
		add(k.Address+" (Kafka)", k.Anonymous || (k.Loopback() && !c.config.KafkaHasUsers()), &k.Server)
		l.OnNetwork = l.OnNetwork || (!k.Loopback() && !k.NeedsCertificate())
	}
	return l
}
