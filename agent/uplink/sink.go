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
func (o *Upstream) newSink() (sink drain.Sink, err error) {
	if o.network.Proxy, err = openProxy(o.cfg.Credentials, &o.config.Uplink.Proxy); err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	switch o.config.Uplink.Upstream() {
	case config.UpstreamMQTT:
		sink, err = o.newMQTTSink()
	case config.UpstreamKafka:
		sink, err = o.newKafkaSink()
	}
	if err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	return sink, nil
}

func (o *Upstream) newKafkaSink() (drain.Sink, error) {
	c, err := o.kafkaConfig()
	if err != nil {
		return nil, err
	}
	return kafkasink.New(c)
}

func (o *Upstream) kafkaConfig() (kafkasink.Config, error) {
	k := &o.config.Uplink.Kafka
	client, err := openKafka(o.cfg.Credentials, k, o.config.Gateway.Name, o.dial)
	if err != nil {
		return kafkasink.Config{}, err
	}
	var state drain.State
	if !o.isCheck() {
		state = o.store.State()
	}
	mode, err := kafkasink.ParseMode(k.Mode)
	return kafkasink.Config{
		Client: client, Site: o.config.Gateway.Site, Instance: o.cfg.InstanceID, Topic: k.Topic, StreamTopic: o.streamTopic, Mode: mode,
		CreateTopics: k.CreateTopics, Partitions: o.topicPartitions, TargetOf: o.targetFor, State: state,
		Logger:       o.log,
		RequestBytes: metadata.MaxBatchBytes, // some services close the connection after a request of 1 MiB
	}, err
}

// streamTopic implements kafkasink.Config.StreamTopic. A stream that is not declared keeps its last topic, even
// if only orphaned logs are left of it.
func (o *Upstream) streamTopic(stream string) string {
	if c, declared := o.config.Stream(stream); declared {
		return c.Topic
	}
	if c, stored := o.store.Stream(stream); stored {
		return c.Topic
	}
	for _, c := range slices.Backward(o.store.StreamsByAge()) {
		if metadata.Origin(c.Name) == stream {
			return c.Topic
		}
	}
	return ""
}

// topicPartitions returns the partition count for a stream's topic: the highest count among the stream, its
// orphaned logs and the streams that share the topic.
func (o *Upstream) topicPartitions(stream string) int32 {
	own, _ := o.config.Stream(stream)
	if !o.isCheck() {
		own = o.stream(stream)
	}
	n := own.Partitions
	for _, c := range o.config.Streams {
		if c.Drains() && o.config.TopicOf(c) == o.config.TopicOf(own) {
			n = max(n, c.Partitions)
		}
	}
	if o.isCheck() {
		return n
	}
	for _, c := range o.store.Streams() {
		if metadata.Origin(c.Name) == stream {
			n = max(n, c.Partitions)
		}
	}
	return n
}

// targetFor returns a partition's number upstream; see metadata.FirstTarget. The number stays the same for
// orphaned streams and for copies of a disk.
func (o *Upstream) targetFor(p metadata.PartitionID) int64 {
	if metadata.IsRetry(p.Stream) {
		p.Stream = metadata.Origin(p.Stream)
	}
	c, _ := o.store.Stream(p.Stream)
	return c.FirstTarget + int64(p.Partition)
}

// newMQTTSink returns a sink for an upstream MQTT broker.
func (o *Upstream) newMQTTSink() (drain.Sink, error) {
	m := &o.config.Uplink.MQTT
	c := mqttsink.Config{
		URL: m.URL, ClientID: o.ClientID(), User: m.User,
		Prefix: m.Prefix, Space: m.Space, QoS: m.QoS, Window: m.Window, Dial: o.dial, Logger: o.log,
		ALPN: m.ALPN, Protocol: m.Protocol, KeepAlive: m.KeepAlive,
		Retain: m.Retain && !o.config.Uplink.Envelope, // an envelope is never empty, so it could not delete a retained message
	}
	if !o.isCheck() {
		c.Origin = o.site.Origin
		c.Current = o.cfg.Retained.IsCurrent
	}
	creds, err := o.cfg.Credentials.Open(m.TLS, m.PasswordFile)
	if err != nil {
		return nil, err
	}
	c.Password = creds.Password
	c.TLS = creds.TLS
	return mqttsink.New(c)
}

// ClientID returns the client ID for an upstream MQTT broker. Gateways that share an ID would disconnect each
// other.
func (o *Upstream) ClientID() string {
	return cmp.Or(o.config.Uplink.MQTT.ClientID, "cistern-"+o.config.Gateway.Site+"-"+o.config.Gateway.Name+"-"+o.cfg.InstanceID)
}

// IsV311 reports whether the uplink leads to a broker that supports only MQTT 3.1.1.
func (o *Upstream) IsV311() bool {
	sink, ok := o.sink.(*mqttsink.Sink)
	return ok && sink.IsV311()
}

// Poster returns the sender of reports to the upstream, or nil if none are sent.
func (o *Upstream) Poster() drain.Poster {
	poster, _ := o.sink.(drain.Poster)
	return poster
}
