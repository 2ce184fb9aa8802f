package table

import (
	"bytes"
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

// rewriteBytes limits a batch of rewritten values so that it fits in the smallest segment.
const rewriteBytes = segstore.MinSegmentBytes / 2

// errMoved rejects a batch of rewritten values because other records were appended ahead of it.
var errMoved = errors.New("the table was changed concurrently")

// role returns this gateway's role for the table's partition. If Config.Replicas is nil, it is always the
// leader.
func (t *Table) role() replica.Role {
	if t.c.Replicas == nil {
		return replica.RoleLeader
	}
	_, role := t.c.Replicas.RoleOf(t.id)
	return role
}

// releaseUnneeded releases the records that the table no longer needs. It returns false if that cannot be
// determined because some of the records read are not acknowledged.
func (t *Table) releaseUnneeded() bool {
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

// compact allows the log to free superseded values by having the leader request and carry out a rewrite of
// the live values. Call it after reading the log up to the high watermark. If no values need rewriting, it
// only releases unneeded records, and only if a periodic check is due.
func (t *Table) compact(ctx context.Context, due bool) {
	v := t.values
	wanted := int64(0)
	if v.appended > t.rewriteInterval(v.bytes) {
		wanted = v.next
	}
	hasWork := due || wanted != 0 || v.oldest < v.requested
	if !hasWork || !t.releaseUnneeded() {
		return
	}
	switch {
	case v.oldest < v.requested && t.role() == replica.RoleLeader:
		t.rewrite(v)
	case wanted > 0 && t.role() == replica.RoleLeader && !t.isRequestPending(v):
		t.request(ctx, wanted)
	}
}

// isRequestPending reports whether this gateway's last rewrite request has yet to appear in the log and is too
// recent to retry.
func (t *Table) isRequestPending(v *values) bool {
	return v.requested < t.lastRequest && time.Since(t.lastRequestAt) < requestRetryInterval
}

// rewriteInterval returns how many bytes are appended between rewrites, given the size of the live values. A
// longer interval uses more disk space and means more to read at startup, while a shorter one writes the
// values more often.
func (t *Table) rewriteInterval(live int) int64 {
	usual := max(1<<20, 4*int64(live))
	return max(min(usual, t.storeBytes/16), 2*int64(live)) // superseded values must not fill a small store
}

const (
	requestRetryInterval = time.Minute // retry a request that has not appeared in the log by then
	requestTimeout       = time.Second // for appending a request
)

// request appends a request to rewrite all values below an offset.
func (t *Table) request(ctx context.Context, below int64) {
	t.lastRequest = below
	t.lastRequestAt = time.Now()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r := batch.Record{Timestamp: time.Now().UnixMilli(), Value: binary.BigEndian.AppendUint64(nil, uint64(below))}
	if err := t.c.Records.Append(ctx, t.id, &r, nil, 0); err != nil {
		t.c.Logger.Debug("the request to rewrite values of a table failed and will be retried", "table", t.c.Name, "error", err)
	}
}

// rewrite appends a batch with the oldest values again. Once the batch is acknowledged, or rejected with
// errMoved, Run calls rewrite for the next one.
func (t *Table) rewrite(v *values) {
	c, _ := t.c.Store.Stream(t.id.Stream)
	b, err := t.oldestValues(v, c.Codec)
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

// oldestValues returns a batch with the oldest of the values that need rewriting.
func (t *Table) oldestValues(v *values, codec metadata.Codec) ([]byte, error) {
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
		for _, value := range t.withLatest(k, v.byKey[k].value) {
			if _, err := b.Append(&batch.Record{Timestamp: now, Key: []byte(k), Value: value}); err != nil {
				return nil, err
			}
		}
	}
	return b.AppendTo(nil, batch.NoProducer)
}

// withLatest returns a live value, followed by the one from Config.Latest if that differs.
func (t *Table) withLatest(key string, value []byte) [][]byte {
	if t.c.Latest != nil {
		if later := t.c.Latest(key, value); !bytes.Equal(later, value) {
			return [][]byte{value, later}
		}
	}
	return [][]byte{value}
}
