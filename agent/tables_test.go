//go:build e2e

package agent

import (
	"errors"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/agent/api"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// TestUsersStayInSite checks that a gateway keeps its site's users across a restart, but not after leaving
// the site. Users never appear upstream or in a tail. Records of a stream with drain = false do
// not reach the upstream either.
func TestUsersStayInSite(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t).newGateway()
	w.config.Status.Report = 0
	w.upstream = newUpstream(t, changesPartitions, kfake.Ports(w.port), kfake.AllowAutoTopicCreation())
	commands := metadata.DefaultStreamConfig("commands")
	commands.SiteOnly = true
	w.config.Streams = append(w.config.Streams, commands)
	hash, err := users.Hash("secret", false)
	if err != nil {
		t.Fatal(err)
	}
	for i, run := range []struct {
		change  string
		hasUser bool // from the previous run
	}{{"in its site", false}, {"in its site", true}, {"without a site", false}, {"in a new site", false}, {"without raft.db", false}, {"under another name", false}, {"without a site", false}} {
		for _, c := range changes {
			if c.name == run.change {
				c.do(w)
			}
		}
		a, stop := w.start()
		if !a.site.IsStandalone() {
			if hasUser := a.access.Verifier.Has("press-7"); hasUser != run.hasUser {
				t.Errorf("run %d, %s: the site has the user: %v, want %v", i, run.change, hasUser, run.hasUser)
			}
			if err := a.access.Users.Put(await.Context(t), userlist.Change{Name: "press-7", Value: hash}); err != nil {
				t.Fatal(err)
			}
		}
		if err := a.sessions.Put(await.Context(t), "press-7", []byte("its session")); err != nil {
			t.Fatal(err)
		}
		a.append(t, metadata.PartitionID{Stream: commands.Name}, batch.Record{Key: []byte("valve/set"), Value: []byte("open")})
		w.publish(a, 1)
		await.True(t, func() bool { return a.Status().BacklogTotal().Records == 0 }, "all to be drained")
		wantNoTable(t, a)
		wantOnSite(t, a, commands.Name)
		stop()
	}
	w.checkUpstream()
	wantTopics(t, w.upstream, "mqtt")
}

func wantTopics(t *testing.T, upstream *kfake.Cluster, want ...string) {
	t.Helper()
	client := newClient(t, upstream.ListenAddrs()[0])
	topics, err := kadm.NewClient(client).ListTopics(t.Context())
	if err != nil || !slices.Equal(topics.Names(), want) {
		t.Errorf("upstream topics: got %v, %v; want %v", topics.Names(), err, want)
	}
}

// wantOnSite checks that the status and a tail include a stream that is not drained.
func wantOnSite(t *testing.T, a *Agent, stream string) {
	t.Helper()
	i := slices.IndexFunc(a.Status().Streams, func(s api.Stream) bool { return s.Name == stream })
	s := a.Status().Streams[i]
	if !s.SiteOnly || s.Backlog.Records > 0 {
		t.Errorf("got the stream %+v, want a local one without a backlog", s)
	}
	if p := s.Partitions[0]; p.Drainer != "" || p.HighWatermark == 0 {
		t.Errorf("got the partition %+v, want records but no drainer", p)
	}
	seen := 0
	err := a.status.Gatherer.Tail(t.Context(), api.TailQuery{Filter: "valve/#", Beginning: true}, func(*api.TailRecord) error { seen++; return nil })
	if err != nil || seen == 0 {
		t.Errorf("tail: got %d commands, %v; want 1 or more", seen, err)
	}
}

// wantNoTable checks that a tail and the status have no records of tables.
func wantNoTable(t *testing.T, a *Agent) {
	t.Helper()
	err := a.status.Gatherer.Tail(t.Context(), api.TailQuery{Filter: "#", Beginning: true}, func(r *api.TailRecord) error {
		if r.Key == "press-7" {
			return errors.New("the tail has a user")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	isTable := func(s api.Stream) bool { return metadata.IsTable(s.Name) }
	if a.site.IsStandalone() && slices.ContainsFunc(a.Status().Streams, isTable) {
		t.Error("the status of a gateway without a site has a table")
	}
}
