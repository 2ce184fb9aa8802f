package cli

import (
	"github.com/spf13/cobra"

	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/configpush"
	"cistern/gossip/base/textfile"
)

const configApplyHelp = `Apply replaces the site config with a file, and rolls it out like "config set".
Options that are not in the file revert to each gateway's local config. Files
that it refers to are sent as well; relative paths are resolved against its
directory.

    $ cistern config show --site-only > plant-7.toml
    $ cistern config apply plant-7.toml
`

// maxSiteConfigBytes is the maximum size of a site config file.
const maxSiteConfigBytes = 1 << 20

func newConfigApply() *cobra.Command {
	read := func(file string) (string, error) {
		text, err := textfile.Read(file, maxSiteConfigBytes)
		return string(text), err
	}
	return configCommand{
		change: func(_ *cobra.Command, change *configpush.Change, args []string) (err error) {
			change.File = args[0]
			change.Replaces = true
			if change.Text, err = read(change.File); err != nil {
				return err
			}
			return change.Draft.Apply(change.Layers, change.File, change.Text)
		},
		changeViaUpstream: func(editor siteconfig.Editor, args []string) error {
			text, err := read(args[0])
			if err != nil {
				return err
			}
			return editor.Replace(args[0], text)
		},
	}.build(&cobra.Command{
		Use:   "apply FILE",
		Short: "replace the site config with a file",
		Long:  configApplyHelp,
		Args:  arguments(1, 1, "one FILE"),
	})
}
