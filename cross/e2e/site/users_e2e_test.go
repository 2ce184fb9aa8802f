//go:build e2e

package site

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// User changes reach all gateways, including one that was down and one that restarts with an empty disk. They
// also work while the leader of the user table is down. (15 s)
func TestUsersReachAllGateways(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	off := s.Gateways[2]
	must(t, off.Terminate())
	changeUsers(t, s.Gateways[0], "add", "press-1", "--generate")
	changeUsers(t, s.Gateways[1], "add", "press-2", "--generate")
	must(t, off.Start(ctx))
	awaitUsers(t, s, "press-1\npress-2\n")

	killed := tableLeader(t, s, "users")
	killed.Kill()
	others := s.Others(killed)
	changeUsers(t, others[0], "add", "press-3", "--generate")
	changeUsers(t, others[1], "remove", "press-1")
	must(t, os.RemoveAll(killed.Data))
	must(t, killed.Start(ctx))
	awaitUsers(t, s, "press-2\npress-3\n")
	finishAndCheck(t, s)
}

func changeUsers(t *testing.T, g *Gateway, args ...string) {
	t.Helper()
	if out, err := g.Run(append([]string{"user"}, args...)...); err != nil {
		t.Fatalf("%s: %v: %v\n%s", g.Gateway.Name, args, err, out)
	}
}

// awaitUsers waits until every gateway has these users.
func awaitUsers(t *testing.T, s *Site, want string) {
	t.Helper()
	for _, g := range s.Gateways {
		await.True(t, func() bool {
			var names []string
			out, err := g.Run("user", "--json")
			return err == nil && json.Unmarshal([]byte(out), &names) == nil && slices.Equal(names, strings.Fields(want))
		}, "%s to list the users %s", g.Gateway.Name, strings.Fields(want))
	}
}

// tableLeader returns the gateway that leads a table.
func tableLeader(t *testing.T, s *Site, table string) *Gateway {
	t.Helper()
	d, err := s.Gateways[0].Status(t.Context())
	must(t, err)
	for _, x := range d.Streams {
		for _, g := range s.Gateways {
			if x.Name == metadata.TablePrefix+table && x.Partitions[0].Leader == g.Gateway.Name {
				return g
			}
		}
	}
	t.Fatalf("the table %s has no leader: %+v", table, d.Streams)
	return nil
}
