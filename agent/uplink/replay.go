package uplink

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/drain/replay"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Each partition is replayed by the gateway that drains it, because that gateway has a replica and an uplink,
// and knows the backlog. The gateway that receives the request first asks all gateways what they have stored,
// so that it can reject the request before any record is sent.

var (
	errReplayRunning   = fault.Unavailable.Errorf("another replay is running: wait until it has finished, or stop it")
	errDrainNotStarted = fault.Unavailable.Errorf("try again when `cistern drain` shows that its drain has started")
)

// Replay implements admin.ReplayFunc.
func (u *Upstream) Replay(ctx context.Context, r api.ReplayRequest, report func(api.ReplayProgress)) error {
	if err := (replay.Selection{Topic: r.Topic}).Validate(); err != nil {
		return err
	}
	var exact record.LogRange
	if r.Records != "" && r.Records != api.PreviousCluster {
		var err error
		if exact, err = record.ParseLogRange(r.Records); err != nil {
			return fault.Invalid.Wrap(err)
		}
		r.Stream, _, _ = strings.Cut(exact.Log, "/")
	}
	if len(r.Partitions) > 0 {
		return u.replayLocal(ctx, r, report)
	}
	plan, err := u.planReplay(ctx, r.Stream)
	if err != nil {
		return err
	}
	if err := plan.checkStored(r); err != nil {
		return err
	}
	r.ID = time.Now().UTC().Format("20060102T150405Z-") + strings.ToLower(rand.Text()[:6])
	p := u.replayAll(ctx, r, plan, report)
	switch empty := p.Records == 0 && p.Backlog == 0 && len(p.Problems) == 0; {
	case len(p.Problems) == 0 && p.Records+p.Backlog < exact.To-exact.From:
		return cmp.Or(ctx.Err(), fmt.Errorf("this site has %s of those %s: retention has deleted the others, or they are from another site or disk",
			human.Count(p.Records+p.Backlog), human.Plural(exact.To-exact.From, "record")))
	case !empty || ctx.Err() != nil:
		return ctx.Err()
	case r.Records == api.PreviousCluster:
		return fault.NotFound.Errorf("no stored record went to a previous cluster, or they were already replayed or dismissed")
	case p.Undated > 0:
		return fault.NotFound.Errorf("no stored record is in that range: %s. Only --since beginning includes the %s from before the clock was set",
			plan.describe(), human.Plural(p.Undated, "record"))
	case r.Topic != "":
		return fault.NotFound.Errorf("no stored record in that range matches %q: %s", r.Topic, plan.describe())
	}
	return fault.NotFound.Errorf("no stored record is in that range: %s", plan.describe())
}

// checkExists returns an error if a partition does not exist or is never drained, so that trying again would not help.
func (u *Upstream) checkExists(p metadata.PartitionID) error {
	if p.Stream == "" || p.Partition < 0 { // these would select all
		return fault.Invalid.Errorf("%q is not a partition", p)
	}
	_, err := u.drainedPartitions(p.Stream, p.Partition)
	return err
}

// replayPlan is what the gateways of a site can replay.
type replayPlan struct {
	partitions map[string][]metadata.PartitionID // by gateway
	stored     map[string]status.ReplayableRange // by stream, including its orphaned logs
}

// planReplay asks all gateways for their partitions. It returns an error unless every partition has a gateway
// to replay it.
func (u *Upstream) planReplay(ctx context.Context, stream string) (*replayPlan, error) {
	if u.Drain == nil && u.site.IsStandalone() {
		return nil, api.ErrNoUplink
	}
	wanted, err := u.drainedPartitions(stream, api.AllPartitions)
	if err != nil {
		return nil, err
	}
	plan := &replayPlan{map[string][]metadata.PartitionID{}, map[string]status.ReplayableRange{}}
	planned := map[metadata.PartitionID]bool{}
	failures := map[string]error{}
	for _, reply := range u.queryReplayable(ctx, api.ReplayableQuery{Stream: stream}) {
		failures[reply.Gateway] = reply.Err
		for _, x := range reply.Response {
			if !metadata.IsGatewayLocal(x.Partition.Stream) && (planned[x.Partition] || u.drainer(x.Partition) != reply.Gateway) {
				continue // it is being handed over
			}
			planned[x.Partition] = true
			plan.partitions[reply.Gateway] = append(plan.partitions[reply.Gateway], x.Partition)
			origin := metadata.Origin(x.Partition.Stream)
			x.Stored.Add(plan.stored[origin])
			plan.stored[origin] = x.Stored
		}
	}
	for _, p := range wanted {
		if !planned[p] && isReplayed(p.Stream, stream) {
			at := api.DrainedAt{Partition: p.String(), Gateway: u.drainer(p)}
			return nil, fmt.Errorf("nothing was replayed: %s: %w", at, cmp.Or(failures[at.Gateway], errDrainNotStarted))
		}
	}
	return plan, nil
}

