package servers

import (
	"strings"

	"cistern/agent/api"
	"cistern/agent/health/warn"
	"cistern/bridge/mqtt"
)

// Describe adds the servers and the bridges to d.
func (s *Servers) Describe(d *api.Document) {
	if server := s.MQTT(); server != nil {
		d.MQTT = s.mqttStatus(server)
		d.Bridges = s.Bridges.Status()
	}
	if address := s.config.Kafka.Address; address != "" {
		d.Kafka = &api.Kafka{Address: address, Clients: s.kafka.Clients()}
	}
}

// AddFacts adds what the warnings need to know beyond Describe.
func (s *Servers) AddFacts(f *warn.Facts) {
	f.RetainedError = s.Retained.Index.Problem()
	f.RetainedInMemory = s.Retained.Index.IsInMemoryOnly()
	if s.MQTT() != nil {
		f.OpenListeners = s.Access.OpenListeners()
		f.SessionError = s.sessions.Problem()
	}
	if s.AdmitsClients() { // otherwise the users may be missing
		f.IneffectiveRules = s.Access.IneffectiveRules()
	}
}

// mqttStatus returns the status of the MQTT server.
func (s *Servers) mqttStatus(server *mqtt.Server) api.MQTT {
	out := api.MQTT{Listeners: []api.Listener{}}
	clients := server.ClientsByListener()
	for i, addr := range server.Addrs() {
		out.Listeners = append(out.Listeners, api.Listener{Address: addr.String(), Anonymous: s.config.MQTT.Listeners[i].Anonymous, Clients: clients[addr.String()]})
	}
	out.Clients = int64(server.Connections())
	out.Problems = server.Problems()
	if s.config.Kafka.Address != "" {
		out.Problems = append(out.Problems, s.kafka.Warnings()...)
	}
	for prefix, sum := range map[string]*int64{
		"cistern_mqtt_received_total": &out.Received, "cistern_mqtt_acked_total": &out.Acked, "cistern_mqtt_rejected_total": &out.Rejected,
		"cistern_mqtt_qos0_dropped_total": &out.Lost, mqtt.ConnectsRejected: &out.ConnectsRejected,
	} {
		for _, name := range s.Metrics.ListMetricNames() { // there is one for each label value
			if strings.HasPrefix(name, prefix) {
				*sum += int64(s.Metrics.GetOrCreateCounter(name).Get())
			}
		}
	}
	return out
}
