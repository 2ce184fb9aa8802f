//go:build e2e && verify

package kafka

import (
	"strings"
	"testing"

	"cistern/cross/internal/apachekafka"
	"cistern/gossip/base/await"
)

// shortExpiry is the config for a broker that forgets a producer ID after a second.
var shortExpiry = map[string]string{
	"producer.id.expiration.ms":                "1000",
	"producer.id.expiration.check.interval.ms": "100",
}

// awaitExpired waits until the broker has forgotten all producers of a topic.
func awaitExpired(t *testing.T, b *apachekafka.Broker, topic string) {
	t.Helper()
	a := admin(t, b)
	await.True(t, func() bool {
		described, err := a.DescribeProducers(await.Context(t), topicSet(topic))
		must(t, err)
		partitions := described.SortedPartitions()
		// An error response lists no producers either.
		return len(partitions) == 1 && partitions[0].Err == nil && len(partitions[0].ActiveProducers) == 0
	}, "the broker to forget the producers of %s", topic)
}

// The broker forgets the producer between a drain's crash and its restart. It would then accept duplicates,
// so the drain has to work out for itself which records arrived.
func TestExpiredProducerDuplicatesNothing(t *testing.T) {
	if isKafka2() {
		t.Log("not checked: Kafka 2 has no producer.id.expiration.ms")
		return
	}
	t.Parallel()
	b := startBroker(t, shortExpiry)
	log := newBacklog(newTopic(t, b, "forgotten"), 0)
	log.fill(t, 30, 10)
	first := drainTo(t, b, log, newState(), nil)
	first.awaitDrained()
	saved := first.state.afterCrash()
	first.stop()
	for round := range 3 {
		awaitExpired(t, b, log.id.Stream)
		log.fill(t, 10, 10)
		g := drainTo(t, b, log, saved, nil)
		g.awaitDrained()
		if round == 1 {
			saved = g.state // stopped cleanly this time
		} else {
			saved = g.state.afterCrash()
		}
		g.stop()
	}
	checkReceived(t, b, log, 0)

	// The same without a restart.
	g := drainTo(t, b, log, saved, nil)
	for range 3 {
		log.fill(t, 10, 10)
		g.awaitDrained()
		awaitExpired(t, b, log.id.Stream)
	}
	log.fill(t, 10, 10)
	g.awaitDrained()
	g.stop()
	checkReceived(t, b, log, 0)

	// The same after all records at the broker were deleted. The drain has only its saved cursor.
	awaitExpired(t, b, log.id.Stream)
	deleteRecords(t, b, log.id.Stream)
	from := log.HighWatermark()
	log.fill(t, 10, 10)
	g = drainTo(t, b, log, g.state, nil)
	g.awaitDrained()
	g.stop()
	checkReceived(t, b, log, from)
}

func isKafka2() bool { return strings.HasPrefix(libs.Version(), "2.") }
