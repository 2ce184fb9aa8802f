package table

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// rewriteBytes limits a batch of rewritten values. It fits the smallest segment.
const rewriteBytes = segstore.SegmentBytesMin / 2

// errMoved is the reason to refuse a batch of old values: other records were appended before it.
var errMoved = errors.New("the table has changed meanwhile")

// role returns this gateway's role for the table's partition. Without Config.Replicas it leads.
func (t *Table) role() replica.Role {
	if t.c.Replicas == nil {
		return replica.RoleLeader
	}
	_, role := t.c.Replicas.RoleOf(t.id)
	return role
}

// reportNeeded reports to the log which records the table needs. It returns false if that is not known,
// because not all records that were read are confirmed.
func (t *Table) reportNeeded() bool {
	v := t.values
	if t.role() == replica.RoleIdle || v.next > v.log.HighWatermark() {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	v.findOldest()
	v.log.Release(v.oldest)
	t.notifyChange()
	return true
}

// compact lets the log free replaced values: the leader requests a rewrite of the live values, and does it.
// Call it when the log has been read up to the high watermark. If no values have to be rewritten, it only reports
// the needed records, and only if isDue is true.
func (t *Table) compact(ctx context.Context, isDue bool) {
	v := t.values
	wanted := int64(0)
	if v.appended > t.rewriteInterval(v.bytes) {
		wanted = v.next
	}
	if !isDue && wanted == 0 && v.requested <= v.oldest || !t.reportNeeded() {
		return
	}
	switch {
	case v.oldest < v.requested && t.role() == replica.RoleLeader:
		t.rewrite(v)
	case wanted > 0 && t.role() == replica.RoleLeader && (v.requested >= t.lastRequest || time.Since(t.lastRequestAt) >= requestAgain):
		t.request(ctx, wanted)
	}
}

// rewriteInterval returns how many bytes are appended between two rewrites, if the live values have this many. A longer
// interval takes more disk space, and a start reads more. A shorter one writes the values more often.
func (t *Table) rewriteInterval(live int) int64 {
	usual := max(1<<20, 4*int64(live))
	return max(min(usual, t.storeBytes/16), 2*int64(live)) // replaced values must not fill a small store
}

const (
	requestAgain   = time.Minute // a request that is not in the log by then is repeated
	requestTimeout = time.Second // for appending a request
)

// request announces that all values below an offset are rewritten.
func (t *Table) request(ctx context.Context, below int64) {
	t.lastRequest, t.lastRequestAt = below, time.Now()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r := batch.Record{Timestamp: time.Now().UnixMilli(), Value: binary.BigEndian.AppendUint64(nil, uint64(below))}
	if err := t.c.Records.Append(ctx, t.id, &r, nil, 0); err != nil {
		t.c.Logger.Debug("the request to rewrite values of a table failed, and will be repeated", "table", t.c.Name, "error", err)
	}
}

// rewrite appends a batch with the oldest values again. When it is confirmed, or refused with errMoved, Run calls
// rewrite for the next ones.
func (t *Table) rewrite(v *values) {
	c, _ := t.c.Store.Stream(t.id.Stream)
	b, err := v.oldestValues(c.Codec)
	if err != nil {
		t.c.Logger.Error("values of a table can't be rewritten", "table", t.c.Name, "error", err)
		return
	}
	next := v.next
	t.submit([][]byte{b}, 0, func(_ int32, base int64) error {
		if base != next {
			return errMoved
		}
		return nil
	}, func(int64, error) {})
}

// oldestValues returns a batch with the oldest of the values that have to be rewritten.
func (v *values) oldestValues(codec metadata.Codec) ([]byte, error) {
	var keys []string
	for k, e := range v.byKey {
		if e.offset < v.requested {
			keys = append(keys, k)
		}
	}
	slices.SortFunc(keys, func(a, b string) int { return cmp.Compare(v.byKey[a].offset, v.byKey[b].offset) })
	b := batch.NewBuilder(codec)
	defer b.Reset()
	now := time.Now().UnixMilli()
	for _, k := range keys {
		if e := v.byKey[k]; b.Count() > 0 && b.Size()+e.size(k) > rewriteBytes {
			break
		}
		if _, err := b.Append(&batch.Record{Timestamp: now, Key: []byte(k), Value: v.byKey[k].value}); err != nil {
			return nil, err
		}
	}
	return b.AppendTo(nil, batch.NoProducer)
}
