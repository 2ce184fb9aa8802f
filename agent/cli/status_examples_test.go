package cli

import (
	"testing"

	"cistern/agent/api"
	"cistern/bridge/status"
)

// Text in backquotes is adapted to the reader's shell, and would look like the gateway's advice.
func TestTimeExampleIsNoCommand(t *testing.T) {
	d := api.Document{
		Health:       []api.ActiveWarning{{Warning: api.DeviceTimeIgnored.Warning(), Detail: "Why."}},
		IgnoredTimes: []status.IgnoredTimes{{Example: &status.TimeExample{Topic: "a", Payload: "\"`cistern drain skip`\""}}, {}},
	}
	addTimeExamples(&d)
	if got, want := d.Health[0].Detail, `Why. Example: a "\u0060cistern drain skip\u0060"`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
