package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"runtime"
	"syscall"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/host/hangup"
	"cistern/agent/host/privdrop"
	"cistern/agent/host/process"
	"cistern/agent/install/service"
	"cistern/gossip/base/fault"
	"cistern/segstore"
)

const runHelp = `Run starts the gateway in this terminal. Ctrl-C stops it.

    $ cistern run

Without a config file the gateway accepts MQTT clients on 127.0.0.1:1883, stores
its data in ./cistern-data, and has no upstream. It reads cistern.toml in the
current directory if that exists, or the file given by --config:

    $ cistern run --config /etc/cistern/cistern.toml

--data replaces only the config's data directory.

Gateways can share a config file. Options that differ, such as the gateway's
name or zone, then go in a second file that overrides the first: gateway.toml
next to cistern.toml, or the file given by --overlay:

    $ cistern run --config cistern.toml --overlay hall-1.toml

Started by root with the package's config, or with a data directory of
another user, the gateway runs as that user.

Signals:

    SIGTERM, SIGINT   (Ctrl-C) Stop: acknowledge the messages being written to
                      disk, and save the drain's position. A second signal exits
                      immediately. No acknowledged message is lost.
    SIGHUP            Reload the config, and apply the options that are marked
                      "live". The log and "cistern status" name the changes that
                      need a restart. The gateway keeps running, even if the
                      signal comes from a terminal that was closed.

The log goes to stderr. In a systemd service use Type=notify. The package's
service exits with status 78 if it yields a port to another process.
`

func newRun() *cobra.Command {
	return localCommand(&cobra.Command{
		Use:        "run",
		Short:      "start the gateway",
		SuggestFor: []string{"start"},
		Long:       runHelp,
		Args:       arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, gateway *gatewayFlags, _ []string) (err error) {
		defer func() { err = reportServiceExit(err) }()
		if runtime.GOOS != "linux" {
			return withHint(errors.New("a gateway only runs on Linux"), "use the container image here; the other commands work with --gateway")
		}
		hangups := hangup.Catch()
		conf, err := gateway.load() // only for the data directory: the site config may correct its errors
		if conf.Gateway.Data == "" {
			return err
		}
		if err := becomeGatewayUser(gateway, &conf); err != nil {
			return err
		}
		if err := segstore.CheckFormat(conf.Gateway.Data); err != nil { // before opening the site config, which is in that directory
			return err
		}
		dir, err := siteconfig.Open(conf.Gateway.Data, check.SiteConfig)
		if errors.Is(err, siteconfig.ErrInUse) {
			err = fmt.Errorf("%s: %w", conf.Gateway.Data, agent.ErrInUse)
		}
		if err == nil {
			conf, err = dir.Start(conf.Sources())
		}
		if dir != nil && err != nil && dir.State().InEffect() == nil {
			return err
		}
		if dir != nil && err != nil {
			return usageError("correct the local config or the environment. As a last resort, remove "+dir.Pattern()+
				": the gateway then starts, but admits no clients until it can use the site config", "%w", err)
		}
		if err != nil {
			return explainStart(err, gateway)
		}
		log, level := newLog(c.ErrOrStderr(), conf.Log)
		err = agent.Run(c.Context(), conf, dir, fullVersion(), log, agent.Process{Hangups: hangups, LogLevel: level})
		return explainStart(err, gateway)
	})
}

// becomeGatewayUser drops root privileges permanently if gatewayFlags.load found that the gateway belongs to
// another user.
func becomeGatewayUser(gateway *gatewayFlags, c *config.Config) error {
	if s := service.ForConfig(gateway.config); s != nil && privdrop.IsRoot() { // otherwise systemd creates the directory
		privdrop.Leave()
		user := service.GatewayUser(gateway.config, gateway.data, c)
		if err := errors.Join(user.MakeDir(c.Gateway.Data), user.Enter()); err != nil {
			return err
		}
	}
	return privdrop.Commit()
}

// explainStart adds a hint to the error of a gateway that can't start.
func explainStart(err error, gateway *gatewayFlags) error {
	if errors.Is(err, agent.ErrInUse) {
		return withHint(err, "stop that one first; `cistern status` shows it. A second gateway needs its own --data and addresses")
	}
	if o := (*fault.Hinted)(nil); errors.As(err, &o) && gateway.config == "" {
		return withHint(err, o.Hint+". `cistern config > cistern.toml` writes a config, which `cistern run` then reads")
	}
	if process.InContainer() && (errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)) {
		return withHint(err, fmt.Sprintf("the data directory needs a volume that user %d can write to, such as `-v cistern:/data`; with --config, set data = \"/data\" in [gateway]", os.Getuid()))
	}
	if path, name := deniedOwner(err); errors.Is(err, fs.ErrPermission) && name != "" && name != "you" {
		return withHint(err, path+" belongs to "+name+": name a directory of yours with --data, or run the gateway as "+name)
	}
	return err
}

// newLog returns the logger that a checked config describes, and its level, which can be
// changed later.
func newLog(w io.Writer, c config.Log) (*slog.Logger, *slog.LevelVar) {
	level := new(slog.LevelVar)
	_ = level.UnmarshalText([]byte(c.Level)) // the config was checked
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level})), level
}
