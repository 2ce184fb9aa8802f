package kafka

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/retry"
	"cistern/gossip/transport/rpc"
)

// A broker responds to a Fetch that would exceed the client's quota with a throttle time, no error and no partitions
// (KIP-219). It measures usage over about 11 seconds, and never splits the first batch. So a batch that is larger than
// the quota for that time is withheld however long the client waits.
const (
	// maxThrottledWait is how long a Fetch waits for the quota before it fails with ErrThrottled. The waits double
	// from minThrottledWait, because each try uses up request_percentage, and the last one outlasts the measurement.
	maxThrottledWait = 30 * time.Second
	minThrottledWait = 250 * time.Millisecond
	// maxMuted is the longest throttle time for which a connection is kept. The broker reads nothing from it in that
	// time, which is minutes after a batch that is far too large, and other requests would time out.
	maxMuted = 15 * time.Second
	// ThrottleShownFor is how long a quota is still reported after the throttle time, so that the report doesn't flicker.
	ThrottleShownFor = 10 * time.Second

	// A response that lists records but has none is tried maxEmptyFetches times. A request that allows no wait can
	// get that from a broker that has to load them first.
	maxEmptyFetches = 3
	emptyFetchDelay = time.Second
)

// FetchResult holds the batches fetched from one partition.
type FetchResult struct {
	Partition int32
	Batches   []byte // the last one may be incomplete
	// HighWatermark is the offset at which the readable records end. For [Poller.Poll], that is the last stable offset.
	HighWatermark int64
	Aborted       []kmsg.FetchResponseTopicPartitionAbortedTransaction // transactions in Batches that readers must skip
	// Took is the response time of the request that returned this result, without earlier tries.
	Took time.Duration
}

// Fetch returns up to maxBytes of batches, from offset to the high watermark. The first batch is returned
// whole even if it is larger. Fetch does not wait for new records, but it waits for the client's quota.
//
// Besides the usual request errors (see the package documentation), it returns [kerr.OffsetOutOfRange] if
// offset is not in the log, and [ErrThrottled] if the quota has not allowed a response for 30 seconds.
func (c *Client) Fetch(ctx context.Context, leader int32, topic string, partition int32, offset int64, maxBytes int32) (FetchResult, error) {
	connect := func(ctx context.Context) (*Conn, error) { return c.connToNode(ctx, leader) }
	results, err := c.fetch(ctx, connect, newFetchRequest(topic, map[int32]int64{partition: offset}, maxBytes))
	if err != nil {
		return FetchResult{}, err
	}
	return results[0], nil
}

// Poller sends long polls to one broker. It has its own connection, because they would delay other requests.
type Poller struct {
	client *Client
	node   int32
	conn   rpc.Redialer[*Conn]
}

// NewPoller returns a Poller for a broker. It does not connect yet. The caller must close it.
func (c *Client) NewPoller(node int32) *Poller { return &Poller{client: c, node: node} }

// Close closes the connection.
func (p *Poller) Close() { p.conn.Close() }

// Connect opens the connection unless it is open. It returns the errors of [Client.Connect].
func (p *Poller) Connect(ctx context.Context) (*Conn, error) {
	return p.conn.Get(ctx, func(ctx context.Context) (*Conn, error) { return p.client.Connect(ctx, p.node) })
}

// readCommitted is the isolation level at which a Fetch stops before the first open transaction.
const readCommitted = 1

// Poll fetches batches from several partitions of a topic, starting at the given offsets, and returns a result
// for each. Unlike [Client.Fetch], it stops before any open transaction, and if no batches are available, the broker
// holds the request for up to wait. It returns the errors of Client.Fetch if any partition fails.
func (p *Poller) Poll(ctx context.Context, topic string, offsets map[int32]int64, wait time.Duration, maxBytes int32) ([]FetchResult, error) {
	req := newFetchRequest(topic, offsets, maxBytes)
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.MinBytes = 1
	req.IsolationLevel = readCommitted
	return p.client.fetch(ctx, p.Connect, req)
}

func newFetchRequest(topic string, offsets map[int32]int64, maxBytes int32) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.MaxBytes = min(maxBytes, MaxFetchBytes)
	req.SessionEpoch = -1 // no fetch session, so a response lists every partition
	t := kmsg.FetchRequestTopic{Topic: topic}
	for partition, offset := range offsets { // random map order keeps a busy partition from starving the others
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = partition
		p.FetchOffset = offset
		p.PartitionMaxBytes = req.MaxBytes
		t.Partitions = append(t.Partitions, p)
	}
	req.Topics = []kmsg.FetchRequestTopic{t}
	return req
}

