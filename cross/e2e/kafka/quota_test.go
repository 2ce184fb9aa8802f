//go:build e2e && verify

package kafka

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// A gateway restarts under a quota that is too small for the batch with its last command. It repeats no command, and
// delivers those that fit. A command that does not fit raises a warning with the quota, and arrives once that is lifted.
func TestCommandsUnderQuota(t *testing.T) {
	t.Parallel()
	b := startBroker(t, nil)
	g := startGateway(t, b, rigtest.DownlinkTOML)
	commander, press := rigtest.NewCommander(t, b.Addr()), rigtest.ConnectPress(t, g.Address, nil)
	// The gateway waits 30 s for a quota, and warns 20 s later.
	awaitStatus := func(wanted func(*api.Document) bool) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute+await.Limit)
		defer cancel()
		must(t, g.AwaitStatus(ctx, wanted))
	}
	namesQuota := func(code api.Code) func(*api.Document) bool {
		return func(d *api.Document) bool {
			return slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool {
				return w.Code == code && strings.Contains(w.Detail, "consumer_byte_rate")
			})
		}
	}
	large := func(id string) *kgo.Record {
		padding := make([]byte, 10_000)
		rand.Read(padding) // it must not compress
		return rigtest.Command(id, "mqtt.expiry=3600", "padding="+hex.EncodeToString(padding))
	}
	awaitStatus(func(d *api.Document) bool { return d.Downlink.Reading })
	commander.Send(large("open"))
	commander.Send(large("close"))
	press.Expect("open", "close")
	commander.Expect("close", downlink.Delivered)
	await.True(t, func() bool {
		groups, _ := admin(t, b).ListGroups(await.Context(t))
		for _, group := range groups.Groups() {
			offsets, _ := admin(t, b).FetchOffsets(await.Context(t), group)
			if o, _ := offsets.Lookup(rigtest.CommandsTopic, 0); o.At == 2 {
				return true
			}
		}
		return false
	}, "the group's offset")

	press.Disconnect()
	must(t, g.Terminate())
	setQuotas(t, b, map[string]float64{"consumer_byte_rate": 200})
	must(t, g.Start(await.Context(t)))
	press = rigtest.ConnectPress(t, g.Address, nil)
	awaitStatus(namesQuota(api.UpstreamAdvice))
	awaitStatus(func(d *api.Document) bool { return d.Downlink.Reading })
	commander.Send(rigtest.Command("small", "mqtt.expiry=3600"))
	press.Expect("small")

	commander.Send(large("large"))
	awaitStatus(namesQuota(api.CommandsStalled))
	setQuotas(t, b, map[string]float64{"consumer_byte_rate": 0})
	awaitStatus(func(d *api.Document) bool { return d.Downlink.Reading })
	press.Expect("large")
	awaitStatus(func(d *api.Document) bool {
		if gap := d.Downlink.LastGap; gap != nil {
			t.Fatalf("got the gap %q, want none", gap.Text)
		}
		return !namesQuota(api.UpstreamAdvice)(d) && !namesQuota(api.CommandsStalled)(d)
	})
}
