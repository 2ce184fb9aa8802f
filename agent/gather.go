package agent

import (
	"strings"
	"time"

	"cistern/agent/process"
	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/bridge/mqtt"
	"cistern/gossip/invariant"
	"cistern/gossip/metadata"
	"cistern/segstore"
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
	d.MQTT.Problems = append(d.MQTT.Problems, a.logins.problems()...)
	received := d.MQTT.Received
	for i := range d.Sources {
		received += d.Sources[i].Received
	}
	d.MQTT.ReceivedPerSecond = a.received.update(now, received)
	addStreams := func(d *status.Document) { d.Uplink, d.Streams = a.uplinkStatus(now) }
	if a.site == nil {
		addStreams(d)
	} else {
		a.site.Describe(d, addStreams)
	}
	d.CountLost()
	d.Board = a.describeBoard()
	d.Settings = a.settings.describe()
	a.describeQuarantine(d)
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
	s := status.Storage{Stats: a.store.Stats(), Lost: append(a.store.Losses(), a.quarantine.losses()...)}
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

// uplinkStatus returns the status of the uplink, and of all streams.
func (a *Agent) uplinkStatus(now time.Time) (drain.Uplink, []status.Stream) {
	out, drains := drain.Uplink{State: drain.UplinkNone}, map[metadata.PartitionID]drain.PartitionStatus{}
	if a.drain != nil {
		s := a.drain.Status()
		out = s.Uplink
		out.Kind = a.config.Uplink.Centre()
		if out.State == drain.UplinkUp {
			out.LastError = "" // of a former connection
		}
		for _, p := range s.Partitions {
			drains[p.Partition] = p
		}
	}
	streams := []status.Stream{}
	for _, c := range a.streams() {
		s := a.streamStatus(c, drains, now)
		if metadata.IsForeign(c.Name) || a.site.IsOutside() {
			if s.Backlog.Records == 0 {
				continue
			}
			s.Origin = metadata.Origin(c.Name)
		}
		streams = append(streams, s)
	}
	return out, streams
}

// streams returns the streams of the site, or of a gateway without one. After these it returns streams that were set
// aside, or will be when this gateway joins its site.
func (a *Agent) streams() (all []metadata.StreamConfig) {
	var foreign []metadata.StreamConfig
	for _, c := range a.store.Streams() {
		switch {
		case metadata.IsForeign(c.Name), a.site.IsOutside() && !metadata.IsReserved(c.Name):
			foreign = append(foreign, c)
		case a.site == nil && !metadata.IsReserved(c.Name):
			all = append(all, c)
		}
	}
	if a.site != nil {
		all = a.site.Streams()
	}
	return append(all, foreign...)
}

func (a *Agent) streamStatus(c metadata.StreamConfig, drains map[metadata.PartitionID]drain.PartitionStatus, now time.Time) status.Stream {
	out := status.Stream{Name: c.Name, Lane: c.Lane, SiteOnly: !c.Drains(), Backlog: status.Backlog{OldestSeconds: -1}, Partitions: []status.Partition{}}
	for n := range c.Partitions {
		id := metadata.PartitionID{Stream: c.Name, Partition: n}
		p := status.Partition{Partition: n, Backlog: status.Backlog{OldestSeconds: -1}, PartitionStatus: drain.PartitionStatus{Cursor: -1}}
		if log := a.store.Log(id); log != nil {
			if d, ok := drains[id]; ok {
				p.PartitionStatus = d
			}
			p.StartOffset, p.HighWatermark, p.EndOffset = log.StartOffset(), log.HighWatermark(), log.EndOffset()
			if a.site.IsOutside() {
				p.HighWatermark = p.EndOffset // there is no leader, and the drain sends all records
			}
			p.Dropped, p.DroppedSeconds = log.Dropped(), log.SinceDrop().Seconds()
			p.Backlog = a.backlog(log, &p, now)
		}
		out.Backlog.Add(p.Backlog)
		out.Dropped += p.Dropped
		out.Quarantined += p.Quarantined
		out.Partitions = append(out.Partitions, p)
	}
	return out
}

// backlog returns the records of a partition that are not at the centre yet.
func (a *Agent) backlog(log *segstore.Log, p *status.Partition, now time.Time) status.Backlog {
	first := max(p.StartOffset, p.Cursor, log.Released())
	b := status.Backlog{Records: max(0, p.HighWatermark-first), OldestSeconds: -1}
	if !a.isForCentre(log) {
		b.Records = 0
	}
	if p.Cursor >= 0 { // records between two flows of the drain are at the centre
		b.Records = min(b.Records, p.Lag)
	}
	if b.Records == 0 {
		return b
	}
	b.Bytes = int64(float64(log.Bytes()) * float64(b.Records) / float64(p.HighWatermark-p.StartOffset))
	if at := a.ageOf(log, first); !at.IsZero() {
		b.OldestSeconds = max(0, now.Sub(at).Seconds())
	}
	return b
}

// age is the time of the record at an offset.
type age struct {
	offset int64
	time   time.Time
}

// ageOf returns the time of the record at an offset, or zero if it can't be read. It reads the log only if the offset
// has changed.
func (a *Agent) ageOf(log *segstore.Log, offset int64) time.Time {
	if known, ok := a.ages.Load(log.Partition()); ok && known.(age).offset == offset {
		return known.(age).time
	}
	first, _ := batchTimes(log, offset)
	if !first.IsZero() {
		a.ages.Store(log.Partition(), age{offset, first})
	}
	return first
}
