package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
)

// gatewayCommand sets up c as a command that needs a running gateway. It adds the flags that select the
// gateway, and passes run a client for it.
func gatewayCommand(c *cobra.Command, run func(c *cobra.Command, client *api.Client, args []string) error) *cobra.Command {
	var gateway gatewayFlags
	gateway.addClientFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		client, err := gateway.client()
		if err == nil {
			err = run(c, client, args)
		}
		return gateway.explainService(err)
	}
	return c
}

// readCommand is gatewayCommand for a command that can also show another gateway of the site.
func readCommand(c *cobra.Command, run func(c *cobra.Command, client *api.Client, args []string) error) *cobra.Command {
	var node string
	globalString(c, "node", &node)
	return gatewayCommand(c, func(c *cobra.Command, client *api.Client, args []string) error {
		return run(c, client.ForGateway(node), args)
	})
}

// statusCommand sets up c as a command that prints part of the gateway's status. choose selects the part,
// which is printed by show or as JSON.
func statusCommand[T any](c *cobra.Command, choose func(*api.Document, []string) (T, error), show func(b *strings.Builder, p colors, d *api.Document, part T, wide bool)) *cobra.Command {
	var wide bool
	wideFlag(c, &wide)
	return readCommand(withJSON(c), func(c *cobra.Command, client *api.Client, args []string) error {
		d, err := client.Status(c.Context())
		if err != nil {
			return err
		}
		part, err := choose(d, args)
		if err != nil {
			return err
		}
		return printResult(c, part, func(b *strings.Builder, p colors, part T) { show(b, p, d, part, wide) })
	})
}

// localCommand sets up c as a command that uses the files of a gateway on this host. It adds the flags that
// select the gateway.
func localCommand(c *cobra.Command, run func(c *cobra.Command, gateway *gatewayFlags, args []string) error) *cobra.Command {
	var gateway gatewayFlags
	gateway.addFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error { return run(c, &gateway, args) }
	return c
}