// queryReplayable queries all gateways of the site, starting with this one.
func (u *Upstream) queryReplayable(ctx context.Context, q api.ReplayableQuery) []api.Reply[[]api.Replayable] {
	own := api.Reply[[]api.Replayable]{Gateway: u.config.Gateway.Name}
	own.Response, own.Err = u.ListReplayable(ctx, q)
	var others []string
	for _, m := range u.site.Image().Members {
		if m.Name != own.Gateway {
			others = append(others, m.Name)
		}
	}
	replies := api.Ask(u.site, others, func(c *api.Client) ([]api.Replayable, error) { return api.ListReplayable.Send(ctx, c, q) })
	return slices.Insert(replies, 0, own)
}

// isReplayed reports whether a replay of selected ("" for all streams) includes the logs of stream. Delivery
// receipts are replayed only if they are selected by name, because old ones could be mistaken for those of
// new commands with the same ID.
func isReplayed(stream, selected string) bool {
	origin := metadata.Origin(stream)
	switch {
	case metadata.IsRetry(stream):
		return false
	case selected == "":
		return origin != metadata.ReceiptsStream
	}
	return selected == stream || selected == origin
}

// lockReplay allows only one replay at a time, to bound memory use. It waits briefly for a replay that was
// just interrupted.
func (u *Upstream) lockReplay(ctx context.Context) (unlock func(), err error) {
	if u.Drain == nil {
		return nil, api.ErrNoUplink
	}
	select {
	case u.replaying <- struct{}{}:
		return func() { <-u.replaying }, nil
	case <-ctx.Done():
	case <-time.After(drain.StopGrace + time.Second):
	}
	return nil, errReplayRunning
}

// ListReplayable handles an api.ListReplayable request.
func (u *Upstream) ListReplayable(ctx context.Context, q api.ReplayableQuery) (all []api.Replayable, err error) {
	unlock, err := u.lockReplay(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	for _, log := range u.store.Logs() {
		if p := log.Partition(); isReplayed(p.Stream, q.Stream) && u.drainsHere(p) {
			all = append(all, api.Replayable{Partition: p, Stored: replay.Describe(log, u.cfg.Time.BootAt)})
		}
	}
	return all, nil
}

// checkStored returns an error if records of the requested range may have been deleted.
func (p *replayPlan) checkStored(r api.ReplayRequest) error {
	var all status.ReplayableRange
	for _, s := range p.stored {
		all.Add(s)
	}
	if r.Force || r.Since.IsZero() || !r.Since.Before(all.CompleteFrom) {
		return nil
	}
	return fault.Conflict.Errorf("nothing was replayed, because retention has deleted records from the start of that range: %s. "+
		"Use --since %s or later, or add --force to replay what is left", p.describe(), formatTime(all.CompleteFrom))
}

// describe describes the time range that is stored for each stream.
func (p *replayPlan) describe() string {
	var parts []string
	for _, stream := range slices.Sorted(maps.Keys(p.stored)) {
		s := p.stored[stream]
		text := fmt.Sprintf("stream %q has records from %s to %s", stream, formatTime(s.Oldest), formatTime(s.Newest))
		switch {
		case !s.HasRecords:
			text = fmt.Sprintf("stream %q is empty", stream)
		case s.Oldest.IsZero() && s.Newest.IsZero():
			text = fmt.Sprintf("stream %q has no records with a valid time", stream)
		case !s.Oldest.IsZero() && s.CompleteFrom.After(s.Oldest):
			text += ", all of them from " + formatTime(s.CompleteFrom)
		}
		parts = append(parts, text)
	}
	return cmp.Or(strings.Join(parts, "; "), "no stream is drained")
}

// formatTime formats a time so that --since accepts it, in any time zone.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return "an unknown time"
	}
	return t.UTC().Format("2006-01-02T15:04:05.000Z")
}

