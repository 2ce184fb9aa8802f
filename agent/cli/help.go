package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// splitFlags returns the flags of c: its own, and the names of the global ones.
func splitFlags(c *cobra.Command) (own *pflag.FlagSet, global []string) {
	own = pflag.NewFlagSet("own", pflag.ContinueOnError)
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		switch {
		case globals.Lookup(f.Name) != nil && f.Annotations[ownMeaning] == nil:
			global = append(global, "--"+f.Name)
		case f.Name != "help":
			own.AddFlag(f)
		}
	})
	return own, global
}

// flagUsages lists flags. pflag would add "[=true|false]" to each switch, which makes the lines wider than a terminal.
func flagUsages(flags *pflag.FlagSet) string {
	listed := pflag.NewFlagSet("listed", pflag.ContinueOnError)
	listed.SortFlags = flags.SortFlags
	flags.VisitAll(func(f *pflag.Flag) {
		plain := *f
		if f.Value.Type() == "bool" {
			plain.Value = struct{ pflag.Value }{f.Value} // hides the method by which pflag recognizes a switch
		}
		listed.AddFlag(&plain)
	})
	return listed.FlagUsages()
}

// printUsage prints the commands and flags that follow a command's help text.
func printUsage(c *cobra.Command) error {
	if !c.HasParent() {
		return printf(c, "%s", overview(c))
	}
	var b strings.Builder
	b.WriteString("Usage: " + strings.TrimSuffix(c.UseLine(), " [flags]") + "\n\n")
	listCommands(&b, c, "", "Commands")
	own, global := splitFlags(c)
	if own.HasFlags() {
		b.WriteString("Flags:\n" + flagUsages(own) + "\n")
	}
	if len(global) > 0 {
		writeLine(&b, "Global flags, see `cistern help all`: %s", strings.Join(global, " "))
	}
	return printf(c, "%s\n", strings.TrimRight(b.String(), "\n"))
}

// overview describes the first group of commands, and only names the others, so that the help fits one screen.
func overview(root *cobra.Command) string {
	var b strings.Builder
	groups := root.Groups()
	listCommands(&b, root, groups[0].ID, groups[0].Title)
	for _, g := range groups[1:] {
		var names []string
		for _, c := range root.Commands() {
			if c.GroupID == g.ID {
				names = append(names, c.Name())
			}
		}
		writeLine(&b, "%s: %s", g.Title, strings.Join(names, ", "))
	}
	b.WriteString("\n\"cistern help COMMAND\" explains a command. \"cistern help all\" describes all\nof them, the global flags and the exit status.\n")
	return b.String()
}

// fullHelp returns the text of `cistern help all`.
func fullHelp(root *cobra.Command) string {
	var b strings.Builder
	for _, g := range root.Groups() {
		listCommands(&b, root, g.ID, g.Title)
	}
	return b.String() + "Global flags:\n" + flagUsages(globals) + fullHelpEnd
}

// listCommands prints the commands of a group below its title.
func listCommands(b *strings.Builder, parent *cobra.Command, group, title string) {
	list := ""
	for _, c := range parent.Commands() {
		if c.GroupID == group && c.IsAvailableCommand() {
			list += fmt.Sprintf("  %-*s  %s\n", c.NamePadding(), c.Name(), c.Short)
		}
	}
	if list != "" {
		fmt.Fprintf(b, "%s:\n%s\n", title, list)
	}
}
