package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"cistern/agent/config"
	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/bridge/drain/shape"
	"cistern/bridge/export"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// recordTransfer exports the records of this gateway, and imports records of others. It implements status.RecordTransfer.
type recordTransfer struct {
	*Agent
	lastImport string // key of the importNote of the previous chunk; "" if that failed, or was interrupted before
}

func (t *recordTransfer) handleOrders(server *status.Server) {
	server.Transfer = t
	status.MoveExported.Handle(server, t.Move)
}

// StoppedGateway is the data folder of a stopped gateway. It implements export.Source.
type StoppedGateway struct{ recordTransfer }

// ErrOfSite is the error for gateways with a site. Only the site knows which records are confirmed.
var ErrOfSite = errors.New("this data folder belongs to a gateway of a site")

// OpenStopped opens the data folder of a stopped gateway. After a power cut it recovers the journal.
func OpenStopped(c config.Config) (*StoppedGateway, error) {
	if _, err := segstore.Inspect(c.Gateway.Data); err != nil { // segstore.Open would make a new journal
		return nil, err
	}
	a := New(c, "", slog.New(slog.DiscardHandler))
	var err error
	if a.store, err = segstore.Open(a.storeConfig()); err != nil {
		return nil, err
	}
	if hasSite, err := a.dataFolder().HasSite(); err != nil || hasSite {
		return nil, errors.Join(cmp.Or(err, ErrOfSite), a.store.Close())
	}
	return &StoppedGateway{recordTransfer{Agent: a}}, a.openBootTimes()
}

// Close closes the folder.
func (s *StoppedGateway) Close() error { return s.store.Close() }

// Export implements export.Source.
func (c *recordTransfer) Export(ctx context.Context, q export.Query, emit func(*export.Piece) error) error {
	logs := slices.DeleteFunc(c.store.Logs(), func(log *segstore.Log) bool {
		stream, _ := c.store.Stream(log.Partition().Stream)
		return !isExported(&stream, &q)
	})
	if len(logs) == 0 && q.Stream != "" {
		return fmt.Errorf("there is no stream %q", q.Stream)
	}
	ranges := make([][]drain.Range, len(logs)) // all of them before the first record is read
	for i, log := range logs {
		var err error
		if ranges[i], err = c.rangesOf(log, &q); err != nil {
			return err
		}
	}
	shaper, origin := shape.New(shape.Config{BootAt: c.bootTimes.BootAt}), c.origin()
	for i, log := range logs {
		for _, r := range ranges[i] {
			err := export.Read(ctx, log, r, shaper, func(p *export.Piece) error {
				p.Origin = origin
				return emit(p)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// isExported reports whether q includes a stream. Streams that were set aside are exported with their original stream,
// unless q has offsets. A stream that is not drained to the centre is exported only if q has its name.
func isExported(c *metadata.StreamConfig, q *export.Query) bool {
	name := c.Name
	if metadata.IsTable(name) || q.Stream == "" && !c.Drains() { // tables may have secrets
		return false
	}
	if metadata.IsForeign(name) && q.From <= 0 && q.To == 0 {
		return q.Stream == "" || q.Stream == name || q.Stream == metadata.Origin(name)
	}
	return q.Stream == name || q.Stream == "" && !metadata.IsReserved(name)
}

func (c *recordTransfer) origin() export.Origin {
	return export.Origin{Site: c.config.Gateway.Site, Gateway: c.config.Gateway.Name, Store: fmt.Sprintf("%x", c.store.ID())}
}

// rangesOf returns the ranges of a partition that q includes.
func (c *recordTransfer) rangesOf(log *segstore.Log, q *export.Query) ([]drain.Range, error) {
	p, to := log.Partition(), log.HighWatermark()
	if c.site != nil && !metadata.IsOfGateway(p.Stream) {
		if _, role := c.site.Replicas.RoleOf(p); role == replica.RoleIdle {
			return nil, fmt.Errorf("%s has no replica here; `cistern partitions` shows where there is one", p)
		}
	}
	if q.To > 0 {
		to = min(to, q.To)
	}
	if q.From != export.Undrained {
		return []drain.Range{{From: max(q.From, log.StartOffset()), To: to}}, nil
	}
	d, err := c.drainerFor(log, q.Move)
	if err != nil {
		return nil, err
	}
	return d.Undrained(p, to)
}

// Move implements export.Source.
func (c *recordTransfer) Move(ctx context.Context, o export.MoveOrder) (m export.MoveResult, err error) {
	log := c.store.Log(o.Partition)
	if log == nil || o.Store != c.origin().Store {
		return m, errors.New("the export is of another gateway's records")
	}
	d, err := c.drainerFor(log, true)
	if err == nil {
		m.Skipped, m.InDoubt, err = d.Move(ctx, o.Partition, o.To, "moved by export "+o.Export)
	}
	return m, err
}

// drainerFor returns a drainer with the cursor of a partition: this gateway's, or one for the stored cursor. If move is
// set, it returns an error for a cursor that belongs to the site.
func (c *recordTransfer) drainerFor(log *segstore.Log, move bool) (*drain.Drainer, error) {
	switch p := log.Partition(); {
	case c.drainsHere(p):
		return c.drain, nil
	case c.site == nil, metadata.IsOfGateway(p.Stream):
		return storedDrainer(log, c.store.State(), drain.Tenure{Epoch: drain.EpochStored})
	case move:
		return nil, fmt.Errorf("%s is not drained by this gateway: a move works only at the gateway that drains it", p)
	}
	return storedDrainer(log, c.cursors, drain.Tenure{Epoch: drain.EpochStored})
}

// storedDrainer returns a drainer with the cursor of a partition in state. It sends nothing.
func storedDrainer(log *segstore.Log, state drain.State, tenure drain.Tenure) (*drain.Drainer, error) {
	d := drain.New(drain.Config{State: state, Logger: slog.New(slog.DiscardHandler),
		OnCursor: func(_ metadata.PartitionID, offset int64) { log.SetCursor(offset) }})
	return d, d.Add(log, tenure)
}
