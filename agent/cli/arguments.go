package cli

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// subcommands checks the arguments of a command that takes only the name of a subcommand.
func subcommands(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var names []string
	for _, sub := range c.Commands() {
		if !sub.Hidden {
			names = append(names, sub.Name())
		}
	}
	return usageError("the commands are "+strings.Join(names, ", "), "unknown command %q", commandName(c)+" "+args[0])
}

// commandName returns the words that follow "cistern" in a command.
func commandName(c *cobra.Command) string {
	return strings.TrimPrefix(c.CommandPath(), c.Root().Name()+" ")
}

// arguments checks that a command has between low and high arguments. words describes the allowed
// arguments in the error, for example "one DIR at most".
//
//go:noinline // keeps the binary small
func arguments(low, high int, words string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) >= low && len(args) <= high {
			return nil
		}
		hint := "see `" + c.CommandPath() + " --help`"
		if last := len(args) - 1; last >= high && strings.HasSuffix(args[last], ".toml") && c.LocalFlags().Lookup("config") != nil {
			hint = "pass the config file with --config " + args[last]
		}
		return usageError(hint, "%s takes %s", c.CommandPath(), words)
	}
}

// parsePartition parses an argument STREAM/PARTITION.
func parsePartition(s string) (metadata.PartitionID, error) {
	stream, number, ok := strings.Cut(s, "/")
	n, err := strconv.ParseUint(number, 10, 31)
	if !ok || err != nil || metadata.ValidateStreamName(stream) != nil {
		return metadata.PartitionID{}, usageError("partitions look like mqtt/3; `cistern partitions` lists them", "%q is not a partition", s)
	}
	return metadata.PartitionID{Stream: stream, Partition: int32(n)}, nil
}

// parseSelection parses the argument [STREAM[/PARTITION]]. Without it all partitions are selected.
func parseSelection(args []string) (stream string, partition int32, err error) {
	if len(args) == 0 {
		return "", api.AllPartitions, nil
	}
	if strings.Contains(args[0], "/") {
		id, err := parsePartition(args[0])
		return id.Stream, id.Partition, err
	}
	if err := metadata.ValidateStreamName(args[0]); err != nil {
		return "", 0, usageError("`cistern drain` lists partitions", "%w", err)
	}
	return args[0], api.AllPartitions, nil
}

// parseOffset parses an offset. Commas are allowed, as in the tables: 12,345.
func parseOffset(s string) (int64, error) {
	n, err := strconv.ParseUint(strings.ReplaceAll(s, ",", ""), 10, 63)
	return int64(n), err
}
