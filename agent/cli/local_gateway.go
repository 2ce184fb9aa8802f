package cli

import (
	"errors"
	"io"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/site/setup"
)

// withLocalGateway calls change with the gateway of the flag --config, and adds a hint to an error from package setup.
func withLocalGateway(c *cobra.Command, file string, change func(*setup.Gateway) error) error {
	g, err := setup.Find(c.Context(), file, setup.Hooks{
		Notef:      func(format string, args ...any) { writeLine(c.OutOrStdout(), format, args...) },
		Audit:      func(data, action string) { auditOffline(c, data, action, nil) },
		StartError: startError,
	})
	if err == nil {
		err = change(g)
	}
	return explainSetup(g, err)
}

// explainSetup adds a hint to an error from package setup. g is nil after an error from setup.Find.
func explainSetup(g *setup.Gateway, err error) error {
	e, ok := errors.AsType[*setup.Error](err)
	if !ok {
		return err
	}
	switch e.Reason {
	case setup.WrongFileName:
		return usageError("specify a "+config.MainFile+"; it need not exist", "%w", err)
	case setup.NotRoot:
		return withHint(err, "run the command with sudo")
	case setup.HasSite:
		return withHint(err, "`cistern site invite` adds gateways to that site")
	case setup.HasKeyFile:
		return withHint(err, "move it away if no site needs it")
	case setup.OtherSite:
		forget := "stop it, run `cistern site remove --config " + g.File + "`"
		if g.Service != nil {
			forget = "run `sudo systemctl stop cistern && sudo cistern site remove`"
		}
		return withHint(err, forget+", and then repeat this command. Its records are kept")
	case setup.NameTaken:
		return withHint(err, "give this one another name with --name NAME")
	case setup.InstallFailed:
		return withHint(err, "nothing was changed. Options specific to this gateway, such as other ports, go into "+g.Path(config.OverlayFile))
	case setup.RolledBack:
		return withHint(err, "the gateway runs with its previous files again")
	case setup.RollbackFailed:
		return withHint(err, "it does not start with its previous files either: see `journalctl -u cistern`")
	case setup.StartFailedAsMember:
		return withHint(err, "it is a member of the site already, so it keeps the new files: see `sudo cistern status`")
	case setup.NoStatus:
		return withHint(err, "`journalctl -u cistern` shows why")
	}
	return err
}

// printMigration prints what happens to the records and sessions of a standalone gateway that joins a site.
func printMigration(out io.Writer, m setup.Migration) {
	if m.HasState {
		writeLine(out, "Users and retained messages go to the site. Sessions of devices end: they subscribe again.")
	}
	if m.MayHaveBacklog {
		writeLine(out, "The gateway starts new logs: %s", recordsNotice)
	}
}

// restartGateway restarts the service, and returns a client for it. Without systemd it prints the command that
// starts the gateway, followed by the next step in then, and returns nil, nil.
func restartGateway(c *cobra.Command, g *setup.Gateway, in *setup.Installed, then string) (*api.Client, error) {
	client, err := g.Restart(c.Context(), in)
	switch {
	case !errors.Is(err, setup.ErrManualStart):
		return client, err
	case g.WasRunning():
		return nil, writeLine(c.OutOrStdout(), "Stop the gateway, and start it again: `%s`. Then %s.", g.StartCommand(), then)
	}
	return nil, writeLine(c.OutOrStdout(), "Start the gateway: `%s`. Then %s.", g.StartCommand(), then)
}
