package rollout

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/atomicfile"
)

// Upgrades handles admin requests for upgrades.
type Upgrades struct {
	upgrade.System
	gateway        Gateway
	attemptAtStart string // ID of the last attempt when this process started

	mu     sync.Mutex
	health *HealthCheck // nil before the first check
}

// NewUpgrades returns nil unless this process runs as the Debian package's service.
func NewUpgrades(g Gateway) *Upgrades {
	system := upgrade.System(os.Getenv(upgrade.RootEnv))
	if system == "" {
		return nil
	}
	return &Upgrades{System: system, gateway: g, attemptAtStart: system.Last().ID}
}

// HandleRequests registers the handlers for upgrade requests with server.
func (u *Upgrades) HandleRequests(server *admin.Server) {
	server.ReceiveUpgrade = u.Receive
	api.GetUpgradeState.Handle(server, u.State)
	api.GetFlow.Handle(server, func(ctx context.Context) (*api.Flow, error) { return new(u.gateway.Observe(ctx)), nil })
	api.InstallUpgrade.Handle(server, u.install)
}

// baselineFile is the file in the data directory that passes an upgradeBaseline to the new version.
const baselineFile = "upgrade-baseline.json"

// upgradeBaseline is the traffic observed before the upgrade to Version.
type upgradeBaseline struct {
	Version string   `json:"version"`
	Flow    api.Flow `json:"flow"`
}

func (u *Upgrades) baselinePath() string {
	return filepath.Join(u.gateway.Config.Gateway.Data, baselineFile)
}

// install handles api.InstallUpgrade.
func (u *Upgrades) install(ctx context.Context, o api.InstallRequest) error {
	if o.Before == nil {
		o.Before = new(u.gateway.Observe(ctx))
	}
	err := atomicfile.Write(u.baselinePath(), func(f *os.File) error { return json.NewEncoder(f).Encode(upgradeBaseline{o.Version, *o.Before}) })
	if err != nil && !reflect.ValueOf(*o.Before).IsZero() {
		return fmt.Errorf("the health check can't be prepared; --force upgrades without it: %w", err)
	}
	return u.Install(ctx, o.Version)
}

// missingFlow returns the result of the health check for the version being rolled out.
func (u *Upgrades) missingFlow(ctx context.Context, version string) string {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.health == nil {
		var b upgradeBaseline
		if text, _ := os.ReadFile(u.baselinePath()); json.Unmarshal(text, &b) != nil || b.Version != version {
			b = upgradeBaseline{} // the previous version has no health check
		}
		u.health = &HealthCheck{Before: b.Flow}
	}
	return u.health.Missing(time.Now(), u.gateway.Documents(ctx), u.gateway.Config.Uplink.Linger)
}

// State handles api.GetUpgradeState.
func (u *Upgrades) State(ctx context.Context) (*api.UpgradeState, error) {
	last := u.Last() // read first, because the installer writes its result after changing the package
	installed, err := u.Installed(ctx)
	s := &api.UpgradeState{Package: installed, Gateway: u.gateway.Config.Gateway.Name, Last: last, Missing: u.gateway.state().missing()}
	switch {
	case last.Result != api.AttemptRunning:
	case last.ID != u.attemptAtStart:
		s.Missing = []string{"the new version has not started yet"}
	case len(s.Missing) == 0:
		if missing := u.missingFlow(ctx, last.Version); missing != "" {
			s.Missing = []string{missing}
		}
	}
	return s, err
}
