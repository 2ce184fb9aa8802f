package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const drainRetryHelp = `Retry resends records from the dead-letter queue, which holds the records that
the upstream rejected. Fix the cause upstream first: "cistern status" shows it.
Retry sends all dead letters, or those of one stream or partition.

    $ cistern drain retry
    $ cistern drain retry mqtt
    $ cistern drain retry mqtt/3

They are sent alongside new records, in order, once each, and with their
original timestamps. Records that are rejected again return to the dead-letter
queue. "cistern status" shows how many remain. A retry continues after a restart
until all records have been sent.

In a site, each gateway has its own dead-letter queue, and all of them retry.
`

func newDrainRetry() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "retry [STREAM[/PARTITION]]",
		Short: "resend records that the upstream rejected",
		Long:  drainRetryHelp,
		Args:  arguments(0, 1, "one STREAM or STREAM/PARTITION at most"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		stream, partition, err := parseSelection(args)
		if err != nil {
			return err
		}
		resp, err := api.RetryDrain.Send(c.Context(), client, api.RetryRequest{Stream: stream, Partition: partition})
		if err != nil {
			return err
		}
		for _, r := range resp.Done {
			writeLine(c.OutOrStdout(), "sending again: %s of %s", human.Plural(r.Records, "record"), r.Partition)
		}
		switch {
		case len(resp.Failed) > 0:
			return withHint(fault.OutcomeUnknown.Errorf("not all dead-lettered records are being resent; these gateways did not accept the request: %s", strings.Join(resp.Failed, ", ")), retryHint)
		case len(resp.Done) == 0:
			writeLine(c.OutOrStdout(), "there are no dead-lettered records")
		}
		return nil
	})
}
