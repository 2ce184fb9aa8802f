package agent

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/status"
	"cistern/agent/update"
	"cistern/agent/update/updatetest"
	"cistern/gossip/await"
	"cistern/gossip/metadata"
)

// goodTrial returns the trial of node 1 in a site of three. Nothing is missing.
func goodTrial() *trial {
	site := metadata.NewImage()
	for n := metadata.NodeID(1); n <= 3; n++ {
		site.Members[n] = metadata.Member{ID: n, Incarnation: 7}
	}
	all := []metadata.NodeID{1, 2, 3}
	site.Streams["mqtt"] = &metadata.StreamState{Partitions: []metadata.PartitionState{
		{Replicas: all, ISR: all, Leader: 2}, {Replicas: all, ISR: all, Leader: 3}, {Replicas: []metadata.NodeID{2, 3}, ISR: []metadata.NodeID{2}, Leader: 2},
	}}
	return &trial{isListening: true, hasSite: true, site: site, node: 1, incarnation: 7}
}

func TestMissingOnTrial(t *testing.T) {
	partition := func(t *trial, n int) *metadata.PartitionState { return &t.site.Streams["mqtt"].Partitions[n] }
	for name, test := range map[string]struct {
		change func(*trial)
		want   string // part of the missing things; "" if there are none
	}{
		"good":                           {func(*trial) {}, ""},
		"without a site":                 {func(t *trial) { t.hasSite, t.site, t.node, t.incarnation = false, nil, 0, 0 }, ""},
		"no listener":                    {func(t *trial) { t.isListening = false }, "does not listen"},
		"without a site and no listener": {func(t *trial) { t.hasSite, t.site, t.isListening = false, nil, false }, "does not listen"},
		"not registered":                 {func(t *trial) { t.incarnation = 0 }, "not registered"},
		"removed":                        {func(t *trial) { delete(t.site.Members, 1) }, "not registered"},
		"old metadata":                   {func(t *trial) { t.incarnation = 8 }, "not registered"},
		"a later incarnation":            {func(t *trial) { t.incarnation = 6 }, "not registered"},
		"fenced":                         {func(t *trial) { t.site.Members[1] = metadata.Member{ID: 1, Incarnation: 7, Fenced: true} }, "fenced"},
		"behind":                         {func(t *trial) { partition(t, 1).ISR = []metadata.NodeID{2, 3} }, "not in sync yet: mqtt/1"},
		"behind in two partitions": {func(t *trial) {
			partition(t, 0).ISR, partition(t, 1).ISR = []metadata.NodeID{2}, nil
		}, "not in sync yet: mqtt/0, mqtt/1"},
		"being added": {func(t *trial) {
			partition(t, 1).ISR, partition(t, 1).Adding = []metadata.NodeID{2, 3}, []metadata.NodeID{1}
		}, ""},
		"being removed": {func(t *trial) {
			partition(t, 1).ISR, partition(t, 1).Removing = []metadata.NodeID{2, 3}, []metadata.NodeID{1}
		}, ""},
		"no leader": {func(t *trial) {
			partition(t, 1).ISR, partition(t, 1).Leader = []metadata.NodeID{3}, metadata.NoNode
		}, ""},
		"another gateway is behind": {func(t *trial) { partition(t, 1).ISR = []metadata.NodeID{1, 2} }, ""},
		"flash failed": {func(t *trial) {
			t.active = []status.ActiveWarning{{Warning: status.Warning{Code: status.StoreLatched}}}
		}, "STORE_LATCHED"},
		"flash full": {func(t *trial) {
			t.active = []status.ActiveWarning{{Warning: status.Warning{Code: status.DiskFullRefusing}}}
		}, ""},
	} {
		tr := goodTrial()
		test.change(tr)
		got := strings.Join(tr.missing(), "; ")
		if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestMissingListsFirstPartitions(t *testing.T) {
	tr := goodTrial()
	st := tr.site.Streams["mqtt"]
	for range 20 {
		st.Partitions = append(st.Partitions, metadata.PartitionState{Replicas: []metadata.NodeID{1, 2}, Leader: 2})
	}
	if got := tr.missing(); len(got) != 1 || !strings.Contains(got[0], "and 15 more") {
		t.Errorf("got %q, want one text that ends with the number of the others", got)
	}
}

// startClient starts an agent and returns a client for it.
func startClient(t *testing.T, a *Agent) *status.Client {
	t.Helper()
	run(t, a)
	socket, err := a.config.SocketPath()
	if err != nil {
		t.Fatal(err)
	}
	return status.NewClient(socket)
}

func has(d *status.Document, code status.Code) bool {
	return slices.ContainsFunc(d.Health, func(a status.ActiveWarning) bool { return a.Code == code })
}

// The agent passes a package to the installer, and has warnings for its trial and its rollback.
func TestUpdateWarnings(t *testing.T) {
	dir, verdict := t.TempDir(), make(chan string, 1)
	path := filepath.Join(dir, "p.deb")
	updatetest.WritePackage(t, path, "1.1", "arm64")
	keysErr := update.WriteKeys(dir)
	signature, signErr := update.Sign(path, filepath.Join(dir, update.PrivateFile))
	content, readErr := os.ReadFile(path)
	if err := errors.Join(keysErr, signErr, readErr); err != nil {
		t.Fatal(err)
	}
	t.Setenv(update.RootEnv, string(updatetest.Start(t, "1.0", dir, func(string) string { return <-verdict })))
	t.Cleanup(func() { close(verdict) })
	c := startClient(t, newAgent(t, ""))
	await.True(t, func() bool {
		s, err := status.GetUpdateState.Send(t.Context(), c)
		return err == nil && s.Version == "1.0" && len(s.Missing) == 0
	}, "the agent to be ready")
	awaitWarnings := func(want string) {
		t.Helper()
		await.True(t, func() bool {
			d, err := c.Status(t.Context())
			if err != nil {
				return false
			}
			got := ""
			for _, w := range d.Health {
				if strings.HasPrefix(string(w.Code), "UPDATE_") {
					got += fmt.Sprint(w.Code, " ", w.Detail)
				}
			}
			return got == want
		}, "the warnings %q", want)
	}
	for _, attempt := range []struct{ why, want string }{{"no network", "UPDATE_ROLLED_BACK version 1.1: no network"}, {"", ""}} {
		if err := errors.Join(c.SendUpdate(t.Context(), bytes.NewReader(content), int64(len(content)), signature, ""), status.InstallUpdate.Send(t.Context(), c, status.InstallOrder{Version: "1.1"})); err != nil {
			t.Fatal(err)
		}
		awaitWarnings("UPDATE_ON_TRIAL version 1.1")
		if s, err := status.GetUpdateState.Send(t.Context(), c); err != nil || len(s.Missing) == 0 {
			t.Errorf("the process from before the update passes its trial: %+v, %v", s, err)
		}
		verdict <- attempt.why
		awaitWarnings(attempt.want)
	}
}