// replayAll has each gateway replay its partitions, and returns the sum of their results. If one fails, the
// others continue.
func (u *Upstream) replayAll(ctx context.Context, r api.ReplayRequest, plan *replayPlan, report func(api.ReplayProgress)) status.ReplayProgress {
	gateways := slices.Sorted(maps.Keys(plan.partitions))
	var mu sync.Mutex
	parts := slices.Repeat([]status.ReplayProgress{{Searching: true}}, len(gateways))
	sum := func() (p status.ReplayProgress) {
		mu.Lock()
		defer mu.Unlock()
		for _, part := range parts {
			p.Add(part)
		}
		return p
	}
	replayPart := func(i int) {
		part := r
		part.Partitions = plan.partitions[gateways[i]]
		err := u.replayAt(ctx, gateways[i], part, func(p api.ReplayProgress) {
			mu.Lock()
			defer mu.Unlock()
			parts[i] = p.ReplayProgress
			if p.WaitReason != "" && !u.site.IsStandalone() {
				parts[i].WaitReason = fmt.Sprintf("at %s: %s", gateways[i], p.WaitReason)
			}
		})
		mu.Lock()
		defer mu.Unlock()
		p := &parts[i]
		p.Searching = false
		p.WaitReason = ""
		if err != nil && ctx.Err() == nil {
			p.Problems = append(p.Problems, fmt.Sprintf("gateway %s has not finished its partitions: %v", gateways[i], err))
		}
	}
	whileReporting(r.ID, sum, report, func() {
		var running sync.WaitGroup
		for i := range gateways {
			running.Go(func() { replayPart(i) })
		}
		running.Wait()
	})
	return sum()
}

func (u *Upstream) replayAt(ctx context.Context, gateway string, r api.ReplayRequest, report func(api.ReplayProgress)) error {
	if gateway == u.config.Gateway.Name {
		return u.replayLocal(ctx, r, report)
	}
	client, err := u.site.Client(gateway)
	if err != nil {
		return err
	}
	return client.Replay(ctx, r, report)
}

// replayLocal replays r.Partitions, which this gateway must be draining when it starts. If their drains move
// to another gateway, it continues for as long as its own uplink works; see awaitTakeover.
func (u *Upstream) replayLocal(ctx context.Context, r api.ReplayRequest, report func(api.ReplayProgress)) error {
	unlock, err := u.lockReplay(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	c := replay.Config{
		ID: r.ID, Selection: replay.Selection{Topic: r.Topic, Since: r.Since, Until: r.Until, BootAt: u.cfg.Time.BootAt},
		Sink: linkedSink{u.sink, u}, Limiter: u.limiter, Envelope: u.config.Uplink.Envelope, TimeFor: u.timeFor,
		Paused: func(p metadata.PartitionID) bool { return drain.IsPaused(u.Cursors.Get(drain.StateKey(p))) },
	}
	left := u.leftBehind()
	for _, p := range r.Partitions {
		source, err := u.replaySource(p)
		if err != nil {
			return cmp.Or(u.checkExists(p), err)
		}
		if r.Records == api.PreviousCluster {
			source.Begin, source.End = left[p].From, left[p].To
		} else if exact, err := record.ParseLogRange(r.Records); err == nil { // otherwise it is empty
			source.Limit(exact)
		}
		c.Sources = append(c.Sources, source)
	}
	u.log.Info("replay started", "id", r.ID, "since", r.Since, "until", r.Until, "partitions", len(c.Sources))
	running := replay.New(c)
	ctx, end := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { end(u.awaitTakeover(ctx, r.Partitions)) })
	whileReporting(r.ID, running.Progress, report, func() { err = running.Run(ctx) })
	if err != nil {
		err = cmp.Or(context.Cause(ctx), err)
	}
	end(nil)
	watching.Wait()
	if p := running.Progress(); err != nil || len(p.Problems) > 0 {
		u.log.Warn("replay is incomplete", "id", r.ID, "records", p.Records, "sent", p.Sent, "problems", p.Problems, "error", err)
		return err
	}
	u.log.Info("replay is complete", "id", r.ID, "records", running.Progress().Records)
	if err := u.settleReplayed(&c, left); err != nil { // failing would have the operator send them once more
		u.log.Warn("the warning about the replayed records stays until it is dismissed", "id", r.ID, "error", err)
	}
	return nil
}

