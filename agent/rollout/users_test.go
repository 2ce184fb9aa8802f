package rollout

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/bridge/downlink"
	"cistern/gossip/base/await"
	"cistern/gossip/base/fault"
	"cistern/gossip/transport/sitekey"
)

const day = 24 * 3600

// siteWithUsers is a remoteSite whose card has the user press-7.
type siteWithUsers struct {
	*remoteSite
	hash        string
	majorityErr error
}

func newSiteWithUsers(t *testing.T) *siteWithUsers {
	hash, err := users.Hash(users.RandomPassword(), true)
	await.NoError(t, err)
	s := &siteWithUsers{remoteSite: newRemoteSite(t), hash: hash}
	dir := t.TempDir()
	file := filepath.Join(dir, "users")
	await.NoError(t, os.WriteFile(file, []byte("press-7:"+hash+"\n"), 0o600))
	s.gateway.Users, err = users.OpenStore(users.Config{Data: dir, PasswordFile: file, Site: "plant-7", Operators: s.operators,
		SiteID: s.gateway.Site.ID, CheckMajority: func() error { return s.majorityErr }, Logger: slog.New(slog.DiscardHandler)}, tableOpener(t))
	await.NoError(t, err)
	return s
}

// change returns a request for users, dated the given number of seconds from now.
func (s *siteWithUsers) change(seconds int64, hash string, names ...string) *userlist.Request {
	r := &userlist.Request{Label: fmt.Sprint("at", seconds)}
	for _, name := range names {
		r.Add("plant-7", name, hash, s.anna, s.now.Unix()+seconds)
	}
	return r
}

func (s *siteWithUsers) try(sealed []byte) (response configdata.Response, err error) {
	text, err := s.Respond(await.Context(s.t), downlink.RequestPrefix+userlist.RequestTopic, sealed)
	if err == nil {
		err = json.Unmarshal(text, &response)
	}
	return response, err
}

// send checks that the site commits a request if reason is "", and otherwise that it rejects it for that reason.
func (s *siteWithUsers) send(r *userlist.Request, reason string) configdata.Response {
	s.t.Helper()
	response, err := s.try(r.Seal(s.siteKey))
	await.NoError(s.t, err)
	if response.HasFailed() != (reason != "") || !strings.Contains(response.Reason, reason) {
		s.t.Fatalf("%s: got %+v, want the reason %q", r.Label, response, reason)
	}
	return response
}

func (s *siteWithUsers) expectUser(name, want string) {
	s.t.Helper()
	if got := s.gateway.Users.Get(name); got != want {
		s.t.Errorf("%s has the hash %q, want %q", name, got, want)
	}
}

func TestRevocationSurvivesReplays(t *testing.T) {
	t.Parallel()
	s := newSiteWithUsers(t)
	add, remove := s.change(-100*day, s.hash, "plug-1"), s.change(-99*day, userlist.Removed, "plug-1")
	s.send(add, "")
	s.expectUser("plug-1", s.hash)
	s.send(remove, "")
	s.send(add, "an old request")
	s.send(remove, "")
	s.expectUser("plug-1", userlist.Removed)
	want := []configdata.Outcome{
		{Revision: s.now.Unix() - 100*day, Label: add.Label, State: configdata.Committed},
		{Revision: s.now.Unix() - 99*day, Label: remove.Label, State: configdata.Committed},
	}
	if diff := cmp.Diff(want, s.storedOutcomes(keyUserHistory)); diff != "" {
		t.Errorf("history (-want +got):\n%s", diff)
	}

	withheld := s.change(-98*day-1, s.hash, "plug-2", "plug-3") // it arrives after the revocation
	s.send(s.change(-98*day, userlist.Removed, "plug-2"), "")
	if got := s.send(withheld, "1 of 2 users not changed"); !cmp.Equal(got.Skipped, []string{"plug-2"}) || strings.Contains(got.Reason, "plug") {
		t.Errorf("got %+v, want it to name plug-2, but not in its reason", got)
	}
	s.expectUser("plug-2", userlist.Removed)
	s.expectUser("plug-3", s.hash)
}

