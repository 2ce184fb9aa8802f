package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/downlink"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// openDownlink sets up delivery of commands from the upstream. Without a [downlink] section the gateway reads
// no commands itself, but still delivers those that other gateways have read.
func (a *Agent) openDownlink() (err error) {
	c := downlink.Config{
		Site: a.config.Gateway.Site, Allows: a.config.Downlink.Allows, Shared: a.config.Downlink.IsShared(), MayRead: a.upstream.MayReadCommands,
		Store: a.store, Logs: a.findLog, Partitions: a.partitionsOfTopic, Leader: a.site.Replicas, Records: a.ingest,
		Table:    a.openTable(table.Config{Name: downlink.TableName, MaxBytes: downlink.TableBytes}),
		PinBytes: min(a.store.Stats().MaxBytes/pinDivisor, maxPinBytes),
		Now:      a.timeAndSource, ClockMark: a.clock.Mark, HandleRequest: a.respond, Logger: a.log,
	}
	c.RequestTime = func() { a.reporter.Reports.SendSoon() } // the response to a report carries the time
	if a.hasPeers() {
		c.Gateway = a.config.Gateway.Name
	}
	if c.Source, err = a.upstream.CommandSource(); err != nil {
		return err
	}
	a.downlink = downlink.New(c)
	return nil
}

// Pending commands may pin up to 1/pinDivisor of the store, capped at maxPinBytes.
const (
	pinDivisor  = 16
	maxPinBytes = 64 << 20
)

// partitionsOfTopic implements downlink.Config.Partitions.
func (a *Agent) partitionsOfTopic(topic string) []metadata.PartitionID {
	router := a.router()
	if router == nil || topic[0] == '$' {
		return nil
	}
	routed := router.PartitionOf(topic)
	others := slices.DeleteFunc(router.Partitions(topic), func(p metadata.PartitionID) bool { return p == routed })
	return slices.Insert(others, 0, routed)
}

// timeAndSource implements downlink.Config.Now. The upstream's time lags by the latency of its last response,
// so a trusted wall clock that is slightly ahead of it is the better estimate.
func (a *Agent) timeAndSource() (time.Time, downlink.TimeSource) {
	now := time.Now()
	upstream, ok := a.upstream.UpstreamTime()
	ahead := now.Round(0).Sub(upstream)
	switch isPlausible := a.clock.IsTrusted() && ahead >= 0 && ahead < time.Minute; {
	case ok && isPlausible:
		return now, downlink.UpstreamTime
	case ok:
		return upstream, downlink.UpstreamTime
	case a.clock.IsSynced():
		return now, downlink.SyncedClock
	case a.clock.IsTrusted():
		return now, downlink.BatteryClock
	}
	return now, downlink.NoTime
}

// reliableTime returns the current time and whether this gateway has a reliable source for it.
func (a *Agent) reliableTime() (now time.Time, known bool) {
	now, source := a.timeAndSource()
	return now, source != downlink.NoTime
}

// respond implements downlink.Config.HandleRequest.
func (a *Agent) respond(ctx context.Context, topic string, payload []byte) ([]byte, error) {
	if topic != downlink.RequestPrefix+siteconfig.ChangeRequestTopic || a.siteConfig == nil {
		return nil, errors.New("the gateway knows no such request")
	}
	return a.siteConfig.HandleChangeRequest(ctx, payload)
}

// documentsTimeout limits the wait for the status of the other gateways.
const documentsTimeout = 2 * time.Second

// documents implements rollout.Gateway.Documents.
func (a *Agent) documents(ctx context.Context) []*api.Document {
	ctx, cancel := context.WithTimeout(ctx, documentsTimeout)
	defer cancel()
	all := []*api.Document{a.reporter.Status()}
	others := all[0].Site.Names(func(m *api.Member) bool { return !m.Self && m.State == api.MemberAlive })
	for _, reply := range api.Ask(a.site, others, func(c *api.Client) (*api.Document, error) { return c.Status(ctx) }) {
		if reply.Err == nil && reply.Response != nil {
			all = append(all, reply.Response)
		}
	}
	return all
}
