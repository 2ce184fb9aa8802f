package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/host/listen"
	"cistern/agent/install/mosquitto"
	"cistern/agent/install/service"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/sys"
	"cistern/segstore"
)

const importMosquittoHelp = `Import-mosquitto replaces a Mosquitto broker with a gateway. FILE is the
Mosquitto config, by default /etc/mosquitto/mosquitto.conf. With the Debian
package installed on the broker's host, run:

    $ sudo cistern import-mosquitto --install

This adds the listeners and bridges to /etc/cistern/cistern.toml, copies users,
ACLs and certificates for the service, and checks everything. It then stops and
disables Mosquitto, transfers its retained messages, and starts the gateway.
Devices reconnect to the same ports. If a step fails, Mosquitto is restarted. To
restore Mosquitto later:

    $ sudo cistern import-mosquitto --undo

Without these flags the command prints a config that uses Mosquitto's
files where they are. It only writes files that a bridge needs, such as one with
its password, into the current directory. Stop Mosquitto before you start a
gateway with it.

    $ cistern import-mosquitto /etc/mosquitto/mosquitto.conf > cistern.toml
    $ cistern check cistern.toml

Any line for which the gateway would behave differently is an error. Fix it in
the Mosquitto config, or accept the difference with --accept FILE:LINE. Until
then --install changes nothing. Accepting never admits more clients: a listener
whose protection can't be converted rejects all clients. See
docs/guides/mosquitto.md.
`

func newImportMosquitto() *cobra.Command {
	var install, undo bool
	var o service.Takeover
	c := &cobra.Command{
		Use:   "import-mosquitto [FILE]",
		Short: "replace a Mosquitto broker with a gateway",
		Long:  importMosquittoHelp,
		Args:  arguments(0, 1, "one FILE at most"),
		RunE: func(c *cobra.Command, args []string) error {
			o.File = append(args, mosquitto.ConfigFile)[0]
			o.Progress = func(text string) { _ = writeLine(c.ErrOrStderr(), "%s", text) }
			switch {
			case undo && (install || len(o.Accept) > 0):
				return usageError("see `cistern import-mosquitto --help`", "--undo can't be combined with --install or --accept")
			case o.LoseRetained && !install:
				return usageError("see `cistern import-mosquitto --help`", "--force needs --install")
			case !install && !undo:
				return printImport(c, o.File, o.Accept)
			}
			return withService(c, func(s *service.Service) error {
				var r *service.Report
				var err error
				if install {
					r, err = s.ReplaceMosquitto(c.Context(), o)
				} else {
					r, err = s.RestoreMosquitto(c.Context())
				}
				if err != nil {
					return explainTakeover(err)
				}
				return showTakeover(c.OutOrStdout(), r, install)
			})
		},
	}
	c.Flags().BoolVar(&install, "install", false, "replace Mosquitto with the package's service")
	c.Flags().StringSliceVar(&o.Accept, "accept", nil, "accept the difference at `FILE:LINE`; can be repeated")
	c.Flags().BoolVar(&undo, "undo", false, "restore Mosquitto")
	c.Flags().BoolVar(&o.LoseRetained, "force", false, "continue if retained messages can't be migrated")
	return c
}

// printImport prints the config that replaces a mosquitto.conf, even if it returns an error about that config.
func printImport(c *cobra.Command, file string, accept []string) error {
	o := mosquitto.Options{Accept: accept, Save: mosquitto.SaveIn(".", func(path string) {
		_ = writeLine(c.ErrOrStderr(), "Wrote %s, which the config names.", path)
	})}
	if _, err := service.Find(); err == nil {
		o.Data = config.PackageData
	}
	r, err := mosquitto.Import(file, o)
	if err != nil {
		return err
	}
	if o.Data != "" {
		_ = writeLine(c.ErrOrStderr(), "The service may not be able to read Mosquitto's files. `sudo cistern import-mosquitto --install` copies them, and the retained messages.")
	}
	if err := printf(c, "%s", r.Text); err != nil {
		return err
	}
	if differences, ok := errors.AsType[*mosquitto.DifferencesError](r.Err()); ok {
		return explainDifferences(differences)
	}
	if err := checkImport(r.Text); err != nil {
		return withHint(fmt.Errorf("the gateway can't start with the printed config on this host:\n%w", err),
			"correct "+file+", and run this command again. If the config is for another host or user, run `cistern check` on it there")
	}
	return nil
}

