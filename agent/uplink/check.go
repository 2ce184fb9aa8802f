package uplink

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"cistern/agent/config"
	"cistern/bridge/downlink/kafkasource"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/mqttsink"
	"cistern/bridge/drain/preflight"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// TryUpstream checks whether the upstream provides what the config needs; see package preflight. An uplink
// must be configured, and o must not be open. It returns the same errors as CheckUplink; problems with the
// upstream are listed in the report. hasSite reports whether a store belongs to a multi-gateway site.
func (o *Upstream) TryUpstream(ctx context.Context, hasSite func(*segstore.Store) bool) (preflight.Report, error) {
	sink, err := o.newSink()
	if err != nil {
		return preflight.Report{}, err
	}
	site, viaProxy := o.config.Gateway.Site, o.network.Proxy != nil
	liveFirst := o.config.Uplink.Order == config.OrderLiveFirst
	commands := o.config.Downlink.TopicOf(site)
	switch sink := sink.(type) {
	case *kafkasink.Sink:
		needs := kafkasink.Needs{Commands: kafkasource.NewTopic(commands), CommandGroup: commandGroup(site), ViaProxy: viaProxy, LiveFirst: liveFirst}
		for _, s := range o.config.Streams {
			if s.Drains() {
				needs.Streams = append(needs.Streams, s.Name)
			}
		}
		if o.config.Status.Report > 0 {
			needs.StatusTopic = metadata.StatusStream
		}
		report := sink.Check(ctx, needs)
		o.checkLeftoverStreams(&report, hasSite)
		return report, nil
	case *mqttsink.Sink:
		needs := mqttsink.Needs{ViaProxy: viaProxy, LiveFirst: liveFirst, RandomID: o.config.Uplink.MQTT.ClientID == ""}
		return sink.Check(ctx, needs), nil
	}
	return preflight.Report{}, fmt.Errorf("there is no check for an upstream of type %T", sink)
}

// checkLeftoverStreams adds a finding for each stream that has stored records but no topic. A fixed topic
// applies only to the declared stream, and other streams can only keep the topic that is in their cursor.
func (o *Upstream) checkLeftoverStreams(r *preflight.Report, hasSite func(*segstore.Store) bool) {
	if !o.config.Uplink.HasFixedTopic() {
		return
	}
	inspector, err := segstore.Inspect(o.config.Gateway.Data)
	var streams []string
	var isOfSite bool
	if err == nil {
		err = inspector.View(func(store *segstore.Store) { streams, isOfSite = o.streamsWithoutTopic(store), hasSite(store) })
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.Findings = append(r.Findings, preflight.Finding{Result: preflight.Unknown, Subject: "streams",
			Text: "whether one without a topic is left from an earlier config: " + human.OneLine(err.Error())})
	}
	topic := o.config.Uplink.Kafka.Topic
	for _, name := range streams {
		f := preflight.Finding{Result: preflight.Failed, Subject: "stream " + name,
			Text: fmt.Sprintf("is left from an earlier config, and has no topic, since topic = %q in [uplink.kafka] is for one stream", topic),
			Fix:  fmt.Sprintf("use topic = %q, or declare the stream with drain = false", topic+".{stream}")}
		caveat := fmt.Sprintf(" The records of stream %q wait on disk until it has a topic.", name)
		if isOfSite { // its cursors are in the site's metadata
			f.Result, f.Fix = preflight.Unknown, ""
			f.Text = "is not in this config, and is drained only if it has an earlier topic to keep: `cistern drain --wide` shows that"
			caveat = fmt.Sprintf(" This assumes that stream %q has a topic.", name)
		}
		r.Findings, r.Guarantee = append(r.Findings, f), r.Guarantee+caveat
	}
}

// streamsWithoutTopic returns the undeclared streams that have records to drain, and no topic in the store's cursors.
func (o *Upstream) streamsWithoutTopic(store *segstore.Store) (names []string) {
	for _, log := range store.Logs() {
		p := log.Partition()
		origin := metadata.Origin(p.Stream)
		declared := slices.ContainsFunc(o.config.Streams, func(s metadata.StreamConfig) bool { return s.Name == origin })
		if declared || metadata.IsReserved(origin) || metadata.IsDownlink(origin) {
			continue
		}
		stream, _ := store.Stream(p.Stream)
		cursor, err := drain.DecodeCursor(store.State().Get(drain.StateKey(p)))
		hasTopic := err == nil && cursor.Target.Topic != ""
		if stream.Drains() && !hasTopic && mayHaveBacklog(store, log) {
			names = append(names, origin)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// mayHaveBacklog reports whether a log has records beyond its stored cursor. It also returns true if that
// can't be determined.
func mayHaveBacklog(store *segstore.Store, log *segstore.Log) bool {
	d, err := storedDrainer(log, store.State(), drain.ProducerSession{Epoch: drain.EpochStored})
	if err != nil {
		return true
	}
	backlog, err := d.Undrained(log.Partition(), log.EndOffset())
	return err != nil || len(backlog) > 0
}
