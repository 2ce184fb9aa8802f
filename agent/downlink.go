package agent

import (
	"time"

	"cistern/bridge/downlink"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

// openDownlink makes the way down from the centre. Without [downlink] it reads nothing, but still writes receipts
// for the orders that other gateways have read.
func (a *Agent) openDownlink() (err error) {
	c := downlink.Config{
		Site: a.config.Gateway.Site, Allows: a.config.Downlink.Allows, MayRead: a.outbox.MayReadOrders,
		Logs: a.findLog, Leader: replica.NewStandalone(a.store), Records: a.ingest, Table: a.openTable(table.Config{Name: downlink.TableName}),
		Now: a.reliableTime, ClockMark: a.clock.Mark, Logger: a.log,
	}
	if a.site != nil {
		c.Leader = a.site.Replicas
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
