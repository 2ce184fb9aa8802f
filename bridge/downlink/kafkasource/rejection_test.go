package kafkasource

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
)

// A user who may describe the topic, but not read it, pays little for a day of attempts.
func TestDeniedSourceRetriesCheaply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.SeedTopics(1, "commands"))
		await.NoError(t, err)
		defer cluster.Close()
		cluster.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.TopicAuthorizationFailed, Count: -1})
		dials := 0
		config := kafka.Config{Brokers: cluster.ListenAddrs(), Dial: func(ctx context.Context, kind, address string) (net.Conn, error) {
			dials++
			return network.DialContext(ctx, kind, address)
		}}
		s := &Source{Client: kafka.New(config), ClientConfig: config, Topic: "commands", IsOptional: func() bool { return true }}
		defer s.Client.Close()
		s.rejection.record(kerr.TopicAuthorizationFailed, true) // the result of the first session, which needs an inbox

		const day = 24 * time.Hour
		attempts := 0
		for start := time.Now(); time.Since(start) < day; attempts++ {
			time.Sleep(100 * time.Millisecond) // the downlink's shortest backoff
			before := time.Now()
			if err := s.Read(t.Context(), nil); err == nil || !s.rejection.denied {
				t.Fatalf("got %v, want a denial", err)
			}
			if waited := time.Since(before); waited > maxRejectedDelay {
				t.Fatalf("an attempt waited for %s, want at most %s", waited, maxRejectedDelay)
			}
		}
		if limit := int(day/maxRejectedDelay) + 50; attempts > limit || dials > 2 {
			t.Errorf("got %d attempts and %d connections, want at most %d and 2", attempts, dials, limit)
		}
	})
}

func TestOnlyRejectionsOfAnOptionalSourceAreDelayed(t *testing.T) {
	for name, test := range map[string]struct {
		err                   error
		isOptional, isDelayed bool
	}{
		"denied":            {kerr.TopicAuthorizationFailed, true, true},
		"no topic":          {kerr.UnknownTopicOrPartition, true, true},
		"hosted service":    {kafka.ErrTooOld, true, true},
		"devices wait":      {kerr.TopicAuthorizationFailed, false, false},
		"leader election":   {kerr.LeaderNotAvailable, true, false},
		"connection closed": {errors.New("EOF"), true, false},
	} {
		r := rejection{since: time.Now().Add(-time.Hour), retryAt: time.Now()}
		r.record(test.err, test.isOptional)
		if got := time.Until(r.retryAt) > 0; got != test.isDelayed {
			t.Errorf("%s: the next attempt is delayed: %t, want %t", name, got, test.isDelayed)
		}
	}
}
