package cli

import (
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

// localCommand sets up c as a command that uses the files of a gateway on this host. It adds the flags that
// select the gateway.
func localCommand(c *cobra.Command, run func(c *cobra.Command, gateway *gatewayFlags, args []string) error) *cobra.Command {
	var gateway gatewayFlags
	gateway.addFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error { return run(c, &gateway, args) }
	return c
}
