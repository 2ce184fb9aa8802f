package main

import (
	"github.com/spf13/cobra"
)

const userRemoveHelp = `Remove deletes a user. Its open connections end within seconds, and its wills
are not published. A certificate with its name is refused, until the user is
added again.

    $ cistern user remove press-7
    $ cistern user remove press-7 --file users
`

func newUserRemove() *cobra.Command {
	var list userStore
	c := &cobra.Command{
		Use:   "remove NAME",
		Short: "delete a user",
		Long:  userRemoveHelp,
		Args:  arguments(1, 1, "one NAME"),
		RunE: func(c *cobra.Command, args []string) error {
			list.find(c.Context(), args[0])
			if err := list.remove(c.Context(), c.OutOrStdout(), args[0]); err != nil {
				return err
			}
			return printf(c, "%s is removed\n", args[0])
		},
	}
	list.addFlags(c)
	return c
}
