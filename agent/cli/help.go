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
		case globals.Lookup(f.Name) != nil:
			global = append(global, "--"+f.Name)
		case f.Name != "help":
			own.AddFlag(f)
		}
	})
	return own, global
}

// printUsage prints the commands and flags that follow a command's help text.
func printUsage(c *cobra.Command) error {
	var b strings.Builder
	if !c.HasParent() {
		for _, g := range c.Groups() {
			listCommands(&b, c, g.ID, g.Title)
		}
		b.WriteString("Global flags; `cistern help COMMAND` lists a command's own:\n" + globals.FlagUsages() + rootHelpEnd)
		return printf(c, "%s", &b)
	}
	b.WriteString("Usage: " + strings.TrimSuffix(c.UseLine(), " [flags]") + "\n\n")
	listCommands(&b, c, "", "Commands")
	own, global := splitFlags(c)
	if own.HasFlags() {
		b.WriteString("Flags:\n" + own.FlagUsages() + "\n")
	}
	if len(global) > 0 {
		writeLine(&b, "Global flags, see `cistern help`: %s", strings.Join(global, " "))
	}
	return printf(c, "%s\n", strings.TrimRight(b.String(), "\n"))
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
