package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const partitionsHelp = `Partitions lists the leader and the replicas of each partition, as the running
gateway knows them.

    $ cistern partitions
    $ cistern partitions mqtt
    $ cistern partitions --json | jq '.[] | select(.under_replicated)'

The first of the REPLICAS is the preferred leader. LAG is the number of records
that the slowest follower is behind; only the leader knows it. A replica that is
"eligible to lead" is not in sync, but has every acknowledged record.

--wide adds the offsets of this gateway's own replica: START (log start offset),
HW (high watermark, below which all records are acknowledged), and END (log end
offset). EPOCH is the leader epoch, which increases with every leader change.

"partitions elect" makes another gateway the leader. If all in-sync replicas are
lost, it can elect one that is missing some records:

    $ cistern partitions elect mqtt/3 --leader gateway-2
    $ cistern partitions elect mqtt/3 --unclean
`

func newPartitions() *cobra.Command {
	var wide bool
	c := readCommand(withJSON(&cobra.Command{
		Use:   "partitions [STREAM]",
		Short: "list the leader and the replicas of each partition",
		Long:  partitionsHelp,
		Args:  arguments(0, 1, "one STREAM at most, or: partitions elect STREAM/PARTITION"),
	}), func(c *cobra.Command, client *api.Client, args []string) error {
		d, err := client.Status(c.Context())
		if err != nil {
			return err
		}
		chosen, err := choosePartitions(d, args)
		if err != nil {
			return err
		}
		return printResult(c, chosen, func(b *strings.Builder, p colors, all []partitionJSON) { showReplicas(b, p, d, all, wide) })
	})
	wideFlag(c, &wide)
	c.AddCommand(newElect())
	return c
}

func showReplicas(b *strings.Builder, _ colors, d *api.Document, all []partitionJSON, wide bool) {
	columns := []string{"LEADER", "IN SYNC", "LAG", "REPLICAS"}
	if wide {
		columns = []string{"LEADER", "EPOCH", "START", "HW", "END", "LAG", "ISR", "REPLICAS"}
	}
	showPartitions(b, d, all, wide, partitionNote, columns...)
}

// choosePartitions returns the partitions of one stream, or all.
func choosePartitions(d *api.Document, args []string) ([]partitionJSON, error) {
	all := allPartitions(d)
	if len(args) == 0 {
		return all, nil
	}
	if one := slices.DeleteFunc(all, func(p partitionJSON) bool { return p.Stream != args[0] }); len(one) > 0 {
		return one, nil
	}
	var names []string
	for _, s := range d.Streams {
		names = append(names, s.Name)
	}
	return nil, withHint(fault.NotFound.Errorf("there is no stream %q", args[0]), "the streams are "+strings.Join(names, ", "))
}

// partitionNote returns the problems of a partition for the note below the table.
func partitionNote(d *api.Document, p *partitionJSON) string {
	var notes []string
	if d.Site != nil && p.Leader == "" {
		notes = append(notes, "no leader")
	}
	if p.UnderReplicated {
		missing := slices.DeleteFunc(slices.Clone(p.Replicas), func(name string) bool { return slices.Contains(p.ISR, name) })
		notes = append(notes, "not in sync: "+strings.Join(missing, ", "))
	}
	if d.Site != nil && p.Leader != "" && len(p.ISR) < p.MinInsync {
		notes = append(notes, fmt.Sprintf("acknowledges nothing: min_insync is %d", p.MinInsync))
	}
	if len(p.ELR) > 0 {
		notes = append(notes, "eligible to lead: "+strings.Join(p.ELR, ", "))
	}
	if p.Drainer != "" && p.Drainer != p.Leader {
		notes = append(notes, "sent upstream by "+p.Drainer)
	}
	if p.Unclean > 0 {
		notes = append(notes, human.Plural(p.Unclean, "unclean election"))
	}
	return strings.Join(notes, "; ")
}
