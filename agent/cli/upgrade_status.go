package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/rollout/rolling"
	"cistern/gossip/base/human"
)

// showState is `cistern upgrade` without a package.
func (f *upgradeFlags) showState(c *cobra.Command) error {
	for _, name := range []string{"upgrade-key", "downgrade", "dry-run", "force", "only"} {
		if c.Flags().Changed(name) {
			return usageError("specify the package", "--%s needs a FILE", name)
		}
	}
	client, err := f.client()
	if err != nil {
		return err
	}
	s, err := api.GetUpgradeState.Send(c.Context(), client)
	if err != nil {
		return err
	}
	return printResult(c, s, showUpgradeState)
}

func showUpgradeState(b *strings.Builder, p colors, s *api.UpgradeState) {
	last := "none"
	switch u := s.Last; u.Result {
	case "":
	case api.AttemptRunning:
		last = "version " + u.Version + ": rolling out; " + rolling.DescribeHealth(s)
	default:
		last = strings.TrimSuffix(fmt.Sprintf("version %s: %s: %s", u.Version, u.Result, u.Reason), ": ") + " (" + u.At.Local().Format(time.DateTime) + ")"
	}
	var t pairs
	fmt.Fprintf(b, "%s has version %s for %s\n", human.Printable(s.Gateway), human.Printable(s.Version), human.Printable(s.Architecture))
	t.add("upgrade", human.Printable(last))
	t.write(b, p)
}
