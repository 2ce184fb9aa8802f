package cli

import (
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/configpush"
	"cistern/gossip/base/textfile"
)

const configApplyHelp = `Apply rolls out the options in a file, like "config set". Files that it refers
to are sent as well; relative paths are resolved against its directory.

With --merge, it changes only what the file has. A stream is matched by its
name, and a route by its filter. A new route goes above all others, except for
narrower ones. Any other list replaces the current one.

    $ cistern config apply --merge routes.toml --via-kafka --site ~/sites

Otherwise the file replaces the site config, and options that are not in it
revert to each gateway's local config. If that would drop an ACL, a CRL or the
password file, nothing is changed.

    $ cistern config show --site-only > plant-7.toml
    $ cistern config apply plant-7.toml
`

// maxSiteConfigBytes is the maximum size of a site config file.
const maxSiteConfigBytes = 1 << 20

func newConfigApply() *cobra.Command {
	var merges bool
	read := func(file string) (edited, error) {
		text, err := textfile.Read(file, maxSiteConfigBytes)
		return edited{file: file, text: string(text)}, err
	}
	cmd := configCommand{
		name: func(args []string) string { return strings.TrimSuffix(filepath.Base(args[0]), ".toml") },
		edit: func(e siteconfig.Editor, routes siteconfig.Routes, args []string) (edited, error) {
			from, err := read(args[0])
			switch {
			case err != nil:
				return from, err
			case merges:
				return from, siteconfig.Merge(e, routes, from.file, from.text)
			}
			return from, e.Replace(from.file, from.text)
		},
	}
	cmd.change = func(_ *cobra.Command, change *configpush.Change, args []string) error {
		if merges {
			return cmd.editDraft(change, args)
		}
		from, err := read(args[0])
		if err != nil {
			return err
		}
		change.File, change.Text, change.Replaces = from.file, from.text, true
		return change.Draft.Apply(change.Layers, change.File, change.Text)
	}
	c := cmd.build(&cobra.Command{
		Use:   "apply FILE",
		Short: "change the site config, or replace it, with a file",
		Long:  configApplyHelp,
		Args:  arguments(1, 1, "one FILE"),
	})
	c.Flags().BoolVar(&merges, "merge", false, "keep the options that are not in the file")
	return c
}
