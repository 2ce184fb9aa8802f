package agent

import (
	"strings"
	"time"

	"cistern/agent/process"
	"cistern/agent/status"
	"cistern/bridge/mqtt"
	"cistern/gossip/invariant"
	"cistern/segstore/vfs"
)

// Status implements status.Gatherer.
func (a *Agent) Status() *status.Document {
	now := time.Now()
	d := &status.Document{
		Gateway: status.Gateway{
			Name: a.config.Gateway.Name, Site: a.config.Gateway.Site, ID: a.reportID(), Version: a.version, Data: a.config.Gateway.Data,
			Started: a.started, UptimeSeconds: now.Sub(a.started).Seconds(), Clock: a.clock.Check(), TimeZone: zoneText(now),
		},
		Storage: a.storageStatus(),
		Process: process.Status(),
		MQTT:    a.mqttStatus(),
		Kafka:   a.kafkaStatus(),
		Sources: a.sourceStatus(),

		Violations: invariant.All(),
	}
	for _, err := range a.logins.Problems() {
		d.MQTT.Problems = append(d.MQTT.Problems, mqtt.Problem{Kind: mqtt.FileWrong, Reason: err.Error()})
	}
	received := d.MQTT.Received
	for i := range d.Sources {
		received += d.Sources[i].Received
	}
	d.MQTT.ReceivedPerSecond = a.received.update(now, received)
	if a.site == nil {
		a.outbox.Describe(d)
	} else {
		a.site.Describe(d, a.outbox.Describe)
	}
	d.CountLost()
	d.Board = a.describeBoard()
	d.Settings = a.settings.describe()
	a.checkWarnings(d)
	status.WarnOfBoard(a.health, d)
	if a.updates != nil {
		status.WarnOfUpdate(a.health, a.updates.Last())
	}
	status.WarnOfSettings(a.health, d.Settings)
	status.WarnOfDevices(a.health, &d.MQTT)
	d.Health = a.health.Active()
	d.Complete()
	return d
}

func (a *Agent) storageStatus() status.Storage {
	s := status.Storage{Stats: a.store.Stats(), Lost: a.store.Losses()}
	s.DailyWriteBudget, s.WriteBudgetWhy = chooseWriteBudget(a.config.Storage.DailyWriteBudget, a.dataDisk)
	s.WriteAllowance, s.WaitsForBudget = a.budget.Status()
	s.FreeBytes, _ = vfs.OS.Free(a.config.Gateway.Data) // 0 if it is not known
	return s
}

// mqttStatus returns the status of the MQTT server.
func (a *Agent) mqttStatus() status.MQTT {
	out := status.MQTT{Listeners: []status.Listener{}}
	server := a.mqtt.Load()
	if server == nil {
		return out
	}
	for i, addr := range server.Addrs() {
		out.Listeners = append(out.Listeners, status.Listener{Address: addr.String(), Anonymous: a.config.MQTT.Listeners[i].Anonymous})
	}
	out.Clients, out.Problems, out.RefusedKept = int64(server.Connections()), server.Problems(), a.refused.count()
	if a.config.Kafka.Address != "" {
		out.Problems = append(out.Problems, a.kafka.Warnings()...)
	}
	if a.status.Login != nil {
		out.Problems = append(out.Problems, a.status.Login.Problems(a.config.Status.HTTP, time.Now())...)
	}
	for prefix, sum := range map[string]*int64{
		"cistern_mqtt_received_total": &out.Received, "cistern_mqtt_confirmed_total": &out.Confirmed, "cistern_mqtt_refused_total": &out.Refused,
		"cistern_mqtt_qos0_dropped_total": &out.Lost, mqtt.ConnectsRefused: &out.ConnectsRefused,
	} {
		for _, name := range a.sets[0].ListMetricNames() { // there is one for each label value
			if strings.HasPrefix(name, prefix) {
				*sum += int64(a.sets[0].GetOrCreateCounter(name).Get())
			}
		}
	}
	return out
}

// Devices implements status.Gatherer.
func (a *Agent) Devices(filter string) *status.DeviceList {
	server := a.mqtt.Load()
	if server == nil {
		return status.ListDevices(func(func(mqtt.Device) bool) {}, nil, filter)
	}
	return status.ListDevices(server.Devices(), server.Problems(), filter)
}

// sourceStatus returns the status of external brokers.
func (a *Agent) sourceStatus() []status.Source {
	out := []status.Source{}
	readers := a.readers.Load()
	if readers == nil {
		return out
	}
	for _, r := range *readers {
		s := status.Source{Status: r.status()}
		if a.site != nil {
			s.Reader = a.site.Reader(r.config.URL)
		}
		out = append(out, s)
	}
	return out
}
