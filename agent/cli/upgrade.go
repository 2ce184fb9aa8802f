package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/rollout/rolling"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/human"
)

const upgradeHelp = `Upgrade installs the Debian package FILE on a gateway, or on all gateways of its
site. Without FILE it shows the version and the result of the last upgrade.

    $ cistern upgrade keygen
    $ cistern upgrade cistern_1.3_arm64.deb --gateway 10.0.0.11 --key-file site.key
    $ cistern upgrade --json | jq .last

A gateway only accepts packages that are signed with your upgrade key: see
"cistern upgrade keygen". The signature is FILE.sig from "cistern upgrade sign".
If that file is missing, the command signs with the upgrade.key next to the site
key. An older version requires --downgrade, which always needs that key.

A gateway commits the new version once it has passed the health check for 30
seconds: its replicas are in sync, and whatever flowed from the devices to the
upstream before flows again. If that does not happen within 5 minutes, or the
power fails, the gateway automatically rolls back to the previous version.
Ctrl-C does not stop this process.

A site is upgraded zone by zone, ending with the gateway given by --gateway.
This host must be able to reach every gateway's site port. A gateway hands over
the partitions that it leads, and is only restarted while all others are alive
and every replica is in sync. The command waits for that: 30 seconds at first,
later up to 30 minutes.

The rollout stops at the first failure. Run the same command again to continue.
It skips gateways that already run the version, that have another architecture,
or that do not run from the package.
`

func newUpgrade() *cobra.Command {
	var f upgradeFlags
	c := withJSON(&cobra.Command{
		Use:        "upgrade [FILE]",
		SuggestFor: []string{"update"},
		Short:      "install another version on a gateway or its whole site",
		Long:       upgradeHelp,
		Args:       arguments(0, 1, "one FILE at most"),
		RunE:       f.run,
	})
	f.addClientFlags(c)
	c.Flags().StringVar(&f.key, "upgrade-key", "", "sign the package with this key `FILE`")
	downgradeFlag(c, &f.downgrade)
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "show the order, and change nothing")
	c.Flags().BoolVar(&f.force, "force", false, "commit the version even if less data flows")
	c.Flags().BoolVar(&f.only, "only", false, "only this gateway, whatever the state of its site")
	c.AddCommand(newUpgradeKeygen(), newUpgradeSign())
	c.AddCommand(installerCommands()...)
	return c
}

// upgradeFlags holds the flags of `cistern upgrade`.
type upgradeFlags struct {
	force bool
	gatewayFlags
	key, downgrade string
	dryRun, only   bool
}

func (f *upgradeFlags) run(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return f.explainService(f.showState(c))
	}
	if c.Flags().Changed("json") {
		return usageError("`cistern upgrade --json` shows the result afterwards", "an upgrade prints no JSON")
	}
	file, err := f.read(args[0])
	if err != nil {
		return err
	}
	client, err := f.client()
	if err != nil {
		return err
	}
	fmt.Fprintln(c.OutOrStdout(), file)
	if !f.only {
		d, err := client.Status(c.Context())
		if err != nil {
			return err
		}
		if d.Site != nil && len(d.Site.Members) > 1 {
			return f.upgradeSite(c, client, file)
		}
	}
	s, err := api.GetUpgradeState.Send(c.Context(), client)
	if err != nil {
		return err
	}
	up := &rolling.Gateway{Name: human.Printable(s.Gateway), Client: client, File: file, Progress: newProgress(c), DryRun: f.dryRun, Force: f.force}
	return explainUpgrade(up.Apply(c.Context(), s))
}

// explainUpgrade adds hints to an error from package rolling.
func explainUpgrade(err error) error {
	var hints []string
	if e, ok := errors.AsType[*rolling.Error](err); ok {
		hints = append(hints, upgradeHint(e))
	}
	if _, ok := errors.AsType[*rolling.StoppedError](err); ok {
		hints = append(hints, "gateways of both versions work together; run the same command again to continue, or run it with the old file and --downgrade VERSION to roll back")
	}
	if len(hints) == 0 {
		return err
	}
	return withHint(err, strings.Join(hints, "\nhint: "))
}

