package health

import (
	"context"
	"slices"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	reportsRetention      = 25 * time.Hour // retention of metadata.StatusStream
	reportsRetentionBytes = 16 << 20
	// storeTimeout is how long a report may wait for the journal to accept it before it is dropped.
	storeTimeout = time.Second
)

// reportsWindow is the commit window for reports, which lets them share a commit with other records in their
// lane. It is a variable so that tests can change it.
var reportsWindow = 10 * time.Second

var statusPartition = metadata.PartitionID{Stream: metadata.StatusStream}

// peersPerStep is the number of other gateways that a gateway asks for their reports per fleet.SiteStep, on
// average. Large sites are sampled less often, because the total cost grows with the square of their size.
const peersPerStep = 4

// sample collects the site's reports for each status that check passes on, until ctx is canceled, so that the web UI
// can plot what happened before it was opened. While no messages flow it asks the other gateways only once per
// Interval, so that an idle site stays quiet.
func (r *Reports) sample(ctx context.Context) {
	var before activity
	for {
		var d *api.Document
		select {
		case <-ctx.Done():
			return
		case d = <-r.polled:
		}
		now := activityOf(d)
		peers := 0
		if d.Site != nil {
			peers = len(d.Site.Members) - 1
		}
		isIdle := peers > 0 && now == before && now.backlog == 0
		every := fleet.SiteStep * time.Duration((peers+peersPerStep-1)/peersPerStep)
		if isIdle {
			every = r.Interval()
		}
		switch {
		case r.sinceCollected() > every-fleet.SiteStep: // the next status would be too late
			r.collect(ctx, d, r.Interval())
			before = now
		case isIdle && hasAllPartitions(d):
			r.fleet.AddIdle(time.Now())
		}
	}
}

// activity holds the numbers of a gateway's status that change when messages flow.
type activity struct{ received, stored, backlog int64 }

func activityOf(d *api.Document) activity {
	stored, _ := d.Counts()
	return activity{d.Received(), stored, d.BacklogTotal().Records}
}

// hasAllPartitions reports whether a gateway in a site would notice any message that another one stores.
func hasAllPartitions(d *api.Document) bool {
	for _, p := range d.Partitions() {
		if !slices.Contains(p.ISR, d.Gateway.Name) {
			return false
		}
	}
	return true
}

func (r *Reports) sinceCollected() time.Duration {
	r.collecting.Lock()
	defer r.collecting.Unlock()
	return time.Since(r.collected)
}

// store appends reports to the status stream. It never waits for the disk.
func (r *Reports) store(ctx context.Context, now time.Time, all []report) {
	c := metadata.DefaultStreamConfig(metadata.StatusStream)
	c.SiteOnly = true
	c.WhenFull = metadata.DropOldest
	c.DropUndrained = true
	c.RetentionTime = reportsRetention
	c.RetentionBytes = reportsRetentionBytes
	c.CommitWindow = reportsWindow
	err := r.cfg.Store.PutStream(c)
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for _, one := range all {
		record := batch.Record{Timestamp: now.UnixMilli(), Key: []byte(r.key(one.gateway)), Value: one.value}
		if err == nil {
			err = r.cfg.Records.Append(ctx, statusPartition, &record, nil, 0)
		}
	}
	if err != nil {
		r.unstored.Inc()
		r.cfg.Logger.Debug("reports were not stored", "error", err)
	}
}

// loadHistory adds the stored reports of the last day to the fleet.
func (r *Reports) loadHistory(now time.Time) {
	log := r.cfg.Store.Log(statusPartition)
	if log == nil {
		return
	}
	first := log.OffsetForTime(log.StartOffset(), now.Add(-24*time.Hour).UnixMilli())
	stored := tail.Range{Log: log, Partition: statusPartition, Next: first, End: log.HighWatermark()}
	// After an error, part of the chart is missing.
	_ = stored.Emit(context.Background(), "#", func(record *api.TailRecord) error {
		if record.Value != nil {
			r.fleet.Restore(record.Key, []byte(*record.Value), record.Time)
		}
		return nil
	})
}
