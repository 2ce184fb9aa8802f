package agent

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/shape"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// openDrain creates the drain if an uplink is configured, and opens the quarantine.
func (a *Agent) openDrain() error {
	journal := a.storeConfig()
	journal.SegmentBytes = segstore.SegmentBytesDefault // it holds any batch; three of the largest would take 192 MiB for one record
	a.quarantine = openQuarantine(journal)
	if a.config.Uplink.Centre() == config.CentreNone {
		return a.beginTerms()
	}
	sink, err := a.newSink()
	if err != nil {
		return err
	}
	a.reports.poster, _ = sink.(drain.Poster)
	a.gate = a.newGate(sink)
	c := a.drainConfig()
	c.Sink, c.Quarantine = sink, a.quarantine
	if a.site != nil {
		c.CutOff = a.cursors.IsCutOff
	}
	c.State = a.drainState()
	a.drain = drain.New(c)
	a.advanceRetries() // before other logs can add to the quarantine: see removeUnpassed
	if a.site != nil {
		return a.drainForeignStreams() // the site assigns the other partitions later
	}
	for _, log := range a.store.Logs() {
		if !a.isForCentre(log) {
			continue
		}
		if err := a.addDrain(log, a.term(log)); err != nil {
			return err
		}
	}
	return nil
}

// drainState returns the storage for the drain's cursors.
func (a *Agent) drainState() drain.State {
	if a.site != nil {
		return a.cursors
	}
	return a.store.State()
}

// isForCentre reports whether a log's records go to the centre.
func (a *Agent) isForCentre(log *segstore.Log) bool {
	c, _ := a.store.Stream(log.Partition().Stream)
	return c.Drains()
}

// addDrain adds a log to the drain. Before, it removes batches from the quarantine that the drain will send again.
func (a *Agent) addDrain(log drain.Log, tenure drain.Tenure) error {
	if err := a.quarantine.removeUnpassed(log, a.drainState()); err != nil {
		a.log.Warn("a quarantined record may be sent twice", "partition", log.Partition(), "error", err)
	}
	return a.drain.Add(log, tenure)
}

// term returns the drain's tenure of a log without other replicas.
func (a *Agent) term(log *segstore.Log) drain.Tenure {
	t := drain.Tenure{Epoch: log.Epoch(), Alone: true, Folder: fmt.Sprintf("%x", a.store.ID())}
	if metadata.IsForeign(log.Partition().Stream) {
		t.Epoch, t.Alone = drain.EpochForeign, false
	}
	return t
}

// beginTerms begins a tenure for each log of a gateway without a site and an uplink. An uplink may be configured after the
// card was copied. Then all copies send the records that they share with the same producer ids.
func (a *Agent) beginTerms() error {
	if a.site != nil {
		return nil
	}
	for _, log := range a.store.Logs() {
		if metadata.IsTable(log.Partition().Stream) {
			continue
		}
		if _, err := storedDrainer(log, a.store.State(), a.term(log)); err != nil {
			return err
		}
	}
	return nil
}

// drainConfig returns the settings that do not depend on the kind of centre.
func (a *Agent) drainConfig() drain.Config {
	c := drain.Config{
		Limiter: a.gate, Shaper: a.newShaper(), Envelope: a.config.Uplink.Envelope, Site: a.config.Gateway.Site, Logger: a.log,
		LaneOf: func(stream string) string { return a.stream(metadata.Origin(stream)).Lane },
		OnCursor: func(p metadata.PartitionID, offset int64) {
			if metadata.IsRetry(p.Stream) {
				a.quarantine.wake()
				return
			}
			a.setCursor(a.store.Log(p), offset)
		},
	}
	if a.site != nil {
		c.Repairer = a.site.Replicas.Repairer()
	}
	if a.config.Uplink.Order == config.OrderLiveFirst {
		c.Order = drain.OrderLiveFirst
	}
	return c
}

// setCursor sets the drained offset of a log from a cursor of the drain.
func (a *Agent) setCursor(log *segstore.Log, offset int64) {
	if a.site == nil {
		log.SetCursor(offset)
		return
	}
	a.site.Replicas.SetCursor(log, offset)
}