// checkImport returns the errors with which a gateway would fail to start once Mosquitto has stopped. It skips
// the data directory, which depends on where the config is saved.
func checkImport(text string) error {
	conf, err := config.Parse("stdout", []byte(text))
	if err != nil {
		return err
	}
	if _, err := check.Config(conf); err != nil {
		return err
	}
	// Any process with one of the ports may be Mosquitto: it can run as another user, or behind a container's proxy.
	isTaken := func(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }
	return errors.Join(slices.DeleteFunc(listen.Try(&conf, false), isTaken)...)
}

// explainDifferences formats the differences for a terminal, and says how to accept them.
func explainDifferences(e *mosquitto.DifferencesError) error {
	text := e.Summary() + ":"
	hint := "fix these lines, or accept each difference that you can live with:"
	var ids []string
	for _, n := range e.Notes {
		text += fmt.Sprintf("\n  %s: %s\n    %s", n.Position(), n.Directive, strings.Join(wrap(n.Explanation(), screenWidth-4), "\n    "))
		if !slices.Contains(ids, n.ID()) {
			ids = append(ids, n.ID())
			hint += "\n  --accept " + n.ID()
		}
	}
	if e.Notes[0].Kind == mosquitto.Invalid {
		hint = "correct the lines that Mosquitto rejects, and run this command again"
	}
	return withHint(errors.New(text), hint)
}

// withService calls change with the package's service. It requires root and allows one command at a time.
// Closing the terminal does not interrupt it.
func withService(c *cobra.Command, change func(*service.Service) error) error {
	s, err := service.Find()
	if err != nil {
		return withHint(err, "install it first; without --install the command prints a config for any gateway")
	}
	if os.Geteuid() != 0 {
		return withHint(errors.New("only root can change the service"), "run the same command with sudo")
	}
	if err := s.UseEnvironment(); err != nil {
		return err
	}
	if conf, _ := s.Load(); conf.Gateway.Data != "" {
		if err := s.AsUser(func() error { return segstore.CheckFormat(conf.Gateway.Data) }); err != nil {
			return err
		}
	}
	// Don't lock the service's own directory: the service can open it, and could hold the lock forever.
	if err := atomicfile.MkdirAll(filepath.Dir(s.Path(service.BackupDir)), 0o755); err != nil {
		return err
	}
	if err := atomicfile.MkdirAll(s.Path(service.BackupDir), 0o700); err != nil {
		return err
	}
	dir, err := os.Open(s.Path(service.BackupDir))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := sys.Lock(dir); err != nil {
		return err
	}
	signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE)
	err = change(s)
	if conf, _ := s.Load(); err == nil && conf.Gateway.Data != "" { // only now, since the directory may be new
		isUndo, _ := c.Flags().GetBool("undo")
		_ = s.AsUser(func() error {
			auditOffline(c, conf.Gateway.Data, "import-mosquitto", map[string]bool{"undo": isUndo})
			return nil
		})
	}
	return err
}

// explainTakeover adds the next step to an error of --install or --undo.
func explainTakeover(err error) error {
	if differences, ok := errors.AsType[*mosquitto.DifferencesError](err); ok {
		return explainDifferences(differences)
	}
	hint := ""
	switch {
	case errors.Is(err, service.ErrRetained):
		hint = "fix that, or add --force to continue without them"
	case errors.Is(err, service.ErrWaiting):
		hint = "devices can't connect before the site has formed: start its other gateways, and run this command again"
	}
	return withHint(wrapLines(err), hint)
}

// showTakeover prints the remaining manual steps first, and the unneeded config lines last.
func showTakeover(w io.Writer, r *service.Report, installed bool) error {
	steps := r.Steps
	unneeded := []string{}
	for _, n := range r.Notes {
		if n.Kind == mosquitto.Accepted {
			steps = append(steps, fmt.Sprintf("%s (%s): %s.", n.Directive, n.Position(), n.Reason))
		} else {
			unneeded = append(unneeded, n.Directive+": "+n.Reason)
		}
	}
	done := r.Done
	if installed {
		done = append(done, "`sudo cistern import-mosquitto --undo` restores Mosquitto.")
	}
	var sections []string
	add := func(heading string, items []string, numbered bool) {
		text := heading + "\n"
		for i, item := range items {
			mark := "-"
			if numbered {
				mark = fmt.Sprint(i+1, ".")
			}
			text += fmt.Sprintf("%3s %s\n", mark, strings.Join(wrap(item, screenWidth-4), "\n    "))
		}
		if len(items) > 0 {
			sections = append(sections, text)
		}
	}
	if len(steps) == 0 {
		sections = []string{"Nothing is left for you to do.\n"}
	}
	add("Left for you to do or to check:", steps, true)
	add("Done:", done, false)
	add("Lines of mosquitto.conf that are not needed:", unneeded, false)
	_, err := io.WriteString(w, strings.Join(sections, "\n"))
	return err
}
