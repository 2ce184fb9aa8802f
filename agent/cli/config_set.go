package cli

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/fault"
)

const configSetHelp = `Set changes options on all gateways of a site, or on a standalone gateway. They
override each gateway's local config.

    $ cistern config set stream.mqtt.retention=14d uplink.bytes_per_second=64KiB
    gateway-1: runs revision 1
    gateway-2: runs revision 1
    revision 1 is in effect on 2 gateways

It prints the changes and rolls them out one gateway at a time. Options that are
marked "live" change while devices stay connected. For any other option, each
gateway restarts; the command says so first, and asks on a terminal.

It then commits the change if the health check passes: whatever flowed from the
devices to the upstream before must flow again. Otherwise every gateway rolls
back automatically, after --timeout at the latest. If the change is meant to
stop some traffic, add --force.

The options are the same as in the config file; ` + "`cistern config --all`" + ` prints
them. Use stream.NAME.OPTION for a stream's option. If an option refers to a
file, its content is sent. To change routes, use "config apply --merge", and for
other lists, such as listeners, "config edit".

    $ cistern config set stream.alarms.commit_window=5ms mqtt.acl_file=rules

Options that the sample marks as "local" or "per gateway", such as those of
[gateway], [site] and [board], stay in each gateway's file.

--site takes a site's directory, or one that has many. The change is repeated
there, so that later cards have it too. It stops at the first site that fails.

--via-kafka sends the change through Kafka, to sites that may be behind NAT, or
offline. Each rolls it out by itself, and commits it only if it can still read
commands afterward. Many sites get it in waves, starting with one. The exit
status is 5 if a site has rejected it or rolled it back, 8 if one was not sent
it, and 6 if one has not responded. See docs/guides/many-sites.md.

    $ cistern config set log.level=debug --via-kafka --site ~/sites
`

func newConfigSet() *cobra.Command {
	return stepsCommand(&cobra.Command{
		Use:   "set OPTION=VALUE...",
		Short: "change options on all gateways",
		Long:  configSetHelp,
		Args:  arguments(1, 1000, "one or more OPTION=VALUE"),
	}, func(d siteconfig.Editor, _ siteconfig.Routes, args []string) (edited, error) {
		for _, arg := range args {
			key, value, ok := strings.Cut(arg, "=")
			if !ok {
				return edited{}, usageError("write "+arg+"=VALUE, or remove the option with `cistern config unset "+arg+"`", "%q has no value", arg)
			}
			if err := d.Set(key, value); err != nil {
				return edited{}, err
			}
		}
		return edited{}, nil
	})
}

const configUnsetHelp = `Unset removes options from the site config. Each gateway then uses the value in
its local config again, or the default.

    $ cistern config unset mqtt.max_keep_alive
    $ cistern config unset stream.alarms

mqtt.route.FILTER removes one route, wherever it is set, and keeps the others:

    $ cistern config unset 'mqtt.route.tele/+/STATE'
`

func newConfigUnset() *cobra.Command {
	return stepsCommand(&cobra.Command{
		Use:   "unset OPTION...",
		Short: "remove options, so that the local config applies again",
		Long:  configUnsetHelp,
		Args:  arguments(1, 1000, "one or more OPTIONs"),
	}, unsetOptions)
}

func unsetOptions(d siteconfig.Editor, routes siteconfig.Routes, args []string) (result edited, err error) {
	for _, key := range args {
		filter, isRoute := strings.CutPrefix(key, siteconfig.RoutePrefix)
		if !isRoute {
			if err := d.Unset(key); err != nil {
				return result, withHint(err, "`cistern config show --site-only` prints it; `cistern config edit` also removes options of the local config")
			}
			continue
		}
		rest := routes.Without(filter)
		if len(rest) == len(routes) {
			result.noRoute = errors.Join(result.noRoute, fault.NotFound.Errorf("there is no route with the filter %q", filter))
		}
		if err := d.SetRoutes(routes, rest); err != nil {
			return result, err
		}
		routes = rest
	}
	return result, nil
}

// stepsCommand returns c as a command whose arguments are options.
func stepsCommand(c *cobra.Command, edit func(d siteconfig.Editor, routes siteconfig.Routes, args []string) (edited, error)) *cobra.Command {
	return configCommand{
		edit: edit,
		name: func(args []string) string { // other sites can read a label, so it has no value and no filter
			option, _, _ := strings.Cut(args[0], "=")
			parts := strings.Split(option, ".")
			return strings.Join(parts[:min(len(parts), 2)], ".")
		},
	}.build(c)
}
