// Package rollout decides whether a gateway works with a change: new settings of its site ([Settings]), or a new version
// ([Updates]). Both use one [HealthCheck]. A change that does not pass it within its time limit is rolled back.
package rollout

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/gossip/metadata"
)

// Gateway is a gateway, as far as a trial concerns it.
type Gateway struct {
	Config    *config.Config
	Health    *warn.Health
	Site      Site                                    // nil for a gateway on its own
	Stream    func(name string) metadata.StreamConfig // the configuration in effect; zero if there is no such stream
	Listening func() bool                             // for devices
	Logger    *slog.Logger

	Now          func() (now time.Time, known bool)
	Documents    func(context.Context) []*api.Document   // the status of this gateway, and of the others that answer in time
	RecentTopics func(context.Context) map[string]string // see tail.Source.RecentTopics
	Audit        func(audit.Record)                      // adds a record to the audit log
}

// Site is the site of a gateway. site.Site implements it, and has the documentation.
type Site interface {
	ID() string
	Alive() []string
	Agreed() *metadata.Image
	Registration() (metadata.NodeID, uint64)
	CheckMajority() error
	CheckStream(metadata.StreamConfig) error
	ApplyStreams(ctx context.Context, names []string) (changed []string, err error)
}

// state is the state of a gateway during a trial.
type state struct {
	listening   bool // for devices
	hasSite     bool
	site        *metadata.Image
	node        metadata.NodeID
	incarnation uint64 // from the site; 0 before the gateway is registered
	active      []api.ActiveWarning
	mayBeBehind bool // replicas need not be in sync
}

// trialWarnings are the warnings that fail a trial. A full card does not, since the update may fix that.
var trialWarnings = []api.Code{api.StoreFailed}

func (g *Gateway) state() *state {
	t := &state{listening: g.Listening(), active: g.Health.Active()}
	if s := g.Site; s != nil {
		t.hasSite, t.site = true, s.Agreed() // in the metadata of its last stop this gateway is still in sync
		t.node, t.incarnation = s.Registration()
	}
	return t
}

// missing returns the reasons why the change can't be accepted yet.
func (s *state) missing() (missing []string) {
	if !s.listening {
		missing = append(missing, "it does not listen for devices yet")
	}
	for _, w := range s.active {
		if slices.Contains(trialWarnings, w.Code) {
			missing = append(missing, fmt.Sprintf("%s (%s)", w.Title, w.Code))
		}
	}
	if s.hasSite {
		missing = append(missing, s.missingOfSite()...)
	}
	return missing
}

func (s *state) missingOfSite() []string {
	m, ok := s.site.Members[s.node]
	switch {
	case s.incarnation == 0 || !ok || m.Incarnation != s.incarnation:
		return []string{"it is not registered with the site yet"}
	case m.Fenced:
		return []string{"the site has fenced it"}
	}
	if behind := s.behind(); len(behind) > 0 && !s.mayBeBehind {
		return []string{"not in sync yet: " + someOf(behind)}
	}
	return nil
}

// behind returns the partitions that are not in sync here. It leaves out replicas that are being added or
// removed, and partitions without a leader: the old version would not have these in sync either.
func (s *state) behind() (names []string) {
	for stream, st := range s.site.Streams {
		for i := range st.Partitions {
			p := &st.Partitions[i]
			moving := slices.Contains(p.Adding, s.node) || slices.Contains(p.Removing, s.node)
			if p.IsReplica(s.node) && !p.InISR(s.node) && !moving && p.Leader != metadata.NoNode {
				names = append(names, fmt.Sprintf("%s/%d", stream, i))
			}
		}
	}
	slices.Sort(names)
	return names
}

// someOf lists the first names, and the number of the others.
func someOf(names []string) string {
	const most = 5
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
