package fleet

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/kafka"
	"cistern/bridge/kafka/quotatest"
	"cistern/gossip/base/await"
	"cistern/gossip/base/fault"
)

// Under a quota, Load reads all reports or names the quota.
func TestLoadUnderQuota(t *testing.T) {
	const gateways = 50
	for name, test := range map[string]struct {
		quota   string
		limit   float64
		wantErr error
	}{
		"few bytes":       {quotatest.ConsumerByteRate, 300, nil},
		"few requests":    {quotatest.RequestPercentage, 0.02, nil},
		"no report fits":  {quotatest.ConsumerByteRate, 1, kafka.ErrThrottled},
		"no request fits": {quotatest.RequestPercentage, 0.001, kafka.ErrThrottled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := quotatest.NewCluster(t, kfake.SeedTopics(1, topic))
				for i := range gateways {
					r := report("a", fmt.Sprint("g", i), 1)
					value, err := json.Marshal(r)
					await.NoError(t, err)
					cluster.Produce(t, &kgo.Record{Topic: topic, Key: []byte(r.Key()), Value: value})
				}
				cluster.Set("test", test.quota, test.limit)
				r := NewReader(kafka.Config{Brokers: cluster.ListenAddrs(), Dial: cluster.Dial, ClientID: "test"}, topic, "")
				defer r.Close()
				err := r.Load(t.Context())
				if !errors.Is(err, test.wantErr) {
					t.Fatalf("got %v, want %v", err, test.wantErr)
				}
				if got := len(r.View(t.Context(), "").Gateways); err == nil && got != gateways {
					t.Errorf("got %d gateways, want %d", got, gateways)
				}
				if e, ok := errors.AsType[*fault.Hinted](err); err != nil && (!ok || !strings.Contains(e.Hint, `client ID "test"`)) {
					t.Errorf("got %#v, want a hint with the client ID", err)
				}
			})
		})
	}
}
