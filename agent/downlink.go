package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/bridge/downlink"
	"cistern/bridge/drain"
	"cistern/segstore/table"
)

// openDownlink makes the way down from the centre. Without [downlink] it reads nothing, but still writes receipts
// for the orders that other gateways have read.
func (a *Agent) openDownlink() (err error) {
	c := downlink.Config{
		Site: a.config.Gateway.Site, Allows: a.config.Downlink.Allows, MayRead: a.outbox.MayReadOrders,
		Logs: a.findLog, Leader: a.site.Replicas, Records: a.ingest, Table: a.openTable(table.Config{Name: downlink.TableName}),
		Now: a.reliableTime, ClockMark: a.clock.Mark, Answer: a.answer, Logger: a.log,
	}
	if c.Source, err = a.outbox.OrderSource(); err != nil {
		return err
	}
	a.downlink = downlink.New(c)
	return nil
}

// reliableTime implements downlink.Config.Now. The centre's time counts if the wall clock is not trusted, or far from it.
func (a *Agent) reliableTime() (now time.Time, isKnown bool) {
	now, isKnown = time.Now(), a.clock.IsTrusted()
	if centre, ok := a.outbox.CentreTime(); ok && (!isKnown || now.Sub(centre).Abs() >= time.Minute) {
		return centre, true
	}
	return now, isKnown
}

// answer implements downlink.Config.Answer.
func (a *Agent) answer(ctx context.Context, topic string, payload []byte) ([]byte, error) {
	if topic != downlink.RequestPrefix+settings.OrderTopic || a.settings == nil {
		return nil, errors.New("the gateway knows no such order")
	}
	return a.settings.TakeOrder(ctx, payload)
}

// connectionsTimeout limits the wait for the status of the other gateways.
const connectionsTimeout = 2 * time.Second

// connections implements trial.Gateway.Connections.
func (a *Agent) connections(ctx context.Context) (c settings.Connections) {
	ctx, cancel := context.WithTimeout(ctx, connectionsTimeout)
	defer cancel()
	all := []*status.Document{a.reporter.Status()}
	others := all[0].Site.Names(func(m *status.Member) bool { return !m.Self && m.State == status.MemberAlive })
	for _, reply := range status.Ask(a.site, others, func(c *status.Client) (*status.Document, error) { return c.Status(ctx) }) {
		if reply.Err == nil {
			all = append(all, reply.Answer)
		}
	}
	for _, d := range all {
		c.HasDevices = c.HasDevices || d.MQTT.Clients > 0
		c.ReadsOrders = c.ReadsOrders || d.Downlink != nil && d.Downlink.IsReading
		for _, s := range d.Streams {
			for _, p := range s.Partitions {
				c.IsStopped = c.IsStopped || p.State == drain.StateStopped
				c.IsStuck = c.IsStuck || p.Backlog.Records > 0 && slices.Contains([]string{drain.StateConnecting, drain.StateRetrying, drain.StateStopped}, p.State)
			}
		}
	}
	return c
}
