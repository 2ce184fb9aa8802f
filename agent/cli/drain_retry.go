package cli

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/human"
)

const drainRetryHelp = `Retry sends quarantined records again. These are records that the centre
refused. First remove the reason at the centre: "cistern status" names it. Retry
sends all quarantined records, those of a stream, or those of one partition.

    $ cistern drain retry
    $ cistern drain retry mqtt
    $ cistern drain retry mqtt/3

They are sent beside new records, in their order, each once, with their original
times. Records that the centre refuses again return to the quarantine. "cistern
status" shows how many are left. Retry continues after a restart until all were
sent.

On a site each gateway keeps the records that the centre refused from it, and
all of them send these again.
`

func newDrainRetry() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "retry [STREAM[/PARTITION]]",
		Short: "send records again that the centre refused",
		Long:  drainRetryHelp,
		Args:  arguments(0, 1, "one STREAM or STREAM/PARTITION at most"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		stream, partition, err := parseSelection(args)
		if err != nil {
			return err
		}
		a, err := api.RetryDrain.Send(c.Context(), client, api.RetryOrder{Stream: stream, Partition: partition})
		if err != nil {
			return err
		}
		for _, r := range a.Done {
			writeLine(c.OutOrStdout(), "sending again: %s of %s", human.Plural(r.Records, "record"), r.Partition)
		}
		switch {
		case len(a.Failed) > 0:
			return withHint(errors.New("not all quarantined records are sent again; these gateways did not take the order: "+strings.Join(a.Failed, ", ")), orderAgain)
		case len(a.Done) == 0:
			writeLine(c.OutOrStdout(), "there are no quarantined records")
		}
		return nil
	})
}
