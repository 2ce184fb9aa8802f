package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const drainPauseHelp = `Pause stops draining all partitions, one stream, or one partition. In a site it
applies to all gateways. They still accept and store new records. The drain
stays paused until "drain resume", even after a restart or if another gateway
takes it over.

    $ cistern drain pause
    $ cistern drain pause mqtt
    $ cistern drain pause mqtt/3

The upstream may still acknowledge records that were sent just before. Gateways
keep sending their status reports, so the pause is visible upstream.
`

const drainResumeHelp = `Resume continues draining all partitions, one stream, or one partition after a
pause.

    $ cistern drain resume
    $ cistern drain resume mqtt/3
`

func pauseCommand(name, help string, on bool) *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   name + " [STREAM[/PARTITION]]",
		Short: name + " draining all partitions, a stream, or a partition",
		Long:  help,
		Args:  arguments(0, 1, "one STREAM or STREAM/PARTITION at most"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		stream, partition, err := parseSelection(args)
		if err != nil {
			return err
		}
		resp, err := api.PauseDrain.Send(c.Context(), client, api.PauseRequest{Stream: stream, Partition: partition, On: on})
		if err != nil {
			return err
		}
		if len(resp.Done) > 0 {
			if err := printf(c, "%sd: %s\n", name, strings.Join(resp.Done, ", ")); err != nil {
				return err
			}
		}
		return afterChanges(len(resp.Done), checkFailed(resp.Failed, name))
	})
}

// retryHint is the hint for an admin request that some gateways did not accept.
const retryHint = "`cistern status` shows what is wrong; repeat the command when that is fixed"

// checkFailed returns an error listing the partitions that could not be paused or resumed, or nil if there
// are none.
func checkFailed(failed []api.DrainedAt, command string) error {
	if len(failed) == 0 {
		return nil
	}
	var reasons human.Groups
	code := fault.Unavailable
	result := "not"
	for _, f := range failed {
		reasons.Add(f.Partition, "sent by "+cmp.Or(f.Gateway, "no gateway now")+": "+f.Error)
		if f.Code == fault.OutcomeUnknown {
			code = f.Code
			result = "perhaps not"
		}
	}
	var all []string
	for reason, partitions := range reasons.All() {
		all = append(all, fmt.Sprintf("%s (%s)", strings.Join(partitions, ", "), reason))
	}
	return withHint(code.Errorf("%s %sd: %s", result, command, strings.Join(all, "; ")), retryHint)
}
