package kafkasource

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/downlink"
	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
)

// A site waits for its group's offset, but not forever.
func TestOffsetWithoutGroup(t *testing.T) {
	const start, committed, end = 2, 5, 9
	for name, test := range map[string]struct {
		fault    *kerr.Error
		lasts    time.Duration
		want     int64
		wantErr  error
		fallback bool
	}{
		"election":       {fault: kerr.CoordinatorNotAvailable, lasts: coordinatorTimeout / 2, want: committed},
		"loading":        {fault: kerr.CoordinatorLoadInProgress, lasts: time.Hour, want: -1, wantErr: kerr.CoordinatorLoadInProgress},
		"no coordinator": {fault: kerr.CoordinatorNotAvailable, lasts: time.Hour, want: -1, fallback: true},
		"name rejected":  {fault: kerr.InvalidGroupID, lasts: time.Hour, want: -1, fallback: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var network kfake.VirtualNetwork
				cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.SeedTopics(1, "commands"))
				await.NoError(t, err)
				defer cluster.Close()
				config := kafka.Config{Brokers: cluster.ListenAddrs(), Dial: network.DialContext}
				s := &Source{Client: kafka.New(config), ClientConfig: config, Topic: "commands", Group: "g", SiteID: func() string { return "site" },
					Fallbacks: new(drain.Fallbacks), Logger: slog.New(slog.DiscardHandler)}
				defer s.Client.Close()
				_, err = s.Client.Metadata(t.Context())
				await.NoError(t, err)
				f := finder{session: s.newSession(nil)}
				f.stored[0] = downlink.Origin{Next: committed}
				f.commitAll(t.Context())
				until := time.Now().Add(test.lasts)
				cluster.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.FindCoordinator}, Err: test.fault, Count: -1, When: func(kmsg.Request) bool { return time.Now().Before(until) }})

				if got, _, err := f.committed(t.Context(), start, end); got != test.want || !errors.Is(err, test.wantErr) {
					t.Errorf("got offset %d, %v; want %d, %v", got, err, test.want, test.wantErr)
				}
				if got := s.Fallbacks.List(); (len(got) > 0) != test.fallback {
					t.Errorf("got the fallbacks %q, want one: %v", got, test.fallback)
				}
				start := time.Now()
				f.commitAll(t.Context())
				if waited := time.Since(start); waited > 0 {
					t.Errorf("the next command waited %s for the group", waited)
				}
			})
		})
	}
}
