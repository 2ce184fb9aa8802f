package rig

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// View is the state of a site, combined from the status of its running gateways.
type View struct {
	// Partitions has the report of each partition's leader, or else of its most up-to-date replica. A site creates its
	// internal streams on first use, so two gateways or two views may not list the same partitions.
	Partitions map[metadata.PartitionID]*api.Partition

	Unacked int64  // records that wait in memory for their leader
	Quorum  string // name of the quorum leader
	Running int    // number of gateways that responded
}

func newView() *View {
	return &View{Partitions: map[metadata.PartitionID]*api.Partition{}}
}

// View requests the status of every running gateway.
func (s *Site) View(ctx context.Context) (*View, error) {
	v := newView()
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
	v.Unacked += d.UnackedTotal().Records
	if d.Site != nil && d.Site.Quorum.Leader != "" {
		v.Quorum = d.Site.Quorum.Leader
	}
	for st, p := range d.Partitions() {
		id := st.ID(p)
		if known := v.Partitions[id]; known == nil || isNewer(p, known) {
			v.Partitions[id] = p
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
	for _, p := range v.Partitions {
		n += p.Backlog.Records
	}
	return n
}

// Drained reports whether all of the site's records are upstream and no messages are held in memory. The
// gateways are queried one at a time, so a batch that moved between two of them in the meantime may be
// missing from the view. If batches are still being forwarded, check a second view as well.
func (v *View) Drained() bool {
	for _, p := range v.Partitions {
		if p.Role != api.RoleLeader {
			return false // the leader did not respond
		}
		if p.EndOffset != p.HighWatermark {
			return false // records above the high watermark are about to be acknowledged
		}
	}
	return v.Backlog() == 0 && v.Unacked == 0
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
	b := fmt.Sprintf("%d gateways responded, backlog %d records, %d unacknowledged", v.Running, v.Backlog(), v.Unacked)
	for _, id := range slices.SortedFunc(maps.Keys(v.Partitions), metadata.PartitionID.Compare) {
		p := v.Partitions[id]
		b += fmt.Sprintf("; %s: led by %q in epoch %d, in sync %v, %d drained of %d, end %d, %s %s",
			id, p.Leader, p.LeaderEpoch, p.ISR, p.Cursor, p.HighWatermark, p.EndOffset, p.State, p.Reason)
	}
	return b
}
