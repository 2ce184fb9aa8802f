package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/configpush"
)

const configSetHelp = `Set changes settings of all gateways of the site, or of a gateway on its own.
They override the configuration file of each gateway.

    $ cistern config set mqtt.max_keep_alive=1h uplink.bytes_per_second=64KiB
    gateway-1: runs revision 1
    gateway-2: runs revision 1
    revision 1 is in effect on 2 gateways

It prints what changes, and rolls that out to one gateway after the other, so
devices can always connect to one of them. Then it commits the change if the
health check passes: whatever flowed before has to flow again, from the devices
to the upstream. Otherwise, and after --timeout at the latest, every gateway
rolls back by itself. If the change is meant to stop something, add --force.

The keys are those of the file; ` + "`cistern config --all`" + ` prints them. Write
stream.NAME.KEY for a key of a stream. If a key names a file, its content is
sent. To change lists, such as routes and listeners: "config edit".

    $ cistern config set stream.alarms.commit_window=5ms mqtt.acl_file=rules

Options that the sample marks as "local" or "per gateway", such as those of
[gateway], [site] and [board], stay in each gateway's file.

--via-upstream sends the change as an order, like "cistern send": --config
names the centre. The site may be offline. It tries the change by itself, and
keeps it only if it then reads orders again. "cistern fleet --site NAME" shows
the result. You need the site's key, and the key of one of its operators.
The exit status is that of "send"; 0 means that the change is on trial.

    $ cistern config set log.level=debug --via-upstream --site plant-7
`

func newConfigSet() *cobra.Command {
	return stepsCommand(&cobra.Command{
		Use:   "set KEY=VALUE...",
		Short: "change settings of all gateways",
		Long:  configSetHelp,
		Args:  arguments(1, 1000, "one or more KEY=VALUE"),
	}, func(d siteconfig.Editor, args []string) error {
		for _, arg := range args {
			key, value, ok := strings.Cut(arg, "=")
			if !ok {
				return usageError("write "+arg+"=VALUE, or remove the key with `cistern config unset "+arg+"`", "%q has no value", arg)
			}
			if err := d.Set(key, value); err != nil {
				return err
			}
		}
		return nil
	})
}

const configUnsetHelp = `Unset removes keys from the site's settings. The value in the configuration file
of each gateway, or else the default, is then used again.

    $ cistern config unset mqtt.max_keep_alive
    $ cistern config unset stream.alarms
`

func newConfigUnset() *cobra.Command {
	return stepsCommand(&cobra.Command{
		Use:   "unset KEY...",
		Short: "remove settings, so that the gateways' files apply again",
		Long:  configUnsetHelp,
		Args:  arguments(1, 1000, "one or more KEYs"),
	}, func(d siteconfig.Editor, args []string) error {
		for _, key := range args {
			if err := d.Unset(key); err != nil {
				return withHint(err, "`cistern config show --site-only` prints it; `cistern config edit` also removes options of the local config")
			}
		}
		return nil
	})
}

// stepsCommand returns c as a command whose change does not depend on the present config.
func stepsCommand(c *cobra.Command, edit func(d siteconfig.Editor, args []string) error) *cobra.Command {
	change := func(_ *cobra.Command, change *configpush.Change, args []string) error {
		return edit(change.Draft, args)
	}
	return configCommand{change: change, changeBlind: edit}.build(c)
}
