package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/agent/service"
	"cistern/agent/status"
)

const configCheckHelp = `Check lists all errors of a configuration: each with its line, column, key, and
the allowed values. Files with secrets must exist, and other users must not be
able to read them.

It also checks whether a gateway could start with this file on this machine:
whether its data folder can be used, and whether its addresses are free. It
changes nothing, and the gateway may be running. Run it as the gateway's user,
or as root.

Without FILE it checks cistern.toml in this folder, or else the one of the
Debian package. A file in /etc/cistern is checked with the rights of the
service's user, and for the sandbox of the service:

    $ sudo cistern config check

If the file is for another machine, skip the checks of this one:

    $ cistern config check cistern.toml --elsewhere

With an overlay it checks both files together, as "run" reads them:

    $ cistern config check cistern.toml --overlay gateway.toml
    cistern.toml with gateway.toml is fine
`

func newConfigCheck() *cobra.Command {
	overlay, elsewhere := "", false
	c := &cobra.Command{
		Use:   "check [FILE]",
		Short: "list all errors of a configuration",
		Long:  configCheckHelp,
		Args:  arguments(0, 1, "one FILE at most"),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) == 0 {
				args = []string{defaultConfig()}
			}
			if args[0] == "" {
				return usageError("see `cistern config check --help`", "cistern config check takes one FILE, since this folder has no %s", config.MainFile)
			}
			overlay = cmp.Or(overlay, config.DefaultOverlay(args[0]))
			conf, err := config.Load(args[0], overlay)
			if err != nil {
				return err
			}
			name := args[0]
			if overlay != "" {
				name += " with " + overlay
			}
			warnings, err := agent.Check(conf)
			if err != nil {
				return usageError("", "%s: %w", name, err)
			}
			running := false
			if !elsewhere {
				var errs []error
				if running, errs = checkStart(args[0], conf); len(errs) > 0 {
					return startError(name, errs)
				}
				if kind := agent.InMemory(conf.Gateway.Data); kind != "" {
					warnings = append(warnings, fmt.Sprintf("%s is in memory, on %s: a power cut deletes its records, and the service does not start. %s",
						conf.Gateway.Data, kind, status.DataInMemory.Warning().Advice))
				}
			}
			if err := writeLine(c.OutOrStdout(), "%s is fine", name); err != nil {
				return err
			}
			if conf.IsSite() && !elsewhere {
				printSiteAddress(c.OutOrStdout(), &conf)
			}
			return printNotes(c.OutOrStdout(), &conf, warnings, running)
		},
	}
	overlayFlag(c, &overlay)
	c.Flags().BoolVar(&elsewhere, "elsewhere", false, "the file is for another machine: check only the file")
	return c
}

// defaultConfig returns the configuration in this folder, or else that of the package. It returns "" if there is neither.
func defaultConfig() string {
	if _, err := os.Stat(config.MainFile); err == nil {
		return config.MainFile
	}
	if s, err := service.Find(); err == nil {
		return s.ConfigFile()
	}
	return ""
}

// checkStart is agent.CheckStart for the user that will run the gateway with this file.
func checkStart(file string, c config.Config) (running bool, errs []error) {
	if s := serviceOf(file); s != nil {
		return s.Check(c)
	}
	running, errs = agent.CheckStart(c)
	return running, append(errs, agent.CheckOwner(&c)...)
}

// startError returns one error that lists errs, each with its hint.
func startError(name string, errs []error) error {
	list := name + ": the gateway can't start with this file on this machine:"
	for _, one := range errs {
		list += "\n  " + one.Error()
		if hint := classify(one).hint; hint != "" {
			list += "\n    " + strings.Join(wrap(hint, screenWidth-4), "\n    ")
		}
	}
	return withHint(errors.New(list), "if the file is for another machine, add --elsewhere")
}

// printNotes prints the warnings of a check, and the things that it can't check.
func printNotes(out io.Writer, c *config.Config, warnings []string, running bool) error {
	var b strings.Builder
	for _, w := range warnings {
		writeLine(&b, "Warning: %s", w)
	}
	if running {
		writeLine(&b, "The gateway is running. Most changes need a restart, some only a reload: see `cistern run --help`.")
	}
	var unchecked []string
	if way := c.Uplink.Centre(); way != config.CentreNone {
		unchecked = append(unchecked, "the centre ("+strings.Join(c.Uplink.Addresses(), ", ")+") accepts records")
	}
	for _, s := range c.MQTT.Sources {
		unchecked = append(unchecked, "the gateway may read from "+s.URL)
	}
	if c.IsSite() {
		unchecked = append(unchecked, "the gateways of the site can reach each other")
	}
	if len(unchecked) > 0 {
		writeLine(&b, "Not checked: whether %s.", strings.Join(unchecked, ", and whether "))
	}
	_, err := io.WriteString(out, b.String())
	return err
}
