package main

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config"
	"cistern/agent/status"
	"cistern/agent/update"
	"cistern/gossip/atomicfile"
)

const updateHelp = `Update installs another version of the Debian package on a running gateway, on
trial. The version stays when the gateway has accepted devices, with all of its
replicas in sync, for 30 seconds. If that does not happen within 5 minutes, or
the power fails, the gateway goes back to the former version by itself.

A gateway only accepts packages that are signed with your key for updates. Make
the key once, and copy update.pub to /etc/cistern on each gateway. A folder from
"cistern card new" has both files, and its cards get update.pub.

    $ cistern update keygen
    $ cistern update sign cistern_1.3_arm64.deb
    $ cistern update apply cistern_1.3_arm64.deb --gateway 10.0.0.11 --key-file site.key

"cistern site update" updates every gateway of a site, one after the other.
`

func newUpdate() *cobra.Command {
	c := commandGroup("update", "install another version on a gateway, on trial", updateHelp, newUpdateApply(), newUpdateStatus(), newUpdateKeygen(), newUpdateSign())
	c.AddCommand(installerCommands()...)
	return c
}

// installerCommands returns the commands for the package's installer. It calls "verify" of its own version, and "ready" of the
// version on trial. So "ready" must never change.
func installerCommands() []*cobra.Command {
	verify := &cobra.Command{Use: "verify FILE", Hidden: true, Args: arguments(1, 1, "one FILE"), RunE: func(_ *cobra.Command, args []string) error {
		keys, err := update.ReadPublicKeys(config.PackageFolder + "/" + update.PublicFile)
		if err != nil {
			return err
		}
		signature, err := update.ReadSignature(args[0])
		if err != nil {
			return err
		}
		return keys.Verify(args[0], signature)
	}}
	ready := gatewayCommand(&cobra.Command{Use: "ready", Hidden: true}, func(c *cobra.Command, client *status.Client, _ []string) error {
		s, err := status.GetUpdateState.Send(c.Context(), client)
		if err == nil && len(s.Missing) > 0 {
			err = errors.New(strings.Join(s.Missing, "; "))
		}
		return err
	})
	return []*cobra.Command{verify, ready}
}

const updateKeygenHelp = `Keygen makes the key for updates in a folder; the default is this one.

    $ cistern update keygen plant-7

update.key signs packages. A package can do all that root can, so keep this file
secret, and never on a gateway. update.pub belongs into /etc/cistern on each
gateway. It may have several keys, one on each line.
`

func newUpdateKeygen() *cobra.Command {
	return &cobra.Command{
		Use:   "keygen [FOLDER]",
		Short: "make the key that signs updates",
		Long:  updateKeygenHelp,
		Args:  arguments(0, 1, "one FOLDER at most"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := update.WriteKeys(append(args, ".")[0]); err != nil {
				return err
			}
			return writeLine(c.OutOrStdout(), "%s signs updates: keep it secret, and keep a copy. Copy %s to %s on each gateway.",
				update.PrivateFile, update.PublicFile, config.PackageFolder)
		},
	}
}

const updateSignHelp = `Sign writes the signature of a package beside it, as FILE.sig. An operator who
has both files can install the package without the key for updates.

    $ cistern update sign cistern_1.3_arm64.deb --update-key plant-7/update.key
`

func newUpdateSign() *cobra.Command {
	var key string
	c := &cobra.Command{
		Use:   "sign FILE",
		Short: "sign a package for your gateways",
		Long:  updateSignHelp,
		Args:  arguments(1, 1, "one FILE"),
		RunE: func(c *cobra.Command, args []string) error {
			p, err := update.ReadPackage(args[0])
			if err != nil {
				return err
			}
			signature, err := update.Sign(args[0], key)
			if err != nil {
				return withHint(err, "--update-key names the key; `cistern update keygen` makes one")
			}
			path := args[0] + update.SignatureSuffix
			if err := atomicfile.WriteBytes(path, []byte(signature+"\n")); err != nil {
				return err
			}
			return writeLine(c.OutOrStdout(), "%s signs version %s for %s", path, p.Version, p.Architecture)
		},
	}
	c.Flags().StringVar(&key, "update-key", update.PrivateFile, "the key `FILE`")
	return c
}
