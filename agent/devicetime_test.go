package agent

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/agent/api"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/bridge/drain/preflight"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// An operator mistypes the pointer, sees a payload that fails, and corrects the option while the gateway runs.
func TestMistypedTimePointer(t *testing.T) {
	t.Parallel()
	upstream := newUpstream(t, 1, kfake.SeedTopics(1, metadata.StatusStream)).ListenAddrs()[0]
	a := newAgent(t, fmt.Sprintf("acl_file = %q\n[mqtt]\npassword_file = %q\n[[stream]]\nname = 'mqtt'\ntime = '/rx/tme'\n[uplink.kafka]\nbrokers = [%q]",
		tempFile(t, "user app\ntopic read #\nuser plug\ntopic read plug/#\n"), usersFile(t, "app", "plug"), upstream))
	run(t, a)
	a.awaitMQTT(t)
	arrival, taken := time.Now().UnixMilli(), time.Now().Add(-6*time.Hour).UnixMilli()
	const secret = "recipe-4711"
	reading := batch.Record{Timestamp: arrival, Key: []byte("lora/7"), Value: fmt.Appendf(nil, `{"batch":%q,"rx":{"time":%d}}`, secret, taken)}
	a.append(t, metadata.PartitionID{Stream: "mqtt"}, reading)
	hasNote := func() bool {
		return slices.ContainsFunc(a.Status().Health, func(w api.ActiveWarning) bool { return w.Code == api.DeviceTimeIgnored })
	}
	await.True(t, hasNote, "the note")

	checked := func() preflight.Finding {
		report, err := check.Upstream(await.Context(t), *a.live.Load())
		await.NoError(t, err)
		return report.Findings[slices.IndexFunc(report.Findings, func(f preflight.Finding) bool { return f.Subject == "time in mqtt" })]
	}
	page := func(login, path string) string {
		_, body := a.browse(t, login, "GET "+path)
		return body
	}
	encoded := func(v any) string {
		text, err := json.Marshal(v)
		await.NoError(t, err)
		return string(text)
	}
	for _, view := range []struct {
		name, text   string
		showsPayload bool
	}{
		{"the check", checked().Text, true},
		{"the status", encoded(a.Status()), true},
		{"the status for a user who may read all topics", page("app:secret", "/api/v1/status"), true},
		{"the status for a device", page("plug:secret", "/api/v1/status"), false},
		{"the status without a login", page("", "/api/v1/status"), false},
		{"the status in a support bundle", encoded(a.Status().WithoutPayloads()), false},
		{"the warnings, which reports carry", encoded(a.Status().Health), false},
	} {
		showsMessage := strings.Contains(view.text, secret) || strings.Contains(view.text, "lora/7")
		if showsMessage != view.showsPayload || !strings.Contains(view.text, "has no such field") {
			t.Errorf("%s: got %.300s, want the problem, and the message: %t", view.name, view.text, view.showsPayload)
		}
	}

	a.reload(t, func(c *config.Config) {
		c.Streams = slices.Clone(c.Streams)
		c.Streams[0].Time = "/rx/time"
	})
	if f := checked(); f.Result != preflight.OK {
		t.Errorf("the check after the correction: got %+v, want OK", f)
	}
	await.True(t, func() bool { return !hasNote() }, "the note to clear")
	a.append(t, metadata.PartitionID{Stream: "mqtt"}, reading)
	records := consume(t, upstream, 2)
	for i, want := range []int64{arrival, taken} {
		if got := records[i].Timestamp.UnixMilli(); got != want {
			t.Errorf("record %d has the timestamp %d, want %d", i, got, want)
		}
	}
}
