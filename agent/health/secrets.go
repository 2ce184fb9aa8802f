package health

import (
	"cistern/agent/config"
	"cistern/bridge/auth/certs"
)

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
