package uplink

import (
	"cmp"
	"fmt"
	"slices"

	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/mqttsink"
	"cistern/gossip/metadata"
)

// newSink sets up the proxy, and returns the sink for the upstream, or nil if there is none. It does not connect yet.
func (u *Upstream) newSink() (sink drain.Sink, err error) {
	if u.network.Proxy, err = openProxy(u.cfg.Credentials, &u.config.Uplink.Proxy); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	switch u.config.Uplink.Upstream() {
	case config.UpstreamMQTT:
		sink, err = u.newMQTTSink()
	case config.UpstreamKafka:
		sink, err = u.newKafkaSink()
	}
	if err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	return sink, nil
}

func (u *Upstream) newKafkaSink() (drain.Sink, error) {
	c, err := u.kafkaConfig()
	if err != nil {
		return nil, err
	}
	return kafkasink.New(c)
}

func (u *Upstream) kafkaConfig() (kafkasink.Config, error) {
	k := &u.config.Uplink.Kafka
	client, err := openKafka(u.cfg.Credentials, k, u.config.Gateway.Name, u.dial)
	if err != nil {
		return kafkasink.Config{}, err
	}
	var state drain.State
	if !u.isCheck() {
		state = u.store.State()
	}
	mode, err := kafkasink.ParseMode(k.Mode)
	return kafkasink.Config{
		Client: client, Site: u.config.Gateway.Site, Instance: u.cfg.InstanceID, Topic: k.Topic, StreamTopic: u.streamTopic, Mode: mode,
		CreateTopics: k.CreateTopics, Partitions: u.partitionCount, TargetOf: u.targetFor, State: state,
		StreamsInUse: u.streamsInUse, StreamsWithRecords: u.streamsWithRecords, Checkpoints: u.checkpoints,
		Logger: u.log,
	}, err
}

// streamTopic implements kafkasink.Config.StreamTopic.
func (u *Upstream) streamTopic(stream string) string { return u.lastConfig(stream).Topic }

// timeFor implements drain.Config.TimeFor. An orphaned stream follows its origin.
func (u *Upstream) timeFor(stream string) string {
	if u.config.Uplink.Upstream() != config.UpstreamKafka { // a stream that is no longer declared may still have the option
		return ""
	}
	return u.lastConfig(metadata.Origin(stream)).Time
}

// lastConfig returns the config by which a stream is drained. One that is not declared keeps its last config, even if
// only orphaned logs are left of it.
func (u *Upstream) lastConfig(stream string) metadata.StreamConfig {
	if c, declared := u.cfg.live().Stream(stream); declared {
		return c
	}
	if c, stored := u.store.Stream(stream); stored {
		return c
	}
	for _, c := range slices.Backward(u.store.StreamsByAge()) {
		if metadata.Origin(c.Name) == stream {
			return c
		}
	}
	return metadata.StreamConfig{}
}

// partitionCount implements kafkasink.Config.Partitions.
func (u *Upstream) partitionCount(stream string) int32 {
	c, _ := u.cfg.live().Stream(stream)
	if !u.isCheck() {
		c = u.stream(stream)
	}
	return max(1, c.Partitions)
}

// streamsWithRecords implements kafkasink.Config.StreamsWithRecords. Drained records count too, since a recreated topic gets them again.
func (u *Upstream) streamsWithRecords() (all []metadata.StreamConfig) {
	if u.store == nil {
		return nil
	}
	hasRecords := map[string]bool{}
	for _, log := range u.store.Logs() {
		if log.EndOffset() > log.StartOffset() {
			hasRecords[log.Partition().Stream] = true
		}
	}
	for _, c := range u.store.Streams() {
		drains := c.Drains()
		if declared, ok := u.cfg.live().Stream(c.Name); ok {
			drains = declared.Drains()
		}
		if drains && hasRecords[c.Name] {
			all = append(all, c)
		}
	}
	return all
}

