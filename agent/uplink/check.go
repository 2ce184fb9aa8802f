package uplink

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	"math/rand/v2"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/downlink/kafkasource"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/mqttsink"
	"cistern/bridge/drain/preflight"
	"cistern/bridge/netutil/dialer"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// forCheck returns an Upstream without a gateway. All it can do is create a sink.
func forCheck(c *config.Config) *Upstream {
	instanceID := fmt.Sprintf("%08x", rand.Uint32()) // for the default MQTT client ID; same length as a real one
	return &Upstream{config: c, cfg: Config{File: c, InstanceID: instanceID, Credentials: new(certs.CredentialSet)}, log: slog.New(slog.DiscardHandler)}
}

func (u *Upstream) isCheck() bool { return u.site == nil }

// Check returns an error if the uplink's templates, certificates or password files can't be used.
func Check(c *config.Config) error {
	_, err := forCheck(c).newSink()
	return err
}

// Try connects to the upstream in c, which must configure one, and reports whether it provides what the config needs;
// see package preflight. It returns the same errors as Check. It needs a working uplink, so starting or reconfiguring a
// gateway must never depend on it. store tells where the gateway has sent records so far. It is only read, and may be nil.
func Try(ctx context.Context, c *config.Config, store *segstore.Store) (preflight.Report, error) {
	o := forCheck(c)
	o.store = store
	sink, err := o.newSink()
	if err != nil {
		return preflight.Report{}, err
	}
	site := o.config.Gateway.Site
	viaProxy := o.network.Proxy != nil
	liveFirst := o.config.Uplink.Order == config.OrderLiveFirst
	commands := o.config.Downlink.TopicOf(site)
	switch sink := sink.(type) {
	case *kafkasink.Sink:
		needs := kafkasink.Needs{Commands: kafkasource.NewTopic(commands), CommandGroup: commandGroup(site), ViaProxy: viaProxy, LiveFirst: liveFirst}
		needs.RequestsOnly = o.isForRequestsOnly()
		seen := map[string]bool{}
		for _, s := range o.config.Streams {
			if o.isInternal(s.Name) {
				continue
			}
			if topic := o.config.TopicOf(s); topic != "" && !seen[topic] {
				seen[topic] = true
				needs.Streams = append(needs.Streams, s.Name)
			}
		}
		if o.config.Status.Report > 0 {
			needs.StatusTopic = metadata.StatusStream
		}
		return withBBR(sink.Check(ctx, needs)), nil
	case *mqttsink.Sink:
		needs := mqttsink.Needs{ViaProxy: viaProxy, LiveFirst: liveFirst, RandomID: o.config.Uplink.MQTT.ClientID == ""}
		return withBBR(sink.Check(ctx, needs)), nil
	}
	return preflight.Report{}, fmt.Errorf("there is no check for an upstream of type %T", sink)
}

// withBBR adds a finding to a report if this host lacks BBR.
func withBBR(r preflight.Report) preflight.Report {
	if dialer.LacksBBR() {
		r.Findings = append(r.Findings, preflight.Finding{Result: preflight.Warning, Subject: "BBR",
			Text: "the kernel does not offer this congestion control, so a backlog drains slowly over a link that loses packets",
			Fix:  "run `sudo modprobe tcp_bbr`, and add that module to /etc/modules"})
	}
	return r
}

// newTopicsTimeout limits CheckNewTopics, so that a slow uplink does not prevent a change.
const newTopicsTimeout = 10 * time.Second

// CheckNewTopics returns an error if the config next starts to use a Kafka topic that is known to be unsuitable;
// see [kafkasink.Sink.CheckTopic]. It asks over the running uplink, so it knows nothing if next changes the brokers
// or the credentials.
func (u *Upstream) CheckNewTopics(ctx context.Context, next *config.Config) error {
	sink, isKafka := u.sink.(*kafkasink.Sink)
	now, then := &u.config.Uplink.Kafka, &next.Uplink.Kafka
	sameUser := now.SASL.User == then.SASL.User && filepath.Base(now.TLS.CertFile) == filepath.Base(then.TLS.CertFile)
	if !isKafka || !slices.Equal(now.Brokers, then.Brokers) || !sameUser {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, newTopicsTimeout)
	defer cancel()
	live := u.cfg.live()
	for _, s := range next.Streams {
		was, declared := live.Stream(s.Name)
		topic := next.TopicOf(s)
		newlyRouted := next.IsRouted(s.Name) && !live.IsRouted(s.Name)
		isNew := !declared || topic != live.TopicOf(was) || newlyRouted
		if topic == "" || !isNew {
			continue
		}
		goesElsewhere := func(o metadata.StreamConfig) bool { return next.TopicOf(o) != topic }
		inUse := slices.DeleteFunc(forCheck(next).streamsInUse(), goesElsewhere)
		switch err := sink.CheckTopic(ctx, topic, s, inUse, then.CreateTopics); {
		case errors.Is(err, kafkasink.ErrPartitionCount):
			return fmt.Errorf("%w. To store its records until then, add --force", err)
		case errors.Is(err, kafkasink.ErrMisplacesKeys):
			return fmt.Errorf("%w. If no consumer joins by key, add --force", err)
		case err != nil:
			return fmt.Errorf("stream %q could not be drained: %w. Check the spelling. To store its records until the topic is ready, add --force", s.Name, err)
		}
	}
	return nil
}