func TestRevocationOfAnyUser(t *testing.T) {
	t.Parallel()
	s := newSiteWithUsers(t)
	direct, err := s.gateway.Users.List(false).Change("direct", s.hash, s.anna, s.now.Add(-time.Second))
	await.NoError(t, err)
	await.NoError(t, s.gateway.Users.Put(await.Context(t), direct))
	names := []string{"press-7", "direct", "has-certificate"}
	if got := s.send(s.change(0, userlist.Removed, names...), "").UnknownUsers; !cmp.Equal(got, names[2:]) {
		t.Errorf("got the unknown users %q, want %q", got, names[2:])
	}
	for _, name := range names {
		s.expectUser(name, userlist.Removed)
	}
}

func TestRevocationWaitsForAMajority(t *testing.T) {
	t.Parallel()
	s := newSiteWithUsers(t)
	remove := s.change(0, userlist.Removed, "press-7")
	s.majorityErr = fault.Unavailable.Errorf("no majority")
	if _, err := s.try(remove.Seal(s.siteKey)); !errors.Is(err, downlink.ErrNotNow) {
		t.Errorf("got %v, want the request to be deferred", err)
	}
	s.majorityErr = nil
	s.send(remove, "")
	s.expectUser("press-7", userlist.Removed)
}

// The tables of a site that a new card has started again know no earlier revision.
func TestReplayAtRestartedSite(t *testing.T) {
	t.Parallel()
	s := newSiteWithUsers(t)
	s.gateway.Restarted = s.now.Add(-time.Hour)
	await.NoError(t, s.shareRestarted(await.Context(t)))
	s.gateway.Restarted = time.Time{} // as on a gateway that has joined later
	s.send(s.change(-day, s.hash, "revoked"), "started again")
	s.expectUser("revoked", "")
	s.submit(s.request(-day, "log.level", "warn"), "started again")
	s.send(s.change(-day, userlist.Removed, "press-7"), "")
	s.expectUser("press-7", userlist.Removed)
	s.send(s.change(-60, s.hash, "plug-1"), "")
	s.commit(s.request(-60, "log.level", "warn"))
}

func TestNewPasswordKeepsTopics(t *testing.T) {
	t.Parallel()
	s := newSiteWithUsers(t)
	limited := users.WithTopics(s.hash, []string{"plant/#"})
	s.send(s.change(0, limited, "plug-1"), "")
	s.send(s.change(1, s.hash, "plug-1"), "would lose topics")
	s.expectUser("plug-1", limited)
	chosen := s.change(2, s.hash, "plug-1")
	chosen.SetsTopics = true
	s.send(chosen, "")
	s.expectUser("plug-1", s.hash)
}

func TestForgedUserRequestsChangeNothing(t *testing.T) {
	t.Parallel()
	s := newSiteWithUsers(t)
	thief, err := operator.Generate("thief")
	await.NoError(t, err)
	withChange := func(site string, by *operator.Key, seconds int64) []byte {
		r := s.change(0, s.hash, "plug-1")
		r.Add(site, "plug-2", s.hash, by, s.now.Unix()+seconds)
		return r.Seal(s.siteKey)
	}
	for name, test := range map[string]struct {
		sealed []byte
		want   string
	}{
		"another operator":  {withChange("plant-7", thief, 0), "not signed"},
		"another site":      {withChange("plant-9", s.anna, 0), "not signed"},
		"an old change too": {withChange("plant-7", s.anna, -1), "not signed"},
		"another site key":  {s.change(0, s.hash, "plug-1").Seal(sitekey.Key{2}), "not encrypted"},
		"no users":          {s.change(0, s.hash).Seal(s.siteKey), "has 0 users"},
		"in the future":     {s.change(2*day, s.hash, "plug-1").Seal(s.siteKey), "in the future"},
	} {
		if _, err := s.try(test.sealed); !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
	s.expectUser("plug-1", "")
	s.expectUser("plug-2", "")
}
