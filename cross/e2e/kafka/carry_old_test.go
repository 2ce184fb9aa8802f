//go:build e2e && verify

package kafka

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/gossip/base/await"
)

// tenDays is longer than the default retention of streams, of Kafka's topics, and of its group offsets.
const tenDays = 10 * 24 * time.Hour

// forget leaves Kafka as it is a week after a copy was drained: without its producers and its leases.
func (s *offlineSite) forget() {
	a := admin(s.t, s.broker)
	await.True(s.t, func() bool {
		described, err := a.DescribeProducers(await.Context(s.t), kadm.TopicsSet{s.name: {0: {}, 1: {}, 2: {}}})
		must(s.t, err)
		return len(described.SortedProducers()) == 0
	}, "the broker to forget the producers")
	groups, err := a.ListGroups(await.Context(s.t))
	must(s.t, err)
	deleted, err := a.DeleteGroups(await.Context(s.t), groups.Groups()...)
	must(s.t, err)
	must(s.t, deleted.Error())
}

func TestCarryOld(t *testing.T) {
	if isKafka2() {
		t.Skip("not applicable: Kafka 2 has no producer.id.expiration.ms")
	}
	t.Parallel()
	b := startBroker(t, shortExpiry)
	// The subtests run one at a time, because forget deletes all groups.
	for name, gateways := range map[string]int{"standalone": 1, "member": 3} {
		t.Run(name, func(t *testing.T) {
			s := startOfflineSite(t, b, gateways)
			s.carryTwice(tenDays, s.forget)
		})
	}
	// Once Kafka has no trace of the carried records, the gateway sends all of them again.
	t.Run("deleted", func(t *testing.T) {
		s := startOfflineSite(t, b, 1)
		s.produce(tenDays)
		s.carry(s.Gateways[0])
		s.wantAllOnce("after the copy")
		s.forget()
		deleteRecords(t, b, s.name)
		s.reconnect()
		s.wantAllOnce("after the uplink has returned")
	})
}