func upgradeHint(e *rolling.Error) string {
	switch e.Reason {
	case rolling.VersionUnknown:
		return "this host must be able to reach every gateway's site port; nothing was changed"
	case rolling.WrongArchitecture:
		return "use the package for its architecture"
	case rolling.OtherUpgradeInProgress:
		return "wait until it is committed or rolled back: `cistern upgrade`"
	case rolling.UploadFailed:
		return "the gateway continues with version " + human.Printable(e.Version)
	case rolling.EvacuationFailed:
		return "the package was not installed; `cistern partitions` shows the replicas that are behind"
	case rolling.InstallFailed:
		return "the package was not installed; run the same command again"
	case rolling.RolledBack:
		return "the gateway works as before the upgrade; `journalctl -u cistern-upgrade -u cistern` on it has the details"
	case rolling.TimedOut:
		return "check whether it has another address now; `journalctl -u cistern-upgrade` on it shows its state"
	case rolling.Interrupted:
		return "the gateway finishes the rollout automatically, and commits or rolls back; `cistern upgrade` shows the result"
	}
	return ""
}

// installerCommands returns the commands used by the package's installer. The installer calls "verify" on its
// own version but "ready" on the version being rolled out, so "ready" must never change.
func installerCommands() []*cobra.Command {
	verify := &cobra.Command{Use: "verify FILE", Hidden: true, Args: arguments(1, 1, "one FILE"), RunE: func(c *cobra.Command, args []string) error {
		signature, err := upgrade.ReadSignature(args[0])
		if err != nil {
			return err
		}
		return upgrade.System(cmp.Or(os.Getenv(upgrade.RootEnv), "/")).Verify(c.Context(), args[0], signature)
	}}
	ready := gatewayCommand(&cobra.Command{Use: "ready", Hidden: true}, func(c *cobra.Command, client *api.Client, _ []string) error {
		s, err := api.GetUpgradeState.Send(c.Context(), client)
		if err == nil && len(s.Missing) > 0 {
			err = errors.New(strings.Join(s.Missing, "; "))
		}
		return err
	})
	return []*cobra.Command{verify, ready}
}

const upgradeKeygenHelp = `Keygen creates the upgrade signing key in DIR, by default the current directory.

    $ cistern upgrade keygen plant-7

upgrade.key signs packages. A package can do anything root can, so keep this
file secret and never put it on a gateway. upgrade.pub belongs in /etc/cistern
on each gateway, owned by root. A directory from "cistern card new" contains
both files, and its SD cards receive upgrade.pub.

These are an SSH private key and an "allowed signers" file, which may have
several keys: see ssh-keygen(1).
`

func newUpgradeKeygen() *cobra.Command {
	return &cobra.Command{
		Use:   "keygen [DIR]",
		Short: "create the key that signs upgrades",
		Long:  upgradeKeygenHelp,
		Args:  arguments(0, 1, "one DIR at most"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := upgrade.WriteKeys(append(args, ".")[0]); err != nil {
				return err
			}
			return writeLine(c.OutOrStdout(), "%s signs upgrades: keep it secret, and keep a copy. On each gateway, run `sudo install -m 644 %s %s/`.",
				upgrade.PrivateFile, upgrade.PublicFile, config.PackageDir)
		},
	}
}

const upgradeSignHelp = `Sign writes a package's signature next to it, as FILE.sig. An operator who has
both files can install the package without the upgrade key.

    $ cistern upgrade sign cistern_1.3_arm64.deb --upgrade-key plant-7/upgrade.key

This does the same, also with a passphrase or a hardware key:

    $ ssh-keygen -Y sign -n cistern-upgrade -f upgrade.key cistern_1.3_arm64.deb
`

func newUpgradeSign() *cobra.Command {
	var key string
	c := &cobra.Command{
		Use:   "sign FILE",
		Short: "sign a package for your gateways",
		Long:  upgradeSignHelp,
		Args:  arguments(1, 1, "one FILE"),
		RunE: func(c *cobra.Command, args []string) error {
			p, err := upgrade.ReadPackage(args[0])
			if err != nil {
				return err
			}
			signer, err := upgrade.ReadSigner(key)
			if err != nil {
				return withHint(err, "--upgrade-key names the key; `cistern upgrade keygen` creates one")
			}
			signature, err := signer.Sign(args[0], upgrade.Namespace)
			if err != nil {
				return err
			}
			path := args[0] + upgrade.SignatureSuffix
			if err := atomicfile.WriteBytes(path, []byte(signature)); err != nil {
				return err
			}
			return writeLine(c.OutOrStdout(), "%s signs version %s for %s", path, p.Version, p.Architecture)
		},
	}
	c.Flags().StringVar(&key, "upgrade-key", upgrade.PrivateFile, "the key `FILE`")
	return c
}
