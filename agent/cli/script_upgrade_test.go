package cli

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/agent/rollout/upgrade/upgradetest"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// handleUpgrades lets a fake gateway run from a package.
func handleUpgrades(server *admin.Server, u upgrade.System) {
	server.ReceiveUpgrade = u.Receive
	api.GetFlow.Handle(server, func(context.Context) (*api.Flow, error) { return new(api.Flow), nil })
	api.InstallUpgrade.Handle(server, func(ctx context.Context, o api.InstallRequest) error { return u.Install(ctx, o.Version) })
	api.GetUpgradeState.Handle(server, func(ctx context.Context) (*api.UpgradeState, error) {
		last := u.Last()
		installed, err := u.Installed(ctx)
		return &api.UpgradeState{Package: installed, Gateway: "gateway-1", Last: last}, err
	})
}

// openPort opens the site port of the next fake gateway.
func (s *script) openPort(keyFile string) error {
	key, err := sitekey.Load(filepath.Join(s.dir, keyFile))
	if err != nil {
		return err
	}
	if s.port, err = transport.Listen("127.0.0.1:0", key, "gateway-1"); err == nil {
		s.port.Logger = slog.New(slog.DiscardHandler)
	}
	return err
}

// installed lets the next fake gateway run from a package. It trusts the script's upgrade.pub.
func (s *script) installed(version string) error {
	s.system = upgradetest.Start(s, version, s.dir, func(next string) string {
		if strings.Contains(next, "broken") {
			return "it has exited 5 times"
		}
		return ""
	})
	return nil
}

// deb writes a package: args are its name, version, architecture, and if it is to be truncated, its size.
func (s *script) deb(args []string) error {
	path := filepath.Join(s.dir, args[0])
	upgradetest.WritePackage(s, path, args[1], args[2])
	if len(args) < 4 {
		return nil
	}
	size, err := strconv.ParseInt(args[3], 10, 64)
	if err != nil {
		return err
	}
	return os.Truncate(path, size)
}
