package retained

import (
	"bytes"
	"context"
	"maps"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// unstoredWriteInterval is the minimum time between writes of unstored messages. It limits devices that retain every
// reading to five commits per second.
const unstoredWriteInterval = 200 * time.Millisecond

// RetainUnstored retains a message that has no record because the disk is full. New subscribers on this gateway receive
// it immediately. Run writes it to the table, which has reserved space, so that it reaches the other gateways
// and survives a restart.
func (i *Index) RetainUnstored(u record.Unstored) {
	v := encode(u.Message, kindOf(u.Message))
	h, rest := v.header()
	h.flags = h.flags | flagUnstored
	h.partition = u.Partition
	h.offset = u.Before - 1
	v = append(h.append(nil), rest...)

	i.mu.Lock()
	defer i.mu.Unlock()
	old := i.recent[u.Message.Topic]
	if !v.isNewer(old) {
		return
	}
	if len(old) > 0 && i.bytes+len(v)-len(old) > maxRecentBytes {
		i.reject(u.Message.Topic, reasonNoSpace)
		return
	}
	i.putRecent(u.Message, v)
	chans.Wake(i.unstoredAdded)
}

// writeUnstored moves unstored messages from the recent set to the table until ctx is canceled.
func (i *Index) writeUnstored(ctx context.Context) {
	backoff := retry.Backoff{Min: time.Second, Max: minBackoff}
	for chans.Await(ctx, i.unstoredAdded) == nil {
		wait := unstoredWriteInterval
		if err := i.putUnstored(ctx); err == nil {
			backoff.Reset()
		} else {
			wait = backoff.Next()
			chans.Wake(i.unstoredAdded)
		}
		_ = retry.Sleep(ctx, wait)
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastWriteTimeout)
	defer cancel()
	if err := i.putUnstored(last); err != nil {
		i.c.Logger.Warn("mqtt: lost retained messages that were published while the disk was full", "error", err)
	}
}

func (i *Index) putUnstored(ctx context.Context) error {
	i.mu.Lock()
	all := maps.Clone(i.recent)
	i.mu.Unlock()
	maps.DeleteFunc(all, func(_ string, v value) bool { return !v.isUnstored() })
	found := maps.Clone(all)
	maps.DeleteFunc(found, func(topic string, v value) bool { return !i.needsWrite(topic, v) })
	if len(found) > 0 {
		ctx, cancel := context.WithTimeout(ctx, putTimeout)
		defer cancel()
		if err := i.putMessages(ctx, found); err != nil {
			return err
		}
	}
	i.removeRecentIf(func(topic string, v value) bool { return bytes.Equal(v, all[topic]) })
	return nil
}
