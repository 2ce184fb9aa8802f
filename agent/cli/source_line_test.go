package cli

import (
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/status"
)

func TestSourceLineExplainsRejectedMessage(t *testing.T) {
	const reason = `message on topic "a/big": too large`
	s := api.Source{BridgeInbound: status.BridgeInbound{Connected: true, Rejected: 1, LastRejected: reason}}
	if line := sourceLine(&s, "g"); !strings.Contains(line, reason) {
		t.Errorf("got %q, want it to contain %q", line, reason)
	}
}
