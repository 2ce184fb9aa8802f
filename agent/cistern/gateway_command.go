package main

import (
	"io"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/status"
)

// gatewayCommand returns c as a command that needs a running gateway. It adds the flags that name the
// gateway, and run gets a client for it.
func gatewayCommand(c *cobra.Command, run func(c *cobra.Command, client *status.Client, args []string) error) *cobra.Command {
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
func readCommand(c *cobra.Command, run func(c *cobra.Command, client *status.Client, args []string) error) *cobra.Command {
	var of string
	c.Flags().StringVar(&of, "of", "", "show another gateway of the site: its `NAME`")
	return gatewayCommand(c, func(c *cobra.Command, client *status.Client, args []string) error {
		return run(c, client.Of(of), args)
	})
}

// statusCommand returns c as a command that prints a part of the gateway's status. The function choose
// returns the part. It is printed by show, or as JSON.
func statusCommand[T any](c *cobra.Command, choose func(*status.Document, []string) (T, error), show func(b *strings.Builder, p colors, d *status.Document, part T, wide bool)) *cobra.Command {
	var asJSON, wide bool
	wideFlag(c, &wide)
	c.Flags().BoolVar(&asJSON, "json", false, "print everything as JSON")
	return readCommand(c, func(c *cobra.Command, client *status.Client, args []string) error {
		d, err := client.Status(c.Context())
		if err != nil {
			return err
		}
		part, err := choose(d, args)
		if err != nil {
			return err
		}
		out := c.OutOrStdout()
		if asJSON {
			return writeJSON(out, part)
		}
		var b strings.Builder
		show(&b, newColors(out), d, part, wide)
		_, err = io.WriteString(out, b.String())
		return err
	})
}
