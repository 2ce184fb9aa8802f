package agent

import (
	"cmp"
	"fmt"

	"cistern/bridge/drain"
	"cistern/bridge/drain/mqttsink"
)

// newMQTTSink returns a sink for a central MQTT broker.
func (a *Agent) newMQTTSink() (drain.Sink, error) {
	m := &a.config.Uplink.MQTT
	c := mqttsink.Config{
		URL: m.URL, ClientID: a.uplinkClientID(), User: m.User,
		Site: a.config.Gateway.Site, Prefix: m.Prefix, Space: m.Space, QoS: m.QoS, Window: m.Window, Dial: a.uplinkMeter.dial, Logger: a.log,
		Origin: a.origin,
	}
	login, err := a.logins.open(m.TLS, m.PasswordFile)
	if err != nil {
		return nil, err
	}
	c.Password, c.TLS = login.Password, login.TLS
	return mqttsink.New(c)
}

// uplinkClientID returns the client id at a central MQTT broker. Gateways with the same one would disconnect each other.
func (a *Agent) uplinkClientID() string {
	return cmp.Or(a.config.Uplink.MQTT.ClientID, "cistern-"+a.config.Gateway.Site+"-"+a.config.Gateway.Name+"-"+a.instanceID)
}

// origin implements message.Origin. Copies of a card share the store ID, but have other names.
func (a *Agent) origin() string {
	if a.site != nil {
		if id := a.site.Quorum.Site(); id != "" {
			return id
		}
	}
	return fmt.Sprintf("%x/%s", a.store.ID(), a.config.Gateway.Name)
}

// isUplinkV311 reports whether the uplink leads to a broker that supports only MQTT 3.1.1.
func (a *Agent) isUplinkV311() bool {
	sink, ok := a.reports.poster.(*mqttsink.Sink)
	return ok && sink.IsV311()
}
