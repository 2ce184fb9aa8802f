package cli

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const electHelp = `Elect makes another gateway the leader of a partition: the one that --leader
names, or else the next replica. It must be in sync, so that no record is lost.

    $ cistern partitions elect mqtt/3 --leader gateway-2

If all in-sync gateways are permanently lost, --unclean elects the replica with
the most complete log: the highest leader epoch, then the highest offset.
Records that only the lost gateways had are discarded, even though they were
acknowledged. The command shows their offsets and the end of each log, and asks
for confirmation. If one of the lost gateways may come back, wait for it. If no
gateway with a replica remains, the one that runs the command becomes the
leader. It may still have records from an earlier replica; the command shows how
many.

    $ cistern partitions elect mqtt/3 --unclean

The same is needed if the last in-sync log was orphaned, as after a swap of
disks. Its records are still drained.

Without an argument, the command applies to all leaderless partitions.
`

func newElect() *cobra.Command {
	var req api.ElectRequest
	c := gatewayCommand(&cobra.Command{
		Use:   "elect [STREAM/PARTITION]",
		Short: "make another gateway the leader of a partition",
		Long:  electHelp,
		Args:  arguments(0, 1, "at most one STREAM/PARTITION"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		if len(args) == 0 {
			return electAll(c, client, req)
		}
		id, err := parsePartition(args[0])
		if err != nil {
			return err
		}
		return elect(c, client, id, req)
	})
	c.Flags().StringVar(&req.To, "leader", "", "the `NAME` of the new leader")
	c.Flags().BoolVar(&req.Unclean, "unclean", false, "elect a gateway that lacks some records")
	return withYes(c)
}

// electAll calls elect for each partition without a leader.
func electAll(c *cobra.Command, client *api.Client, req api.ElectRequest) error {
	d, err := client.Status(c.Context())
	if err != nil {
		return err
	}
	n := 0
	for s, p := range d.Partitions() {
		if d.Site == nil || p.Leader != "" || metadata.IsGatewayLocal(s.Name) {
			continue
		}
		n++
		if err := elect(c, client, s.ID(p), req); err != nil {
			return afterChanges(n-1, err)
		}
	}
	if n == 0 {
		return withHint(errors.New("all partitions have a leader"), "specify the partition whose leader you want to change")
	}
	return nil
}

// elect requests an election. Before an unclean one it shows the records that would be discarded and asks for
// confirmation. If no record would be lost, it requests a clean election instead.
func elect(c *cobra.Command, client *api.Client, id metadata.PartitionID, req api.ElectRequest) error {
	req.Stream = id.Stream
	req.Partition = id.Partition
	if req.Unclean {
		preview := req
		preview.DryRun = true
		resp, err := api.Elect.Send(c.Context(), client, preview)
		if err != nil {
			return err
		}
		if resp.Discarded == "" {
			req.Unclean = false
		} else {
			leader := cmp.Or(resp.Leader, "the best remaining gateway")
			writeLine(c.ErrOrStderr(), "%s will lead %s. Discarded: %s.", leader, id, human.Printable(resp.Discarded))
			if resp.Reason != "" {
				writeLine(c.ErrOrStderr(), "%s.", human.Printable(resp.Reason))
			}
			if err := confirm(c, id.String()); err != nil {
				return err
			}
			req.To = resp.Leader // a different leader might lack records other than those shown
		}
	}
	resp, err := api.Elect.Send(c.Context(), client, req)
	if err != nil {
		return err
	}
	line := fmt.Sprintf("%s leads %s now", resp.Leader, id)
	if resp.Discarded != "" {
		line += "; discarded: " + human.Printable(resp.Discarded)
	}
	return printf(c, "%s\n", line)
}
