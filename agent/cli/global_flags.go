package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// globalFlags returns the flags that mean the same for all commands. They are persistent flags of the root
// command. A command that supports one shadows it with its own flag (see globalString and globalBool), so any
// that rejectGlobalFlags finds set on the root are unsupported.
func globalFlags() *pflag.FlagSet {
	f := pflag.NewFlagSet("global", pflag.ContinueOnError)
	f.SortFlags = false
	f.String("site", "", "a site's `DIR` or name, or a directory of sites")
	f.String("gateway", "", "a remote gateway: `HOST[:PORT]`")
	f.String("key-file", "", "the `FILE` with the site key")
	f.String("operator-key", "", "the `FILE` with your operator key, for changes")
	f.String("config", "", "the config `FILE` of a local gateway")
	f.String("overlay", "", "a `FILE` whose options override the config")
	f.String("data", "", "the data `DIR` of a local gateway")
	f.String("node", "", "show another gateway of the site: its `NAME`")
	f.Bool("json", false, "print JSON, for scripts")
	f.Bool("wide", false, "print more columns, in lines of any length")
	f.Bool("yes", false, "don't ask for confirmation")
	return f
}

// ownMeaning annotates a command's flag that only has the name of a global one.
const ownMeaning = "own meaning"

// globals is read-only.
var globals = globalFlags()

// globalString makes c support a global flag, and stores the flag's value in value.
func globalString(c *cobra.Command, name string, value *string) {
	c.Flags().StringVar(value, name, *value, globals.Lookup(name).Usage)
}

// globalBool is globalString for a flag without a value.
func globalBool(c *cobra.Command, name string, value *bool) {
	c.Flags().BoolVar(value, name, false, globals.Lookup(name).Usage)
}

// addGlobalFlags adds the global flags to the root. They are hidden, so that completion and manual pages offer
// only those that a command supports.
func addGlobalFlags(root *cobra.Command) {
	globalFlags().VisitAll(func(f *pflag.Flag) {
		f.Hidden = true
		root.PersistentFlags().AddFlag(f)
	})
	root.PersistentPreRunE = rejectGlobalFlags
}

// rejectGlobalFlags returns an error if the command line has a global flag that c does not support.
func rejectGlobalFlags(c *cobra.Command, _ []string) (err error) {
	c.Root().PersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && c.HasParent() {
			err = errNoFlag(c, "--"+f.Name)
		}
	})
	return err
}

// errNoFlag returns the error for a flag that c does not have.
func errNoFlag(c *cobra.Command, flag string) error {
	return usageError("see `"+c.CommandPath()+" --help`", "%s has no flag %s", c.CommandPath(), flag)
}
