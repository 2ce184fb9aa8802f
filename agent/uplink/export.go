package uplink

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"cistern/bridge/drain"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/export"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Export implements export.Source.
func (o *Upstream) Export(ctx context.Context, q transfer.Query, emit func(*transfer.Fragment) error) error {
	logs := slices.DeleteFunc(o.store.Logs(), func(log *segstore.Log) bool {
		stream, _ := o.store.Stream(log.Partition().Stream)
		return !isExported(&stream, &q)
	})
	if len(logs) == 0 && q.Stream != "" {
		return fmt.Errorf("there is no stream %q", q.Stream)
	}
	if q.Move && slices.ContainsFunc(logs, o.canMove) { // the others must be exported where they are drained
		logs = slices.DeleteFunc(logs, func(log *segstore.Log) bool { return !o.canMove(log) })
	}
	ranges := make([][]drain.Range, len(logs)) // fix all ranges before the first record is read
	for i, log := range logs {
		var err error
		if ranges[i], err = o.exportRanges(log, &q); err != nil {
			return err
		}
	}
	shaper, origin := rebatch.New(rebatch.Config{BootAt: o.cfg.BootAt}), o.exportOrigin()
	for i, log := range logs {
		stream, _ := o.store.Stream(log.Partition().Stream)
		for _, r := range ranges[i] {
			err := export.Read(ctx, log, r, shaper, o.codecFor(log.Partition().Stream), func(p *transfer.Fragment) error {
				p.Origin, p.SiteOnly = origin, !stream.Drains()
				return emit(p)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// isExported reports whether q includes a stream. Orphaned streams are exported with their original stream,
// unless q specifies offsets. A stream that is not drained upstream is exported only if q names it.
func isExported(c *metadata.StreamConfig, q *transfer.Query) bool {
	name := c.Name
	if metadata.IsTable(name) || q.Stream == "" && !c.Drains() { // tables may contain secrets
		return false
	}
	if metadata.IsOrphan(name) && q.From <= 0 && q.To == 0 {
		return q.Stream == "" || q.Stream == name || q.Stream == metadata.Origin(name)
	}
	return q.Stream == name || q.Stream == "" && !metadata.IsReserved(name)
}

func (o *Upstream) exportOrigin() transfer.Origin {
	return transfer.Origin{Site: o.config.Gateway.Site, Gateway: o.config.Gateway.Name, Store: fmt.Sprintf("%x", o.store.ID())}
}

// exportRanges returns the ranges of a partition that q includes.
func (o *Upstream) exportRanges(log *segstore.Log, q *transfer.Query) ([]drain.Range, error) {
	p, to := log.Partition(), log.HighWatermark()
	if !o.Cursors.isLocal(p) {
		if _, role := o.cfg.Replicas.RoleOf(p); role == replica.RoleIdle {
			return nil, fmt.Errorf("%s has no replica here; `cistern partitions` shows where there is one", p)
		}
	}
	if q.To > 0 {
		to = min(to, q.To)
	}
	if q.From != export.Undrained {
		return []drain.Range{{From: max(q.From, log.StartOffset()), To: to}}, nil
	}
	d, err := o.drainerFor(log, q.Move)
	if err != nil {
		return nil, err
	}
	return d.Undrained(p, to)
}

// Move implements export.Source.
func (o *Upstream) Move(ctx context.Context, req transfer.MoveRequest) (m transfer.MoveResult, err error) {
	log := o.store.Log(req.Partition)
	if log == nil || req.Store != o.exportOrigin().Store {
		return m, errors.New("the export contains another gateway's records")
	}
	d, err := o.drainerFor(log, true)
	if err == nil {
		m.Skipped, m.InDoubt, err = d.Move(ctx, req.Partition, req.To, "moved by export "+req.Export)
	}
	return m, err
}

// canMove reports whether this gateway may change the cursor of a log.
func (o *Upstream) canMove(log *segstore.Log) bool {
	return o.drainsHere(log.Partition()) || o.Cursors.isLocal(log.Partition())
}

// drainerFor returns a drainer that has a partition's cursor: this gateway's running drainer, or a new one
// for the stored cursor. If move is set, it returns an error if the cursor belongs to the site.
func (o *Upstream) drainerFor(log *segstore.Log, move bool) (*drain.Drainer, error) {
	switch p := log.Partition(); {
	case o.drainsHere(p):
		return o.Drain, nil
	case move && !o.canMove(log):
		return nil, fmt.Errorf("%s is not drained by this gateway: a move works only on the gateway that drains it", p)
	}
	return storedDrainer(log, o.Cursors, drain.ProducerSession{Epoch: drain.EpochStored})
}
