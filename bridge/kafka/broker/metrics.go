package broker

import (
	"cmp"

	"github.com/VictoriaMetrics/metrics"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/metric"
)

// counters has the metrics of the server.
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
		connects:      count("connects_total", "Kafka clients that have logged in, or need no login."),
		rejected:      count("connects_rejected_total", "Kafka clients that were refused, for any reason."),
		receivedBytes: count("received_bytes_total", "Bytes of requests from Kafka clients."),
		fetchedBytes:  count("fetched_bytes_total", "Bytes of records for Kafka clients."),
	}
	c.requests(kmsg.Produce)
	c.requests(kmsg.Fetch)
	return c
}

// requests returns the counter of requests of that type.
func (c *counters) requests(key kmsg.Key) *metrics.Counter {
	return metric.Counter(c.set, "cistern_kafka_requests_total", "Requests of Kafka clients by type.", "request", key.Name())
}

// request counts a request.
func (c *counters) request(key kmsg.Key, size int64) {
	c.requests(key).Inc()
	c.receivedBytes.Add(int(size))
}