// streamsInUse implements kafkasink.Config.StreamsInUse. A stream without routes counts if Kafka clients may write to it,
// unless another stream has taken over its topic.
func (u *Upstream) streamsInUse() (inUse []metadata.StreamConfig) {
	live := u.cfg.live()
	all := live.Streams
	if !u.isCheck() {
		all = u.site.Streams() // its partition counts hold, whatever the local config says
	}
	for _, c := range all {
		own, isDeclared := live.Stream(c.Name)
		if !isDeclared {
			own = c
		}
		topic := live.TopicOf(own)
		takesOver := func(o metadata.StreamConfig) bool { return live.IsRouted(o.Name) && live.TopicOf(o) == topic }
		isTakenOver := slices.ContainsFunc(live.Streams, takesOver)
		isForClients := (isDeclared || c.FromClient) && !metadata.IsReserved(c.Name)
		mayHaveProducers := live.Kafka.Address != "" && isForClients && !isTakenOver
		if topic != "" && (live.IsRouted(c.Name) || mayHaveProducers) {
			inUse = append(inUse, c)
		}
	}
	return inUse
}

// checkpoints implements kafkasink.Config.Checkpoints. A check knows only those of the logs on this disk.
func (u *Upstream) checkpoints() map[metadata.PartitionID][]byte {
	all := map[metadata.PartitionID][]byte{}
	if u.store == nil {
		return all
	}
	for _, log := range u.store.Logs() {
		all[log.Partition()] = u.store.State().Get(drain.StateKey(log.Partition()))
	}
	if u.isCheck() {
		return all
	}
	for p := range u.site.Image().Drains {
		all[p] = u.Cursors.Get(drain.StateKey(p))
	}
	return all
}

// targetFor returns a partition's number upstream; see metadata.FirstTarget. The number stays the same for
// orphaned streams and for copies of a disk.
func (u *Upstream) targetFor(p metadata.PartitionID) int64 {
	if metadata.IsRetry(p.Stream) {
		p.Stream = metadata.Origin(p.Stream)
	}
	var c metadata.StreamConfig
	if u.store != nil {
		c, _ = u.store.Stream(p.Stream)
	}
	return c.FirstTarget + int64(p.Partition)
}

// newMQTTSink returns a sink for an upstream MQTT broker.
func (u *Upstream) newMQTTSink() (drain.Sink, error) {
	m := &u.config.Uplink.MQTT
	c := mqttsink.Config{
		URL: m.URL, ClientID: u.ClientID(), User: m.User,
		Prefix: m.Prefix, Space: m.Space, QoS: m.QoS, Window: m.Window, Dial: u.dial, Logger: u.log,
		ALPN: m.ALPN, Protocol: m.Protocol, KeepAlive: m.KeepAlive,
		Retain: m.Retain && !u.config.Uplink.Envelope, // an envelope is never empty, so it could not delete a retained message
	}
	if !u.isCheck() {
		c.Origin = u.site.Origin
		c.Current = u.cfg.Retained.IsCurrent
	}
	creds, err := u.cfg.Credentials.Open(m.TLS, m.PasswordFile)
	if err != nil {
		return nil, err
	}
	c.Password = creds.Password
	c.TLS = creds.TLS
	return mqttsink.New(c)
}

// ClientID returns the client ID for an upstream MQTT broker. Gateways that share an ID would disconnect each
// other.
func (u *Upstream) ClientID() string {
	return cmp.Or(u.config.Uplink.MQTT.ClientID, "cistern-"+u.config.Gateway.Site+"-"+u.config.Gateway.Name+"-"+u.cfg.InstanceID)
}

// IsV311 reports whether the uplink leads to a broker that supports only MQTT 3.1.1.
func (u *Upstream) IsV311() bool {
	sink, ok := u.sink.(*mqttsink.Sink)
	return ok && sink.IsV311()
}

// Poster returns the sender of reports to the upstream, or nil if none are sent.
func (u *Upstream) Poster() drain.Poster {
	poster, _ := u.sink.(drain.Poster)
	return poster
}
