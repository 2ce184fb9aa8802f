package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// This file rejects the mistakes that cobra would let pass.

// errUnknownCommand returns the error for a word after parent that is none of its commands.
func errUnknownCommand(parent *cobra.Command, word string) error {
	hint := "see `cistern help`"
	switch similar := similarCommands(parent, word); {
	case parent.HasParent() && parent.HasSubCommands():
		return subcommands(parent, []string{word})
	case parent.HasParent():
		word = commandName(parent) + " " + word
	case len(similar) > 0:
		hint = "did you mean `cistern " + similar[0] + "`?"
	}
	return usageError(hint, "unknown command %q", word)
}

func similarCommands(parent *cobra.Command, word string) []string {
	parent.SuggestionsMinimumDistance = 2
	return parent.SuggestionsFor(word)
}

// checkHelpArguments makes `cistern TYPO --help` fail, instead of printing the parent's help. --help may follow the
// arguments of a command that takes some.
func checkHelpArguments(c *cobra.Command, args []string) error {
	isLeaf := c.Runnable() && !c.HasSubCommands()
	if len(args) == 0 || isLeaf {
		return nil
	}
	isArgument := c.HasParent() && c.Runnable() && c.ValidateArgs(args) == nil
	if isArgument && len(similarCommands(c, args[0])) == 0 {
		return nil
	}
	return errUnknownCommand(c, args[0])
}

// rejectUnknownTopics makes `cistern help TYPO` fail as `cistern TYPO` does, instead of printing the parent's help.
func rejectUnknownTopics(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"}) // it was just added
	help.Args = func(_ *cobra.Command, topic []string) error {
		if found, rest, _ := root.Find(topic); len(rest) > 0 {
			return errUnknownCommand(found, rest[0])
		}
		return nil
	}
}

// rejectUnknownShells makes `cistern completion` fail for an unknown shell, instead of printing help where a script is expected.
func rejectUnknownShells(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	completion, _, _ := root.Find([]string{"completion"}) // it was just added
	completion.Args = subcommands
	completion.RunE = func(c *cobra.Command, _ []string) error { return c.Help() } // cobra checks only commands that can run
}

// rejectSwitchValues rejects a value after a flag that takes none, because it would become an argument: `tail --follow no`
// would wait forever for records with the topic "no".
func rejectSwitchValues(root *cobra.Command, line []string) error {
	c, _, _ := root.Find(line)
	for i := 1; i < len(line) && line[i-1] != "--"; i++ {
		name, isFlag := strings.CutPrefix(line[i-1], "--")
		flag := c.Flags().Lookup(name)
		if !isFlag || flag == nil || flag.Value.Type() != "bool" {
			continue
		}
		for value, words := range switchWords(name) {
			if slices.Contains(words, strings.ToLower(line[i])) {
				hint := "write --" + name + "=" + value + ", or put " + line[i] + " before the flag if it is an argument"
				return usageError(hint, "the value of --%s needs an equals sign", name)
			}
		}
	}
	return nil
}

// switchWords returns the words that someone may write for the two values of a switch. After most switches, a letter or a
// digit is more likely the name of a device or a user.
func switchWords(name string) map[string][]string {
	words := map[string][]string{"true": {"true", "yes", "on"}, "false": {"false", "no", "off"}}
	if name == "follow" {
		words["true"] = append(words["true"], "t", "y", "1")
		words["false"] = append(words["false"], "f", "n", "0")
	}
	return words
}