// newGate returns the gate that limits the uplink's rate, hours and daily bytes. It reads the sink's state for the
// ramp-up after an outage.
func (a *Agent) newGate(sink drain.Sink) *pace.Limiter {
	u := &a.config.Uplink
	memory := paceMemory{a.store.State(), a.log}
	return pace.New(pace.Config{
		BytesPerSecond: u.BytesPerSecond, Weights: u.Weights, LiveFirst: u.Order == config.OrderLiveFirst,
		Schedule: u.Schedule, DailyBytes: u.DailyBytes, RampUp: u.RampUp,
		Load: memory.load, Save: memory.save, Wire: a.uplinkMeter.counts, Now: a.today,
		Uplink: func() (time.Time, bool) {
			s := sink.Uplink()
			return s.Since, s.State == drain.UplinkUp
		},
	})
}

// newShaper returns the shaper that makes pieces of stored batches.
func (a *Agent) newShaper() *shape.Shaper {
	c := shape.Config{BootAt: a.bootTimes.BootAt, Logger: a.log}
	if r := a.config.Uplink.Rebatch; r.Bytes > 0 {
		c.Rebatch = &r
	}
	return shape.New(c)
}

// newSink returns the sink for the configured kind of centre. It does not connect yet.
func (a *Agent) newSink() (sink drain.Sink, err error) {
	if a.uplinkMeter.network.Proxy, err = a.logins.openProxy(&a.config.Uplink.Proxy); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	if a.config.Uplink.Centre() == config.CentreMQTT {
		sink, err = a.newMQTTSink()
	} else {
		sink, err = a.newKafkaSink()
	}
	if err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	return sink, nil
}

func (a *Agent) newKafkaSink() (drain.Sink, error) {
	c, err := a.kafkaConfig()
	if err != nil {
		return nil, err
	}
	return kafkasink.New(c)
}

func (a *Agent) kafkaConfig() (kafkasink.Config, error) {
	k := &a.config.Uplink.Kafka
	client, err := a.logins.openKafka(k, a.config.Gateway.Name, a.uplinkMeter.dial)
	if err != nil {
		return kafkasink.Config{}, err
	}
	mode, err := kafkasink.ParseMode(k.Mode)
	return kafkasink.Config{
		Client: client, Site: a.config.Gateway.Site, Topic: k.Topic, Mode: mode,
		CreateTopics: k.CreateTopics, Partitions: a.topicPartitions, TargetOf: a.targetOf,
		RequestBytes: k.RequestBytes, Logger: a.log,
	}, err
}

// topicPartitions returns the number of partitions for the topic of a stream. It is the highest number that the stream
// has, or had when a log of it was set aside.
func (a *Agent) topicPartitions(stream string) int32 {
	n := a.partitions(stream)
	for _, c := range a.store.Streams() {
		if metadata.Origin(c.Name) == stream {
			n = max(n, c.Partitions)
		}
	}
	return n
}

// targetOf returns the number of a partition at the centre; see metadata.FirstTarget. It stays the same for streams
// that were set aside, and for copies of a card.
func (a *Agent) targetOf(p metadata.PartitionID) int64 {
	if metadata.IsRetry(p.Stream) {
		p.Stream = metadata.Origin(p.Stream)
	}
	c, _ := a.store.Stream(p.Stream)
	return c.FirstTarget + int64(p.Partition)
}

// drainForeignStreams drains streams that were set aside. It removes a stream when retention has deleted all of its
// records.
func (a *Agent) drainForeignStreams() error {
	var errs []error
	for _, c := range a.store.Streams() {
		if metadata.IsForeign(c.Name) {
			errs = append(errs, a.drainForeignStream(c))
		}
	}
	return errors.Join(errs...)
}

func (a *Agent) drainForeignStream(c metadata.StreamConfig) error {
	logs := make([]*segstore.Log, c.Partitions)
	for n := range logs {
		logs[n] = a.store.Log(metadata.PartitionID{Stream: c.Name, Partition: int32(n)})
	}
	isEmpty := !slices.ContainsFunc(logs, func(log *segstore.Log) bool { return log.StartOffset() < log.EndOffset() })
	for _, log := range logs {
		switch {
		case a.drain == nil:
		case isEmpty:
			<-a.drain.Remove(log.Partition())
		case !a.drainsHere(log.Partition()) && c.Drains():
			if err := a.addDrain(log, a.term(log)); err != nil {
				return err
			}
		}
	}
	if isEmpty {
		return a.store.Remove(c.Name)
	}
	return nil
}
