package uplink

import (
	"cmp"
	"time"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/bridge/downlink/kafkasource"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// commandWait is how long the upstream holds a request for commands. It responds as soon as it has one, and TCP
// keep-alive probes keep the path open meanwhile, so a shorter wait would only cost bytes. They end at a proxy, though.
// The wait ends just before the fifth probe, and well within the ten minutes after which Kafka closes a quiet connection.
const commandWait, proxiedCommandWait = 260 * time.Second, 50 * time.Second

// CommandSource returns a reader for commands from upstream, or nil if there is no [downlink] section. It
// does not connect yet.
func (u *Upstream) CommandSource() (downlink.Source, error) {
	site := u.config.Gateway.Site
	topic := u.config.Downlink.TopicOf(site)
	sink, isKafka := u.sink.(*kafkasink.Sink)
	if topic == "" || !isKafka {
		return nil, nil
	}
	c, err := u.kafkaConfig()
	source := &kafkasource.Source{Client: sink.Client(), ClientConfig: c.Client, Topic: topic, Group: commandGroup(site), SiteID: u.siteID, Fallbacks: sink.Fallbacks(),
		Wait: commandWait, IsOptional: u.isForRequestsOnly, Logger: u.log}
	if u.network.Proxy != nil {
		source.Wait = proxiedCommandWait
	}
	if c.CreateTopics {
		source.CreateTopic = sink.CreateTopic
	}
	return source, err
}

// isForRequestsOnly reports whether the site reads a command topic, but allows no commands for devices. That is the
// default of an SD card, whose Kafka user may lack the permissions for it, so nothing else may depend on it.
func (u *Upstream) isForRequestsOnly() bool {
	c := &u.cfg.live().Downlink
	return c.Topic != "" && len(c.Allow) == 0
}

// isInternal implements api.Stream.Internal and drain.Config.IsOptional.
func (u *Upstream) isInternal(stream string) bool {
	return u.isForRequestsOnly() && metadata.IsDownlink(metadata.Origin(stream))
}

// markInternal marks the internal streams, and leaves them out of the backlog. The reports repeat what their receipts say.
func (u *Upstream) markInternal(streams []api.Stream) {
	none := api.Backlog{OldestSeconds: -1}
	for i := range streams {
		s := &streams[i]
		if s.Internal = u.isInternal(s.Name); !s.Internal {
			continue
		}
		s.Backlog = none
		for n := range s.Partitions {
			s.Partitions[n].Backlog = none
		}
	}
}

// siteID implements kafkasource.Source.SiteID.
func (u *Upstream) siteID() string { return cmp.Or(u.site.ID(), u.cfg.InstanceID) }

// commandGroup returns the consumer group that stores a site's position in its commands topic. The name is
// stored upstream, so it must not change.
func commandGroup(site string) string { return "cistern/commands:" + site }

// MayReadCommands implements downlink.Config.MayRead. The gateway that drains the delivery receipts also
// reads the commands. It does so even outside the uplink's schedule, but not once the daily byte budget is
// exhausted.
func (u *Upstream) MayReadCommands() bool {
	if u.Cursors.IsCutOff() || !u.drainsHere(metadata.PartitionID{Stream: metadata.ReceiptsStream}) {
		return false
	}
	state := u.sink.Uplink().State
	pacing := u.limiter.Status()
	return state != status.UplinkDown && state != status.UplinkOff && !pacing.IsBudgetSpent()
}

// UpstreamTime returns the upstream's current time. ok is false if the upstream has not reported its time to
// this process.
func (u *Upstream) UpstreamTime() (now time.Time, ok bool) {
	if sink, ok := u.sink.(*kafkasink.Sink); ok {
		return sink.UpstreamTime()
	}
	return now, false
}

// UpFor returns how long the uplink has been up, or 0 and false if it is not.
func (u *Upstream) UpFor() (time.Duration, bool) {
	if u.sink == nil {
		return 0, false
	}
	if uplink := u.sink.Uplink(); uplink.State == status.UplinkUp {
		return time.Since(uplink.Since), true
	}
	return 0, false
}