// fetch sends a request for one topic until it gets a response that says something about the records.
func (c *Client) fetch(ctx context.Context, connect func(context.Context) (*Conn, error), req *kmsg.FetchRequest) ([]FetchResult, error) {
	backoff := retry.Backoff{Min: minThrottledWait, Max: maxThrottledWait}
	var waited time.Duration // for the quota
	for emptyFetches := 0; ; {
		results, throttle, err := fetchOnce(ctx, connect, req)
		var wait time.Duration
		switch {
		case err != nil:
			return nil, err
		case !isWithheld(req, results):
			return results, nil
		case throttle == 0:
			if emptyFetches++; emptyFetches == maxEmptyFetches {
				return results, nil
			}
			wait = emptyFetchDelay
		case waited >= maxThrottledWait:
			c.readThrottle.extend(0)
			return nil, fmt.Errorf("fetching %s: %w", req.Topics[0].Topic, ErrThrottled)
		default:
			wait = min(max(throttle, backoff.NextExact()), MaxThrottle)
			waited += wait
			c.readThrottle.extend(wait)
			req.MaxBytes = max(1, req.MaxBytes/4) // other clients may be using a part of the quota
		}
		if err := retry.Sleep(ctx, wait); err != nil {
			return nil, err
		}
	}
}

// fetchOnce returns the results in the order of the request's partitions, and the throttle time. There are no
// results if a throttled response lacks a partition.
func fetchOnce(ctx context.Context, connect func(context.Context) (*Conn, error), req *kmsg.FetchRequest) (results []FetchResult, throttle time.Duration, err error) {
	topic := req.Topics[0].Topic
	conn, err := connect(ctx)
	if err != nil {
		return nil, 0, fmt.Errorf("fetching %s: %w", topic, err)
	}
	sent := time.Now().Add(conn.Throttled())
	resp, err := do[*kmsg.FetchResponse](ctx, conn, req)
	if err != nil {
		return nil, 0, fmt.Errorf("fetching %s: %w", topic, err)
	}
	took := time.Since(sent)
	throttle = time.Duration(max(0, resp.ThrottleMillis)) * time.Millisecond
	if throttle > maxMuted {
		conn.Close()
	}
	if err := codeError(resp.ErrorCode, "fetching %s", topic); err != nil {
		return nil, 0, err
	}
	for _, asked := range req.Topics[0].Partitions {
		p := findFetched(resp, topic, asked.Partition)
		switch {
		case p == nil && throttle > 0:
			return nil, throttle, nil
		case p == nil:
			return nil, 0, missingPartitionError("Fetch", topic, asked.Partition)
		case p.ErrorCode != 0:
			return nil, 0, codeError(p.ErrorCode, "fetching %s/%d from offset %d", topic, p.Partition, asked.FetchOffset)
		}
		result := FetchResult{Partition: p.Partition, Batches: p.RecordBatches, HighWatermark: p.HighWatermark, Aborted: p.AbortedTransactions, Took: took}
		if req.IsolationLevel == readCommitted {
			result.HighWatermark = p.LastStableOffset
		}
		results = append(results, result)
	}
	return results, throttle, nil
}

// findFetched returns a partition of a response, or nil.
func findFetched(resp *kmsg.FetchResponse, topic string, partition int32) *kmsg.FetchResponseTopicPartition {
	for _, t := range resp.Topics {
		i := slices.IndexFunc(t.Partitions, func(p kmsg.FetchResponseTopicPartition) bool { return p.Partition == partition })
		if t.Topic == topic && i >= 0 {
			return &t.Partitions[i]
		}
	}
	return nil
}

// isWithheld reports whether the results of fetchOnce have no batches, and do not show that there are none.
func isWithheld(req *kmsg.FetchRequest, results []FetchResult) bool {
	withheld := len(results) == 0
	for i, r := range results {
		if len(r.Batches) > 0 {
			return false
		}
		withheld = withheld || req.Topics[0].Partitions[i].FetchOffset < r.HighWatermark
	}
	return withheld
}

// ReadsThrottled reports whether a quota is holding up a Fetch of the client or of its consumers, or did so within
// [ThrottleShownFor].
func (c *Client) ReadsThrottled() bool {
	until := c.readThrottle.until.Load()
	return until != nil && time.Since(*until) < ThrottleShownFor
}

// readThrottle tracks until when reads have to wait for a quota.
type readThrottle struct {
	until atomic.Pointer[time.Time] // nil if they never had to
}

// extend records that a read has to wait for d.
func (t *readThrottle) extend(d time.Duration) {
	until := time.Now().Add(d)
	for {
		before := t.until.Load()
		if (before != nil && before.After(until)) || t.until.CompareAndSwap(before, &until) {
			return
		}
	}
}
