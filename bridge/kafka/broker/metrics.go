package broker

import (
	"cmp"

	"github.com/VictoriaMetrics/metrics"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/metric"
)

// counters holds the server's metrics.
type counters struct {
	set *metrics.Set

	connects      *metrics.Counter
	rejected      *metrics.Counter
	receivedBytes *metrics.Counter
	fetchedBytes  *metrics.Counter
}

func newCounters(set *metrics.Set) counters {
	set = cmp.Or(set, metrics.NewSet())
	count := func(name, help string) *metrics.Counter { return metric.Counter(set, "cistern_kafka_"+name, help) }
	c := counters{
		set:           set,
		connects:      count("connects_total", "Kafka clients that authenticated or were allowed anonymously."),
		rejected:      count("connects_rejected_total", "Kafka clients that were rejected, for any reason."),
		receivedBytes: count("received_bytes_total", "Bytes of requests from Kafka clients."),
		fetchedBytes:  count("fetched_bytes_total", "Bytes of records sent to Kafka clients."),
	}
	c.requests(kmsg.Produce)
	c.requests(kmsg.Fetch)
	return c
}

// requests returns the counter for the given request type.
func (c *counters) requests(key kmsg.Key) *metrics.Counter {
	return metric.Counter(c.set, "cistern_kafka_requests_total", "Requests from Kafka clients by type.", "request", key.Name())
}

// request counts a request.
func (c *counters) request(key kmsg.Key, size int64) {
	c.requests(key).Inc()
	c.receivedBytes.Add(int(size))
}