// awaitTakeover returns an error once this gateway's uplink has stayed down and another gateway has taken
// over the drain of one of the partitions. The site is healthy in that state, so the uplink might never be
// repaired, and the replay would wait forever. A replay can't move with the drain, because its position and
// sequence numbers refer to a view that only this gateway has. awaitTakeover returns nil when ctx is
// canceled.
func (u *Upstream) awaitTakeover(ctx context.Context, partitions []metadata.PartitionID) error {
	timeout := cmp.Or(u.config.Internal.DrainAfter, controller.DefaultPolicy().DrainAfter)
	for lastUp := time.Now(); retry.Sleep(ctx, api.ReplayInterval) == nil; {
		if (linkedSink{u.sink, u}).Uplink().State == status.UplinkUp {
			lastUp = time.Now()
		}
		if time.Since(lastUp) < timeout {
			continue
		}
		for _, p := range partitions {
			if by := u.drainer(p); by != "" && by != u.config.Gateway.Name {
				return fmt.Errorf("its uplink is down, and gateway %s has taken over the drain of %s. A new replay goes through that gateway; "+
					"more records than reported may have arrived", by, p)
			}
		}
	}
	return nil
}

func (u *Upstream) replaySource(p metadata.PartitionID) (s replay.Source, err error) {
	log := u.store.Log(p)
	if log == nil {
		return s, fault.Unavailable.Errorf("%s has no replica here", p)
	}
	s = replay.Source{Log: replayLog{log, u.cfg.Replicas}, End: log.HighWatermark(), Codec: u.codecFor(p.Stream)}
	if live, err := drain.DecodeCursor(u.Cursors.Get(drain.StateKey(p))); err == nil { // otherwise it was never drained
		s.Target = live.Target
	}
	for _, live := range u.Drain.Status().Partitions {
		if live.Partition == p && live.State == status.DrainStopped {
			s.Stopped = live.Reason
		}
	}
	if s.IDs, err = u.Drain.IDs(p); err != nil {
		return s, err
	}
	if s.Skipped, err = u.Drain.Filters(p); err != nil {
		return s, err
	}
	s.Backlog, err = u.Drain.Undrained(p, s.End) // fails unless p is drained here, so tables can't be replayed
	return s, err
}

// whileReporting calls run, and reports the progress at the start, every api.ReplayInterval, and at the end.
func whileReporting(id string, progress func() status.ReplayProgress, report func(api.ReplayProgress), run func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		run()
	}()
	tick := time.NewTicker(api.ReplayInterval)
	defer tick.Stop()
	for running := true; running; {
		report(api.ReplayProgress{ID: id, ReplayProgress: progress()})
		select {
		case <-done:
			running = false
		case <-tick.C:
		}
	}
	report(api.ReplayProgress{ID: id, ReplayProgress: progress()})
}

// replayLog reads the way subscribers do: commits take priority, and records that were lost on disk come from
// another replica.
type replayLog struct {
	*segstore.Log
	replicas *replica.Manager
}

// Read implements replay.Log.
func (l replayLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	if metadata.IsGatewayLocal(l.Partition().Stream) { // it has no replicas
		return l.ReadPaced(offset, buf, maxBytes)
	}
	return l.replicas.ReadCommitted(l.Log, offset, buf, maxBytes)
}

// linkedSink reports an unresponsive uplink as down, as the status does.
type linkedSink struct {
	drain.Sink
	upstream *Upstream
}

// Uplink implements drain.Sink.
func (s linkedSink) Uplink() status.Uplink {
	u := s.Sink.Uplink()
	s.upstream.silence.markIfSilent(&u, s.upstream.network.Link(), time.Now())
	return u
}
