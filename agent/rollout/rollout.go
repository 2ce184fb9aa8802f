// Package rollout applies a new site config on a gateway ([SiteConfig]), and reloads the local config. A change of the site
// config that does not pass the [HealthCheck] in time is rolled back.
package rollout

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/auth/users"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// Gateway holds the parts of a gateway that a rollout needs.
type Gateway struct {
	Config *config.Config        // from the start
	Live   func() *config.Config // Config with the current values of the live options
	// ApplyLive makes a config the result of Live, and passes its live options to the parts.
	ApplyLive func(context.Context, *config.Config) error
	Hangups   <-chan os.Signal // each asks for a reload
	Restarted time.Time        // see site.AddressBook; usually zero

	Store   *segstore.Store
	Site    Site
	Users   *users.Store
	Preview Preview
	Time    Timekeeper
	Audit   AuditLog
	Logger  *slog.Logger

	monitor Monitor // see SiteConfig.Watch
}

// Preview tells what a config would do to a running gateway. It is implemented by check.Preview.
type Preview interface {
	RecentTopics(context.Context) map[string]string
	CheckNewTopics(ctx context.Context, next *config.Config) error
	SideEffects(next *config.Config) []string
	UnknownUsers(next *config.Config) []string
}

// Monitor tells how the gateways are doing. It is implemented by health.Reporter.
type Monitor interface {
	IsServing() bool
	Documents(context.Context) []*api.Document
}

// Timekeeper is implemented by clock.Timekeeper.
type Timekeeper interface {
	ReliableTime() (now time.Time, known bool)
}

// AuditLog is implemented by audit.Log.
type AuditLog interface {
	Add(audit.Record)
}

// Site is a gateway's site. See site.Site, which implements it, for the documentation of its methods.
type Site interface {
	ID() string
	IsOutside() bool
	Stream(name string) (metadata.StreamConfig, bool)
	Alive() []string
	NeedsSiteConfig() bool
	Agreed() *metadata.Image
	Image() *metadata.Image
	Registration() (metadata.NodeID, uint64)
	CheckMajority() error
	CheckStream(metadata.StreamConfig) error
	ApplyStreams(ctx context.Context, options map[string][]string) (changed []string, err error)
}

// state is a gateway's state during a rollout.
type state struct {
	listening   bool // for devices
	needsSite   bool
	site        *metadata.Image
	node        metadata.NodeID
	incarnation uint64 // from the site; 0 before the gateway is registered
	storeFailed bool
	uncreated   []string // streams that the routes name, and that the site lacks
}

func (g *Gateway) state() *state {
	t := &state{
		listening:   g.monitor.IsServing(),
		storeFailed: g.Store.Stats().Failed, // a full disk does not count, since the change may be the fix for it
		needsSite:   true,
		site:        g.Site.Agreed(), // the metadata from its last shutdown would still show this gateway as in sync
	}
	t.node, t.incarnation = g.Site.Registration()
	for _, r := range g.Live().MQTT.Routes {
		if _, exists := g.Site.Stream(r.Stream); !exists && !slices.Contains(t.uncreated, r.Stream) {
			t.uncreated = append(t.uncreated, r.Stream)
		}
	}
	return t
}

// missing returns the reasons the change cannot be committed yet.
func (s *state) missing() (missing []string) {
	if !s.listening {
		missing = append(missing, "it does not listen for devices yet")
	}
	if s.storeFailed {
		missing = append(missing, "its disk has failed")
	}
	if s.needsSite {
		missing = append(missing, s.missingSiteConditions()...)
	}
	return missing
}

func (s *state) missingSiteConditions() []string {
	m, ok := s.site.Members[s.node]
	switch {
	case s.incarnation == 0 || !ok || m.Incarnation != s.incarnation:
		return []string{"it is not registered with the site yet"}
	case m.Fenced:
		return []string{"the site has fenced it"}
	}
	if len(s.uncreated) > 0 {
		return []string{"the site has not created these streams: " + abbreviate(s.uncreated)}
	}
	if behind := s.behind(); len(behind) > 0 {
		return []string{"not in sync yet: " + abbreviate(behind)}
	}
	return nil
}

// behind returns the partitions whose replica here is out of sync. It skips replicas that are being added or
// removed and partitions without a leader, since those would not be in sync under the old config either.
func (s *state) behind() (names []string) {
	for stream, st := range s.site.Streams {
		for i := range st.Partitions {
			p := &st.Partitions[i]
			moving := slices.Contains(p.Adding, s.node) || slices.Contains(p.Removing, s.node)
			outOfSync := p.IsReplica(s.node) && !p.InISR(s.node)
			if outOfSync && !moving && p.Leader != metadata.NoNode {
				names = append(names, fmt.Sprintf("%s/%d", stream, i))
			}
		}
	}
	slices.Sort(names)
	return names
}

// abbreviate lists the first few names and counts the rest.
func abbreviate(names []string) string {
	const maxNames = 5
	if len(names) <= maxNames {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
}
