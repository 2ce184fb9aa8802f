package health

import (
	"context"
	"time"

	"cistern/agent/fleet"
	"cistern/gossip/base/retry"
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

// sample collects the site's reports every few seconds until ctx is canceled, so that the web UI can plot what
// happened before it was opened.
func (r *Reports) sample(ctx context.Context) {
	for {
		every := fleet.SiteStep
		if r.cfg.Site != nil {
			peers := max(1, len(r.cfg.Site.Members())-1)
			every *= time.Duration((peers + peersPerStep - 1) / peersPerStep)
		}
		if retry.Sleep(ctx, retry.UntilNext(min(every, r.Interval()))) != nil {
			return
		}
		r.refresh(ctx)
	}
}

// refresh collects the site's reports, unless that has just been done.
func (r *Reports) refresh(ctx context.Context) {
	r.collecting.Lock()
	old := time.Since(r.collected) > maxReportAge
	r.collecting.Unlock()
	if old {
		r.collect(ctx, r.status(), r.Interval())
	}
}

// store appends reports to the status stream. It never waits for the disk.
func (r *Reports) store(ctx context.Context, now time.Time, all []report) {
	c := metadata.DefaultStreamConfig(metadata.StatusStream)
	c.SiteOnly, c.WhenFull, c.DropUndrained = true, metadata.DropOldest, true
	c.RetentionTime, c.RetentionBytes, c.CommitWindow = reportsRetention, reportsRetentionBytes, reportsWindow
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
	next := log.OffsetForTime(log.StartOffset(), now.Add(-24*time.Hour).UnixMilli())
	var buf []byte
	for next < log.HighWatermark() {
		var err error
		if buf, err = log.ReadPaced(next, buf[:0], 64<<10); err != nil || len(buf) == 0 {
			return // part of the chart will be missing
		}
		for rest := buf; len(rest) > 0; {
			var one []byte
			if one, rest, err = batch.Next(rest); err != nil {
				return
			}
			h, err := batch.ParseHeader(one)
			if err != nil {
				return
			}
			next = h.NextOffset()
			r.addBatch(one)
		}
	}
}

// addBatch adds the reports in a batch to the fleet.
func (r *Reports) addBatch(b []byte) {
	for record, err := range batch.Records(b, batch.MaxDecodedBytes) {
		if err != nil {
			return
		}
		r.fleet.Restore(string(record.Key), record.Value, time.UnixMilli(record.Timestamp))
	}
}
