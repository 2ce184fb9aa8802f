package downlink

import (
	"strings"
	"testing"

	"cistern/bridge/mqtt"
)

// A gateway skips an overtaken command, and the device's session is saved past it. The gateway is cut off from
// the ledger or crashes, so its notice does not arrive. The receipt must not claim that there was no session.
func TestReasonWhenSessionIsPastCommand(t *testing.T) {
	for match, want := range map[mqtt.SessionMatch]string{mqtt.NoSession: "needs a persistent session", mqtt.SessionIsPast: "received a newer message"} {
		l := &ledger{changes: map[string][]byte{}, freeBytes: TableBytes, matchSessions: func(*mqtt.PendingCommand) mqtt.SessionMatch { return match }}
		e := &trackedEntry{entry: entry{Topic: "robot/set", Device: "robot", State: Pending}}
		l.checkAddressee(t.Context(), e, &noNotices)
		if e.Withdrawn != Rejected || !strings.Contains(e.Reason, want) {
			t.Errorf("match %d: the command is %q because %q, want it rejected with %q", match, e.Withdrawn, e.Reason, want)
		}
	}
}
