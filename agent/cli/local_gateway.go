package cli

import (
	"errors"
	"io"

	"github.com/spf13/cobra"

	"cistern/agent/api"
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
