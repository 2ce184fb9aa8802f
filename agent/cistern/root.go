package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"
)

// stdio is the standard input and output of a command.
type stdio struct {
	in       io.Reader
	out, err io.Writer
}

const rootHelp = `Cistern is a buffer between MQTT devices and a central Kafka cluster. It stores
each message on flash, confirms it to the device, and sends it to the centre
once and in order.

A gateway needs no configuration:

    $ cistern run
    $ mosquitto_pub -q 1 -t plant/line3/temp -m '{"c":71.3}'
    $ cistern tail 'plant/#' --from beginning
    $ cistern status

To change the defaults, begin with the sample configuration:

    $ cistern config > cistern.toml
    $ cistern config check cistern.toml
    $ cistern run

Commands for a running gateway also work from another machine, if it can reach
the gateway's site port and has the site's key. Commands that operate a gateway
need your operator's key as well: see "cistern operator".

    $ cistern status --gateway 10.0.0.11 --key-file site.key

Exit status: 0 success; 1 failure; 2 wrong flags, arguments or configuration;
3 no running gateway; 4 damage found by check or dump.
`

// execute runs one command line and returns the exit code.
func execute(ctx context.Context, args []string, s stdio) int {
	root := newRoot()
	root.SetArgs(args)
	root.SetIn(s.in)
	root.SetOut(s.out)
	root.SetErr(s.err)
	return printError(s.err, root.ExecuteContext(ctx))
}

// taggedCommands has the commands of files with a build tag.
var taggedCommands []func() *cobra.Command

func init() { cobra.EnableCommandSorting = false } // help lists the most used commands first

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:           "cistern",
		Short:         "a buffer between MQTT devices and a central Kafka cluster",
		Long:          rootHelp,
		Version:       fullVersion(),
		Args:          cobra.ArbitraryArgs, // passes unknown commands to unknownCommand
		RunE:          unknownCommand,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		return usageError("see `"+c.CommandPath()+" --help`", "%w", err)
	})
	root.AddCommand(newRun(), newConfig(), newStatus(), newFleet(), newTail(), newDevices(), newSite(), newPartitions(),
		newDrain(), newExport(), newImport(), newImportMosquitto(), newUser(), newOperator(), newDump(), newCheck(), newCard(), newUpdate(), newBoard(), newBundle(), newVersion())
	for _, more := range taggedCommands {
		root.AddCommand(more())
	}
	return root
}

// unknownCommand prints the help if there is no command. For an unknown command it returns an error
// that suggests a similar one.
func unknownCommand(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return c.Help()
	}
	hint := "see `cistern help`"
	c.SuggestionsMinimumDistance = 2
	if s := c.SuggestionsFor(args[0]); len(s) > 0 {
		hint = "did you mean `cistern " + s[0] + "`?"
	}
	return usageError(hint, "unknown command %q", args[0])
}
