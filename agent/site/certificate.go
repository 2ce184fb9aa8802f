package site

import (
	"cistern/agent/config"
	"cistern/bridge/auth/certs"
)

// CertificateHint says where to find the fix for a gateway that has joined a site of SD cards with an invitation.
const CertificateHint = "see docs/guides/join-cards.md"

// standInCertificate returns the file of an MQTT listener for which [certs.IsStandIn] holds, or "".
func standInCertificate(c *config.Config) string {
	for _, l := range c.MQTT.Listeners {
		if l.CertFile == "" {
			continue
		}
		if cert, err := l.Server.Open().Certificate(); err == nil && certs.IsStandIn(cert) {
			return l.CertFile
		}
	}
	return ""
}
