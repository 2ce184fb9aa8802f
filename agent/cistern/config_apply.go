package main

import (
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/settings"
	"cistern/gossip/textfile"
)

const configApplyHelp = `Apply replaces the site's settings by those in a file, on trial like "config
set". Relative paths in it start at its folder. The files that it names are sent
as well.

    $ cistern config show > plant-7.toml
    $ cistern config apply plant-7.toml
`

// settingsBytesMax is the largest size of a file with the site's settings.
const settingsBytesMax = 1 << 20

func newConfigApply() *cobra.Command {
	return settingsCommand(&cobra.Command{
		Use:   "apply FILE",
		Short: "replace the settings of all gateways by a file",
		Long:  configApplyHelp,
		Args:  arguments(1, 1, "one FILE"),
	}, new(throughCentre), func(_ *cobra.Command, d settings.Editor, _ *settings.Document, args []string) error {
		text, err := textfile.Read(args[0], settingsBytesMax)
		if err != nil {
			return err
		}
		if err := d.Replace(string(text), filepath.Dir(args[0])); err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		return nil
	})
}
