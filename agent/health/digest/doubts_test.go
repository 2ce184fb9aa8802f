package digest

import (
	"encoding/json"
	"fmt"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// However many doubts there are, a report has space for them, and keeps their counts.
func TestManyDoubtsFitInAReport(t *testing.T) {
	d := &api.Document{Site: &api.Site{}, DLQ: &api.DLQ{Records: 1}}
	for i := range int64(1000) {
		d.Storage.Lost = append(d.Storage.Lost, api.Loss{Stream: "mqtt", First: 10 * i, Last: 10*i + 2, Records: 3, Unknown: i % 2})
	}
	for i := range metadata.MaxLosses {
		d.Site.Losses = append(d.Site.Losses, metadata.Loss{Cause: metadata.LossReplaced, Gateway: fmt.Sprint("gateway-", i), Records: 5})
	}
	r := NewReport(d, 0)
	lost, maybeLost := api.CountLosses(r.Doubts)
	if want := (api.Bound{Records: 5 * metadata.MaxLosses, Unknown: true}); lost != 3000 || maybeLost != want {
		t.Errorf("got %d lost and %+v possibly lost, want 3000 and %+v", lost, maybeLost, want)
	}
	if !api.HasDoubt(r.Doubts, api.DoubtDeadLetters) {
		t.Error("the last cause was left out")
	}
	value, err := json.Marshal(r)
	await.NoError(t, err)
	if room := api.MaxReportBytes - api.MaxLedgerBytes; len(r.Doubts) > api.MaxReportDoubts || len(value) > room/2 {
		t.Errorf("got %d doubts in %d bytes, want at most %d in %d", len(r.Doubts), len(value), api.MaxReportDoubts, room/2)
	}
}
