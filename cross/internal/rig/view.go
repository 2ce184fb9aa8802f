package rig

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
	"cistern/segstore/forward"
)

// View is the state of a site, combined from the status of its running gateways.
type View struct {
	Partitions []api.Partition // all streams, as reported by the leader or else by the most up-to-date replica
	Names      []string        // partition names, such as "mqtt/0"
	Parked     api.Parked
	Parking    forward.Counts // counts of parked batches, summed over the running gateways
	Quorum     string         // name of the quorum leader
	Running    int            // number of gateways that responded
}

// View requests the status of every running gateway.
func (s *Site) View(ctx context.Context) (*View, error) {
	v := &View{Parked: api.Parked{OldestSeconds: -1}}
	var failed error
	for _, g := range s.Gateways {
		if !g.Running() {
			continue
		}
		d, err := g.Status(ctx)
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", g.Name, err))
			continue
		}
		v.add(d)
	}
	if v.Running == 0 {
		return nil, errors.Join(failed, errors.New("no gateway responded"))
	}
	return v, nil
}

func (v *View) add(d *api.Document) {
	v.Running++
	v.Parked.Add(d.ParkedTotal())
	if d.Site != nil {
		if d.Site.Quorum.Leader != "" {
			v.Quorum = d.Site.Quorum.Leader
		}
		v.Parking.Add(forward.Counts(d.Site.Parking))
	}
	n := 0
	for _, st := range d.Streams {
		if st.Name == metadata.AuditStream {
			continue
		}
		for _, p := range st.Partitions {
			if n == len(v.Partitions) {
				v.Partitions = append(v.Partitions, p)
				v.Names = append(v.Names, fmt.Sprintf("%s/%d", st.Name, p.Partition))
			} else if isNewer(&p, &v.Partitions[n]) {
				v.Partitions[n] = p
			}
			n++
		}
	}
}

// isNewer reports whether a is a more up-to-date report than b. The higher leader epoch wins, then the
// leader's own report, then the higher high watermark.
func isNewer(a, b *api.Partition) bool {
	if a.LeaderEpoch != b.LeaderEpoch {
		return a.LeaderEpoch > b.LeaderEpoch
	}
	if a.Role != b.Role && (a.Role == api.RoleLeader || b.Role == api.RoleLeader) {
		return a.Role == api.RoleLeader
	}
	return a.HighWatermark > b.HighWatermark
}

// Backlog returns the number of records that have been acknowledged but not yet drained.
func (v *View) Backlog() (n int64) {
	for i := range v.Partitions {
		n += v.Partitions[i].Backlog.Records
	}
	return n
}

// Leaders returns the name of each partition's leader, or "" for a partition that has none.
func (v *View) Leaders() []string {
	names := make([]string, len(v.Partitions))
	for i := range v.Partitions {
		names[i] = v.Partitions[i].Leader
	}
	return names
}

// Drained reports whether all of the site's records are upstream and no messages are held in memory. The
// gateways are queried one at a time, so a batch that moved between two of them in the meantime may be
// missing from the view. If batches are still being forwarded, check a second view as well.
func (v *View) Drained() bool {
	for i := range v.Partitions {
		p := &v.Partitions[i]
		if p.Role != api.RoleLeader {
			return false // the leader did not respond
		}
		if p.EndOffset != p.HighWatermark {
			return false // records above the high watermark are about to be acknowledged
		}
	}
	return v.Backlog() == 0 && v.Parked.Records+v.Parked.Unacked == 0
}

// AwaitView returns the first view for which wanted returns true. If progress is not nil, it is called with
// each view along the way.
func (s *Site) AwaitView(ctx context.Context, interval time.Duration, wanted func(*View) bool, progress func(*View)) (*View, error) {
	var last *View
	for {
		v, err := s.View(ctx)
		if err == nil {
			last = v
			if progress != nil {
				progress(v)
			}
			if wanted(v) {
				return v, nil
			}
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%w; %s", ctx.Err(), last.summary())
		case <-time.After(interval):
		}
	}
}

func (v *View) summary() string {
	if v == nil {
		return "no gateway responded"
	}
	b := fmt.Sprintf("%d gateways responded, backlog %d records, parked %s", v.Running, v.Backlog(), v.Parked)
	for i := range v.Partitions {
		p := &v.Partitions[i]
		b += fmt.Sprintf("; %d: led by %q in epoch %d, in sync %v, %d drained of %d, end %d, %s %s",
			p.Partition, p.Leader, p.LeaderEpoch, p.ISR, p.Cursor, p.HighWatermark, p.EndOffset, p.State, p.Reason)
	}
	return b
}
