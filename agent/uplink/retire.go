package uplink

import (
	"cmp"
	"maps"
	"sync/atomic"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// RetiredGrace is how long a stream must have been retired before its records are deleted. It lets connected
// subscribers catch up, and a gateway that has just started learn the site's metadata.
const RetiredGrace = 30 * time.Second

// Retirer retires the streams that no gateway's config declares, once they are drained.
//
// A retired stream keeps its name, offsets and cursors, and nothing records that it is retired. It is simply back
// when a config declares it, or a late record arrives. If it were deleted, a gateway with an older config would
// create it anew, and the other gateways would drain their logs again as orphans.
type Retirer struct {
	cursors      *Cursors
	cfg          Config
	awaitsReplay func(*segstore.Log) bool
	since        atomic.Pointer[map[string]time.Time] // the streams that were retired at the last Poll
}

func newRetirer(cfg Config, cursors *Cursors, awaitsReplay func(*segstore.Log) bool) *Retirer {
	r := &Retirer{cfg: cfg, cursors: cursors, awaitsReplay: awaitsReplay}
	r.since.Store(new(map[string]time.Time))
	return r
}

// declares reports whether this gateway's config has a stream.
func (r *Retirer) declares(stream string) bool {
	_, declared := r.cfg.live().Stream(stream)
	return declared
}

// IsUndeclaredHere implements drain.Config.IsUndeclared. It ignores the other gateways' configs: after a restart of
// the whole site, the metadata has their previous ones for a moment, which is enough to recreate a topic.
func (r *Retirer) IsUndeclaredHere(stream string) bool {
	origin := metadata.Origin(stream)
	s := r.cfg.Site.Image().Streams[origin]
	return s != nil && s.Config.NeedsDeclaration() && !r.declares(origin)
}

// isUndeclared reports whether no gateway's config declares a stream.
func (r *Retirer) isUndeclared(image *metadata.Image, stream string) bool {
	return !r.declares(stream) && image.IsUndeclared(stream)
}

// IsRetired reports whether no config declares a stream, and this gateway knows of no backlog in it.
func (r *Retirer) IsRetired(stream string) bool {
	image := r.cfg.Site.Image()
	if !r.isUndeclared(image, stream) {
		return false
	}
	for n, state := range image.Streams[stream].Partitions {
		if state.Leader == metadata.NoNode || !r.isDrained(image, metadata.PartitionID{Stream: stream, Partition: int32(n)}) {
			return false
		}
	}
	return true
}

// isDrained reports whether a partition's local log has no backlog according to the stored cursor, which is where
// the next drainer would start, even if retention has emptied the log.
func (r *Retirer) isDrained(image *metadata.Image, p metadata.PartitionID) bool {
	store := r.cfg.Store
	log := store.Log(p)
	if c, _ := store.Stream(p.Stream); log == nil || !c.Drains() || log.EndOffset() == 0 {
		return true
	}
	cursor := image.Drains[p].Cursor
	if r.cursors.isLocal(p) {
		cursor = store.State().Get(drain.StateKey(p))
	}
	if !hasRecords(log) { // it may have no epochs left, which DrainedOffset needs
		backlog, err := drain.Backlog(cursor, log.EndOffset())
		return err == nil && backlog == 0
	}
	drained, err := drain.DrainedOffset(cursor, log)
	return err == nil && drained >= log.EndOffset()
}

// Image returns the site's metadata without the streams that were retired at the last Poll.
func (r *Retirer) Image() *metadata.Image {
	retired := *r.since.Load()
	if len(retired) == 0 {
		return r.cfg.Site.Image()
	}
	image := *r.cfg.Site.Image()
	image.Streams = maps.Clone(image.Streams)
	for name := range retired {
		delete(image.Streams, name)
	}
	return &image
}

// Poll expires the records of retired streams, up to the offset that neededFrom returns for each log. A stream with
// drain = false keeps its retention, since the site has the only copy. So does a log with records that a new cluster lacks.
// Call Poll every few seconds, from one goroutine.
func (r *Retirer) Poll(neededFrom func(*segstore.Log) int64) {
	image := r.cfg.Site.Image()
	before := *r.since.Load()
	since := map[string]time.Time{}
	for name := range image.Streams {
		if r.IsRetired(name) {
			since[name] = cmp.Or(before[name], time.Now())
		}
	}
	r.since.Store(&since)
	store := r.cfg.Store
	for _, log := range store.Logs() {
		p := log.Partition()
		if c, _ := store.Stream(p.Stream); !c.Drains() || !r.isUndeclared(image, p.Stream) {
			continue
		}
		switch at, retired := since[p.Stream]; {
		case hasBacklog(log):
		case !retired:
			r.cursors.writeSoon(p)
		case hasRecords(log) && time.Since(at) >= RetiredGrace && !r.awaitsReplay(log):
			log.ExpireReleased(neededFrom(log))
		}
	}
}
