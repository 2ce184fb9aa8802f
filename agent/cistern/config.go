package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/agent/service"
	"cistern/agent/status"
)

const configHelp = `Config prints a sample configuration: every key with its meaning and its
default. A line that begins with a single # shows a default, so removing the #
changes nothing.

    $ cistern config > cistern.toml

"config check" lists the errors of a file, and everything else on this machine
that would keep "run" from starting with it:

    $ cistern config check cistern.toml
    cistern.toml is fine

The other commands change settings of all gateways of a site at once, also from
another machine with --gateway:

    $ cistern config set uplink.bytes_per_second=64KiB
    $ cistern config show
`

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

func newConfig() *cobra.Command {
	c := &cobra.Command{
		Use:   "config",
		Short: "print a sample, check a file, or change all gateways",
		Long:  configHelp,
		Args:  subcommands,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := io.WriteString(c.OutOrStdout(), config.Sample)
			return err
		},
	}
	c.AddCommand(newConfigCheck(), newConfigShow(), newConfigSet(), newConfigUnset(), newConfigEdit(), newConfigApply(), newConfigCancel())
	return c
}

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

func overlayFlag(c *cobra.Command, overlay *string) {
	c.Flags().StringVar(overlay, "overlay", "", "a `FILE` whose keys override the configuration's")
}

// gatewayFlags holds the flags that name the gateway of a command.
type gatewayFlags struct {
	config, overlay, data, socket string
	remote                        remote
}

func (f *gatewayFlags) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.config, "config", "", "the gateway's configuration `FILE`")
	overlayFlag(c, &f.overlay)
	c.Flags().StringVar(&f.data, "data", "", "the gateway's data `FOLDER` (default ./cistern-data)")
}

// load reads the configuration that the flags name. The flag --data overrides the file's data
// folder.
func (f *gatewayFlags) load() (config.Config, error) {
	if _, err := os.Stat(config.MainFile); err == nil && f.config == "" && f.data == "" {
		f.config = config.MainFile
	}
	c, err := config.Load(f.config, cmp.Or(f.overlay, config.DefaultOverlay(f.config)))
	if err != nil {
		return c, err
	}
	if f.data != "" {
		c.Gateway.Data = f.data
	}
	return c, nil
}

// packagedConfig is the configuration of the installed package.
var packagedConfig = config.PackageFolder + "/" + config.MainFile

// loadExisting loads the configuration for commands that need an existing gateway. Without flags, and
// without a gateway in this folder, it loads packagedConfig.
func (f *gatewayFlags) loadExisting() (config.Config, error) {
	if f.config == "" && f.data == "" {
		_, configErr := os.Stat(config.MainFile)
		_, dataErr := os.Stat(config.Default().Gateway.Data)
		_, packagedErr := os.Stat(packagedConfig)
		// If access to the package's file is denied, load returns the error.
		if errors.Is(configErr, fs.ErrNotExist) && errors.Is(dataErr, fs.ErrNotExist) && !errors.Is(packagedErr, fs.ErrNotExist) {
			f.config = packagedConfig
		}
	}
	return f.load()
}

// findSocket returns the path of the gateway's status socket.
func (f *gatewayFlags) findSocket() (string, error) {
	if f.socket != "" {
		return f.socket, nil
	}
	c, err := f.loadExisting()
	if err == nil {
		return c.SocketPath()
	}
	// The configuration has errors. A gateway that was started before them still answers.
	if socket, _ := c.SocketPath(); c.Gateway.Data != "" {
		if _, missing := os.Stat(socket); missing == nil {
			return socket, nil
		}
	}
	return "", err
}
