package cli

import (
	"cmp"
	"context"
	"io"
	"strings"

	"cistern/agent/host/privdrop"

	"github.com/spf13/cobra"
)

// stdio is the standard input and output of a command.
type stdio struct {
	in       io.Reader
	out, err io.Writer
}

const rootHelp = `Cistern is an MQTT broker that stores messages on disk and forwards them to
Kafka. A gateway needs no configuration: "cistern run" starts one.
`

// fullHelpEnd follows the global flags in `cistern help all`.
const fullHelpEnd = `
"cistern completion bash" prints a script that completes commands in that shell.
Exit status: 0 success; 1 failure; 2 wrong flags, arguments or config;
3 no running gateway; 4 damage found by check, dump or verify; 5 and 6 see send;
7 the upstream check failed; 8 the outcome is unknown or partial; 9 try again.
`

// execute runs one command line and returns the exit code.
func execute(ctx context.Context, args []string, s stdio) int {
	defer privdrop.Restore()()
	out := newSafeWriter(s.out)
	errOut := newSafeWriter(s.err)
	defer out.flush()
	defer errOut.flush()
	s.out = out
	s.err = errOut
	root := newRoot()
	root.SetArgs(args)
	root.SetIn(s.in)
	root.SetOut(s.out)
	root.SetErr(s.err)
	rejectUnknownShells(root) // after SetOut: cobra binds the scripts to the output as it adds the command
	if err := rejectSwitchValues(root, args); err != nil {
		return printError(s.err, err)
	}
	var helpErr error // cobra's help can't fail
	printHelp := root.HelpFunc()
	root.SetHelpFunc(func(c *cobra.Command, args []string) {
		if helpErr = checkHelpArguments(c, c.Flags().Args()); helpErr == nil {
			printHelp(c, args)
		}
	})
	err := root.ExecuteContext(ctx)
	return printError(s.err, cmp.Or(err, helpErr))
}

// taggedCommands has the commands of files with a build tag.
var taggedCommands []func() *cobra.Command

func init() { cobra.EnableCommandSorting = false } // help lists the most used commands first

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:           "cistern",
		Short:         "an MQTT broker that stores and forwards to Kafka",
		Long:          rootHelp,
		Args:          cobra.ArbitraryArgs, // passes unknown commands to runRoot
		RunE:          runRoot,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.Flags().BoolP("version", "v", false, "version for cistern") // cobra's own would ignore a mistyped command
	root.SetUsageFunc(printUsage)
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if flag, unknown := strings.CutPrefix(err.Error(), "unknown flag: "); unknown {
			return errNoFlag(c, flag)
		}
		return usageError("see `"+c.CommandPath()+" --help`", "%w", err)
	})
	addGlobalFlags(root)
	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title})
		for _, c := range commands {
			c.GroupID = title
			root.AddCommand(c)
		}
	}
	group("Everyday", newStatus(), newDevices(), newTail(), newUser(), newConfig(), newFleet(), newVerify(), newSend())
	group("Set up", newRun(), newCheck(), newSite(), newOperator(), newImportMosquitto())
	group("Maintain", newDrain(), newPartitions(), newDismiss(), newBackup(), newRestore(), newAudit())
	group("Troubleshoot", newBundle(), newBoard(), newDump(), newVersion())
	root.AddCommand(newCheckCard())
	root.AddCommand(&cobra.Command{Use: "all", Long: fullHelp(root)}) // a command that can't run is a help topic
	rejectUnknownTopics(root)
	for _, more := range taggedCommands {
		root.AddCommand(more())
	}
	return root
}

// runRoot handles a command line without a known command.
func runRoot(c *cobra.Command, args []string) error {
	if len(args) > 0 {
		return errUnknownCommand(c, args[0])
	}
	if isAsked, _ := c.Flags().GetBool("version"); isAsked {
		return printf(c, "cistern version %s\n", fullVersion())
	}
	return c.Help()
}
