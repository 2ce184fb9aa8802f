// Package quotatest enforces Kafka's client quotas in front of a kfake broker, which only stores them.
//
// It follows Kafka's ClientQuotaManager and KIP-219. Usage is measured for each client ID over 11 samples of a
// second. The response to a client that is over a quota has a throttle time, and its connection is muted for that
// long. A throttled Fetch response has no partitions and no error, and does not count against the quota.
//
// It differs from Kafka in these ways: there are no quotas for users; all brokers share one measurement; quotas do not
// survive a restart; every request takes requestTime; and a muted connection delays its next response rather than
// the processing of that request.
package quotatest

import (
	"net"
	"slices"
	"sync"
	"time"
)

// The names of the quotas, as in kafka-configs.sh.
const (
	ConsumerByteRate  = "consumer_byte_rate"
	ProducerByteRate  = "producer_byte_rate"
	RequestPercentage = "request_percentage"
)

// Default stands for all client IDs that have no quota of their own.
const Default = "<default>"

const (
	sampleLength = time.Second // quota.window.size.seconds
	samples      = 11          // quota.window.num
	// minWindow is the shortest time over which a rate is measured.
	minWindow = (samples - 1) * sampleLength
	// requestTime is what each request counts against RequestPercentage.
	requestTime = time.Millisecond
)

// Quotas holds the quotas and the usage of a cluster's clients. The zero value has no quotas, and is safe for
// concurrent use.
type Quotas struct {
	mu     sync.Mutex
	limits map[quota]float64
	usage  map[quota][]sample // oldest first
}

type quota struct{ clientID, name string }

type sample struct {
	start time.Time
	sum   float64
}

// Set sets a quota for a client ID, or for [Default]. A limit of 0 removes it. Clients can also send
// AlterClientQuotas.
func (q *Quotas) Set(clientID, name string, limit float64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.limits == nil {
		q.limits = map[quota]float64{}
		q.usage = map[quota][]sample{}
	}
	q.limits[quota{clientID, name}] = limit
}

// Listen wraps a function such as net.Listen, for kfake.ListenFn. The broker must not use TLS.
func (q *Quotas) Listen(listen func(network, address string) (net.Listener, error)) func(network, address string) (net.Listener, error) {
	return func(network, address string) (net.Listener, error) {
		l, err := listen(network, address)
		if err != nil {
			return nil, err
		}
		return listener{l, q}, nil
	}
}

// limit returns the limit that applies to a client, or 0 if there is none.
func (q *Quotas) limit(of quota) float64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	if own := q.limits[of]; own > 0 {
		return own
	}
	return q.limits[quota{Default, of.name}]
}

// record adds to a client's usage, and returns its throttle time.
func (q *Quotas) record(of quota, value float64) time.Duration {
	limit := q.limit(of)
	if limit == 0 {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	usage := slices.DeleteFunc(q.usage[of], func(s sample) bool { return now.Sub(s.start) >= samples*sampleLength })
	if len(usage) == 0 || now.Sub(usage[len(usage)-1].start) >= sampleLength {
		usage = append(usage, sample{start: now})
	}
	usage[len(usage)-1].sum += value
	q.usage[of] = usage

	sum := 0.0
	for _, s := range usage {
		sum += s.sum
	}
	window := minWindow + now.Sub(usage[0].start)%sampleLength
	return max(0, time.Duration(sum/limit*float64(time.Second))-window).Round(time.Millisecond)
}
