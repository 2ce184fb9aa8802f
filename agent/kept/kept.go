package kept

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/agent/api"
	"cistern/bridge/drain/rebatch"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

// Config holds what the queues need from their gateway.
type Config struct {
	Store    *segstore.Store
	Journal  segstore.Config // of Store
	Site     Site
	Replicas *replica.Manager
	Records  *ingest.Accumulator
	Table    *table.Table    // see TableConfig
	Shaper   *rebatch.Shaper // corrects the timestamps of the dead letters that are shown; may be nil

	IsDiskLow func() bool // whether any gateway may soon run out of space for its backlog
	Logger    *slog.Logger
}

// Site is implemented by site.Site, where the methods are documented.
type Site interface {
	Image() *metadata.Image
	CreateTable(context.Context, metadata.StreamConfig) error
	CheckMajority() error
	SmallestStore() (bytes int64)
}

// TableConfig returns the config of Config.Table.
func TableConfig() table.Config { return table.Config{Name: "kept", Choose: choose} }

// markPrefix starts the keys of the table whose values are positions.
const markPrefix = "mark/"

// choose implements table.Config.Choose. Any gateway may write a mark, and one that was out of touch must not move it back.
func choose(key string, old, new []byte) table.Choice {
	if strings.HasPrefix(key, markPrefix) && decode[position](new).isBefore(decode[position](old)) {
		return table.Keep
	}
	return table.Replace
}

func encode(v any) []byte {
	b, _ := msgpack.Marshal(v) // plain fields
	return b
}

// decode returns the zero value if b is empty.
func decode[T any](b []byte) (v T) {
	_ = msgpack.Unmarshal(b, &v) // only encode writes these values
	return v
}

// Queues holds a site's two queues, as one gateway has them.
type Queues struct {
	Messages *Messages
	Letters  *Letters

	cfg *Config
	old *oldDLQ
}

// Open opens the queues before the store runs. The caller must call Close.
func Open(c Config) *Queues {
	q := &Queues{Messages: newMessages(&c), Letters: newLetters(&c), cfg: &c, old: openOldDLQ(&c)}
	q.release()
	q.Messages.measure()
	return q
}

// Close closes the files that Open has opened.
func (q *Queues) Close() error { return q.old.close() }

// checkInterval is how often Run looks for work that no change of the table announces.
const checkInterval = 5 * time.Second

// Run carries out the operator's requests, and frees the space of records that no longer wait, until ctx is canceled. The site
// must have formed. It always returns nil.
func (q *Queues) Run(ctx context.Context, newJudge func() (Judge, error)) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		_ = q.Messages.quota.Run(ctx, func(context.Context, int64) int64 { return q.Messages.measure() })
	})
	running.Go(func() { q.Messages.runRequests(ctx, newJudge) })
	running.Go(func() { q.runImports(ctx) })
	running.Go(func() {
		for range q.cfg.Table.Changes(ctx) {
			q.release()
			chans.Wake(q.Messages.changed)
			chans.Wake(q.Letters.Changed)
		}
	})
	for retry.Sleep(ctx, retry.UntilNext(checkInterval)) == nil {
		q.release() // a replica may have caught up
	}
	return nil
}

func (q *Queues) release() {
	for _, n := range oldestFirst {
		q.Messages.release(n, q.Messages.start(n))
	}
	q.Letters.release(0, q.Letters.prune())
	q.Messages.quota.Measure()
}

// Leads reports whether this gateway is the one that acts for the site.
func (q *Queues) Leads() bool { return q.cfg.Table.Leads() }

// Start returns the offset of the first record that still waits, in a log that holds rejected messages.
func (q *Queues) Start(id metadata.PartitionID) int64 {
	if id.Stream == metadata.KeptMessagesStream {
		return q.Messages.start(id.Partition)
	}
	return loadBookmark(q.cfg.Store, id).Start
}

// Describe adds the queues to d, whose streams must be complete.
func (q *Queues) Describe(d *api.Document) {
	d.Rejected = q.Messages.status()
	d.DLQ = q.Letters.describe(d)
	letters, messages := q.Unreplicated()
	if problem := q.old.problem(); letters > 0 || problem != "" {
		if d.DLQ == nil {
			d.DLQ = &api.DLQ{Streams: map[string]int64{}}
		}
		d.DLQ.Records += letters
		d.DLQ.Unreplicated = letters
		d.DLQ.Problem = problem
	}
	if messages > 0 {
		if d.Rejected == nil {
			d.Rejected = new(api.Rejected)
		}
		d.Rejected.Messages += messages
		d.Rejected.Unreplicated = messages
	}
	if d.Rejected != nil {
		d.MQTT.RejectedStored = d.Rejected.Messages
	}
}
