package cli

import (
	"io"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const drainRetryHelp = `Retry sends the records that wait for you. Fix the cause first: "cistern status"
shows it. There are two kinds:

    cistern.rejected  messages that the site has rejected, but had to
                      acknowledge. Those that the ACL and the routes allow now
                      are stored in their streams. Subscribers don't get them.
    cistern.dlq       dead letters: records that the upstream has rejected

Retry sends all of them, one kind, or those of one stream or partition.

    $ cistern drain retry
    $ cistern drain retry cistern.dlq
    $ cistern drain retry mqtt/3

They are sent alongside new records, in order, once each, and with their
original timestamps. Those that are rejected again go on waiting. A retry
continues after a restart or on another gateway, and "cistern status" shows how
many records remain.

A denied message may be hostile. Look at them before you send them:

    $ cistern tail --stream cistern.rejected --from beginning --follow=false
`

func newDrainRetry() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "retry [STREAM[/PARTITION]]",
		Short: "send records that the upstream or the site rejected",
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
		if resp.Rejected != nil {
			writeRejectedRetry(c.OutOrStdout(), resp.Rejected)
		}
		switch {
		case len(resp.Failed) > 0:
			return withHint(fault.OutcomeUnknown.Errorf("not all dead-lettered records are being resent; these gateways did not accept the request: %s", strings.Join(resp.Failed, ", ")), retryHint)
		case len(resp.Done) > 0 || resp.Rejected != nil:
		case stream == metadata.RejectedStream:
			writeLine(c.OutOrStdout(), "there are no rejected messages")
		case stream == metadata.DLQStream:
			writeLine(c.OutOrStdout(), "there are no dead-lettered records")
		default:
			writeLine(c.OutOrStdout(), "there are no dead-lettered records and no rejected messages")
		}
		return nil
	})
}

// writeRejectedRetry says how far a retry of rejected messages has come.
func writeRejectedRetry(w io.Writer, r *api.RejectedRetry) {
	sent := human.Plural(r.Sent, "rejected message")
	if r.Running {
		writeLine(w, "sent %s so far; the site goes on, and `cistern status` shows how many remain", sent)
		if r.Problem != "" {
			writeLine(w, "the retry is waiting: %s", r.Problem)
		}
		return
	}
	writeLine(w, "sent %s", sent)
	if r.Left > 0 {
		writeLine(w, "still waiting: %s, such as %s", human.Plural(r.Left, "message"), human.Printable(r.Reason))
	}
}
