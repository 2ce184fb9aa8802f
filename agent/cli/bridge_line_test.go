package cli

import (
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/status"
)

func TestBridgeLineExplainsRejectedMessage(t *testing.T) {
	const reason = `message on topic "a/big": too large`
	s := api.Bridge{Inbound: &status.BridgeInbound{Connected: true, Rejected: 1, LastRejected: reason}}
	if line := bridgeLine(&s); !strings.Contains(line, reason) {
		t.Errorf("got %q, want it to contain %q", line, reason)
	}
}
