package health

import (
	"cistern/agent/config"
	"cistern/bridge/auth/certs"
)

// ConfigFaults returns what is wrong with a config that is valid.
func ConfigFaults(c *config.Config) (all []string) {
	if len(c.MQTT.Listeners)+len(c.Bridges) == 0 && !c.IsSite() { // in a site, records come from other gateways
		all = append(all, "there is neither a listener nor a [[bridge]], so no records come in")
	}
	if fault := zoneWarning(&c.Uplink); fault != "" {
		all = append(all, fault)
	}
	return append(all, secretFaults(c)...)
}

// secretFaults returns the mistakes in the files with the passwords and tokens for other servers.
func secretFaults(c *config.Config) (faults []string) {
	u := &c.Uplink
	files := []string{u.Kafka.SASL.PasswordFile, u.Kafka.SASL.TokenFile, u.MQTT.PasswordFile, u.Proxy.PasswordFile}
	for i := range c.Bridges {
		files = append(files, c.Bridges[i].PasswordFile)
	}
	for _, file := range files {
		if fault := certs.SecretFault(file); fault != "" {
			faults = append(faults, fault)
		}
	}
	return faults
}
