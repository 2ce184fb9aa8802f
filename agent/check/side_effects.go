package check

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/agent/access"
	"cistern/agent/admin/tail"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/agent/uplink"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

// SideEffects describes what a start with c would do to the messages in its data directory that a change back can't
// undo. It writes nothing, and the gateway may be running. Errors come from [segstore.OpenDryRun].
func SideEffects(c config.Config) ([]string, error) {
	store, _, err := segstore.OpenDryRun(datadir.StoreConfig(&c, discard))
	if err != nil {
		return nil, err
	}
	defer store.Close()
	return sideEffects(store, store.Streams(), table.New(streams.SessionsTable(store)), &c), nil
}

// Preview implements rollout.Preview. It checks a config against the parts of a running gateway.
type Preview struct {
	Running  *config.Config
	Records  *tail.Source
	Upstream *uplink.Upstream
	Site     *site.Site
	Sessions *table.Table
	Users    access.KnownUsers
}

// RecentTopics is [tail.Source.RecentTopics].
func (p *Preview) RecentTopics(ctx context.Context) map[string]string {
	return p.Records.RecentTopics(ctx)
}

// CheckNewTopics is [uplink.Upstream.CheckNewTopics].
func (p *Preview) CheckNewTopics(ctx context.Context, next *config.Config) error {
	return p.Upstream.CheckNewTopics(ctx, next)
}

// SideEffects is like the function [SideEffects]. It also warns of a new virtual IP that would not work, since
// no device uses that yet, and so the health check would pass.
func (p *Preview) SideEffects(next *config.Config) []string {
	effects := sideEffects(p.Records.Store, p.Site.Streams(), p.Sessions, next)
	if next.Site.VIP() != p.Running.Site.VIP() {
		effects = append(effects, site.VIPWarnings(next)...)
	}
	return effects
}

// sideEffects implements SideEffects for the config next. existing are the streams that the site has now.
func sideEffects(store *segstore.Store, existing []metadata.StreamConfig, sessions *table.Table, next *config.Config) (effects []string) {
	for _, was := range existing {
		switch c, declared := next.Stream(was.Name); {
		case !declared || !c.Drains():
		case site.IsBridgesOnly(next, store):
			if stored, ok := store.Stream(c.Name); ok && stored.Drains() && mayHaveRecords(store, was) {
				effects = append(effects, fmt.Sprintf("with a bridge and no upstream, stream %q keeps its records only as long as its retention and the disk allow. "+
					"If an upstream needs the older ones, add it first.", was.Name))
			}
		case mayHaveLocalRecords(store, was):
			effects = append(effects, fmt.Sprintf("the records that stream %q has stored as local (drain = false) will be sent upstream. "+
				"To send only new messages, route them to another stream.", was.Name))
		}
	}
	if affected := countQueues(store, existing, movedSessions(store, sessions, next)); affected > 0 {
		effects = append(effects, fmt.Sprintf("the new routes could reorder the messages that are queued for offline devices (%s). "+
			"To avoid that, change routes while those devices are connected.", human.Plural(affected, "persistent session")))
	}
	return effects
}

// movedSessions returns the offline sessions, each with only those subscriptions that queue messages whose route next may change.
func movedSessions(store *segstore.Store, sessions *table.Table, next *config.Config) (moved []*session.State) {
	changed := changedRoutes(store, next)
	for _, state := range session.OfflineStates(sessions) {
		state.Subscriptions = slices.DeleteFunc(state.Subscriptions, func(s packet.Subscription) bool {
			filter := cmp.Or(fanout.SharedFilter(s.Filter), s.Filter)
			queues := s.Options.QoS() > 0 || next.MQTT.QueueQoS0
			return !queues || !slices.ContainsFunc(changed, func(r savedRoute) bool { return packet.Overlap(r.Filter, filter) })
		})
		if len(state.Subscriptions) > 0 {
			moved = append(moved, state)
		}
	}
	return moved
}

// mayHaveLocalRecords reports whether a stream is not drained, and may have records.
func mayHaveLocalRecords(store *segstore.Store, c metadata.StreamConfig) bool {
	if stored, ok := store.Stream(c.Name); c.Drains() || (ok && stored.Drains()) {
		return false
	}
	return mayHaveRecords(store, c)
}

// mayHaveRecords reports whether a stream has records here, or no replica here.
func mayHaveRecords(store *segstore.Store, c metadata.StreamConfig) bool {
	for n := range c.Partitions {
		log := store.Log(metadata.PartitionID{Stream: c.Name, Partition: n})
		if log == nil || log.StartOffset() < log.EndOffset() {
			return true
		}
	}
	return false
}

// routesKey is the state key for the routes that the gateway last ran with. By the time of a check, the config file
// no longer has them.
const routesKey = "routes"

// savedRoute is the part of a route that decides on the partition.
type savedRoute struct {
	Filter     string `msgpack:"f"`
	Stream     string `msgpack:"s"`
	Key        string `msgpack:"k,omitempty"`
	Partitions int32  `msgpack:"p"`
}

func savedRoutesOf(c *config.Config) (all []savedRoute) {
	for _, r := range c.MQTT.Routes {
		stream, _ := c.Stream(r.Stream)
		if stream.Partitions == 1 {
			r.Key = "" // every key has the same partition
		}
		all = append(all, savedRoute{Filter: r.Filter, Stream: r.Stream, Key: r.Key, Partitions: stream.Partitions})
	}
	return all
}

// SaveRoutes saves a gateway's routes for [SideEffects]. If there are too many, all of them will count as changed.
func SaveRoutes(c *config.Config, store *segstore.Store) error {
	value, err := msgpack.Marshal(savedRoutesOf(c))
	if len(value) > segstore.MaxStateValue {
		value = nil
	}
	store.State().Put(routesKey, value)
	return err
}

// changedRoutes returns the saved routes and those of next, without the ones that both lists start or end with.
func changedRoutes(store *segstore.Store, next *config.Config) []savedRoute {
	var before []savedRoute
	_ = msgpack.Unmarshal(store.State().Get(routesKey), &before) // see SaveRoutes
	after := savedRoutesOf(next)
	for len(before) > 0 && len(after) > 0 {
		switch {
		case before[0] == after[0]:
			before, after = before[1:], after[1:]
		case before[len(before)-1] == after[len(after)-1]:
			before, after = before[:len(before)-1], after[:len(after)-1]
		default:
			return slices.Concat(before, after)
		}
	}
	return slices.Concat(before, after)
}
