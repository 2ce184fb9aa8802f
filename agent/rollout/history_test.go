package rollout

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/await"
)

func TestHistoryOfConfigChanges(t *testing.T) {
	t.Parallel()
	s, ctx := newRemoteSite(t), await.Context(t)
	labeled := func(seconds int64, label, option string) *siteconfig.ChangeRequest {
		o := s.request(seconds, option, "warn")
		o.Label = label
		return o
	}
	expect := func(want ...string) {
		t.Helper()
		var got []string
		for _, o := range s.configHistory(s.content()) {
			got = append(got, fmt.Sprint(o.Label, " ", o.State))
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("history (-want +got):\n%s", diff)
		}
	}
	s.commit(labeled(-31*day, "waited", "log.level"))
	s.submit(labeled(1, "first", "log.level"), configdata.RollingOut)
	s.submit(labeled(2, "second", "log.level"), "deferred")
	expect("waited committed", "first rolling out")
	s.decideAfter(configdata.Rejected)
	s.commit(labeled(2, "second", "log.level"))
	s.submit(labeled(3, "invalid", "log.colour"), configdata.NotAllowed)
	expect("waited committed", "first rolled back", "second committed", "invalid rejected")

	d := configdata.Document{Site: s.gateway.Site.ID(), Revision: s.content().NextRevision(), Timeout: time.Hour}
	d.Sign(s.anna)
	await.NoError(t, s.propose(ctx, api.Proposal{Document: d, Force: true, Label: "direct"}))
	expect("waited committed", "first rolled back", "second committed", "direct rolling out")
	await.NoError(t, s.report(ctx, configdata.Report{Revision: d.Revision, Phase: configdata.Rejected})) // its operator has gone away
	s.commit(labeled(9, "last", "log.level"))
	expect("first rolled back", "second committed", "direct rolled back", "last committed")
}

// A command for many sites is repeated after a failure, and also reaches sites that never had the option.
func TestNeedlessUnsetIsCommitted(t *testing.T) {
	t.Parallel()
	s := newRemoteSite(t)
	unset := func(seconds int64, paths ...string) *siteconfig.ChangeRequest {
		o := s.request(seconds, "log.level", "warn")
		o.Steps = nil
		for _, path := range paths {
			await.NoError(t, o.Unset(path))
		}
		return o
	}
	s.commit(s.request(0, "log.level", "warn"))
	s.submit(unset(1, "log.level", "mqtt.acl_file"), "mqtt.acl_file is not in the site config")
	s.commit(unset(2, "log.level"))
	s.submit(unset(3, "log.level"), `"state":"committed","was_not_set":true`)
	s.submit(s.request(3, "log.level", "debug"), "it is an old request") // so is a replay of the unset
}
