package mqtt

import (
	"os"
	"path/filepath"
	"testing"

	"cistern/bridge/auth/acl"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/await"
)

// A command counts as queued only in a session whose owner may receive it, under the ACL of its listener.
func TestSessionNeedsPermissionToHoldCommand(t *testing.T) {
	path := filepath.Join(t.TempDir(), "acl")
	await.NoError(t, os.WriteFile(path, []byte("user reader\ntopic read valve/set\nuser writer\ntopic write valve/set\n"), 0o600))
	s := &Server{config: Config{Access: acl.Open(path), QueueQoS0: true}}
	for owner, want := range map[session.Owner]bool{
		{User: "reader"}:                     true,
		{User: "writer"}:                     false,
		{User: "nobody"}:                     false,
		{Claimed: "reader"}:                  false,
		{User: "nobody", ACL: session.NoACL}: true,
		{User: "reader", ACL: "removed"}:     false,
	} {
		stored := &session.Stored{Client: "valve", Owner: owner, State: &session.State{Subscriptions: []packet.Subscription{{Filter: "valve/set"}}}}
		if got := s.matchSession(stored, &PendingCommand{Topic: "valve/set"}) == SessionHolds; got != want {
			t.Errorf("the session of %+v holds the command: %t, want %t", owner, got, want)
		}
	}
}
