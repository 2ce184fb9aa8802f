package users

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

// Topics survive a password file, and change nothing about the password.
func TestTopics(t *testing.T) {
	topics := []string{"plant/#", "read a,b:c/%2C", ":$scram$", "$topics$ x"}
	for _, isRandom := range []bool{true, false} {
		plain, err := Hash("secret", isRandom)
		await.NoError(t, err)
		hash := WithTopics(WithTopics(plain, []string{"earlier"}), topics)
		before := NewVerifier(Parse("", []byte("u:"+plain)))
		after := NewVerifier(Parse("", []byte("u:"+hash)))
		after.SaltKey = before.saltKey()

		await.NoError(t, after.Problem())
		await.NoError(t, after.Authenticate(t.Context(), netip.Addr{}, "u", []byte("secret")))
		if got := TopicsOf(after.Get("u")); !slices.Equal(got, topics) {
			t.Errorf("got the topics %q, want %q", got, topics)
		}
		if before.Account("u") != after.Account("u") {
			t.Error("new topics count as a new password, which closes connections")
		}
		if diff := cmp.Diff(before.SCRAM("u"), after.SCRAM("u")); diff != "" {
			t.Errorf("the SCRAM keys differ:\n%s", diff)
		}
		if got := WithTopics(hash, nil); got != plain {
			t.Errorf("without topics: got %q, want %q", got, plain)
		}
		if fields := strings.Count(withoutSCRAM(hash), "$") + 1; fields == 5 {
			t.Error("0.10.0 would take the row for a valid $7$ hash, and ignore its topics")
		}
	}
}
