package cli

import (
	"github.com/spf13/cobra"

	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/configpush"
	"cistern/gossip/base/textfile"
)

const configApplyHelp = `Apply replaces the site config by a file, and rolls it out like "config set".
Options that the file lacks come from each gateway's local config again.
Relative paths start at its directory. The files that it names are sent as
well.

    $ cistern config show --site-only > plant-7.toml
    $ cistern config apply plant-7.toml
`

// maxSettingsBytes is the largest size of a file with the site's settings.
const maxSettingsBytes = 1 << 20

func newConfigApply() *cobra.Command {
	read := func(file string) (string, error) {
		text, err := textfile.Read(file, maxSettingsBytes)
		return string(text), err
	}
	return configCommand{
		change: func(_ *cobra.Command, change *configpush.Change, args []string) (err error) {
			change.File = args[0]
			if change.Text, err = read(change.File); err != nil {
				return err
			}
			return change.Draft.Apply(change.Layers, change.File, change.Text)
		},
		changeBlind: func(order siteconfig.Editor, args []string) error {
			text, err := read(args[0])
			if err != nil {
				return err
			}
			return order.Replace(args[0], text)
		},
	}.build(&cobra.Command{
		Use:   "apply FILE",
		Short: "replace the site config by a file",
		Long:  configApplyHelp,
		Args:  arguments(1, 1, "one FILE"),
	})
}
