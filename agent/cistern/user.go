package main

import (
	"github.com/spf13/cobra"
)

const userHelp = `User adds and removes the users that devices log in with.

    $ cistern user add press-7
    $ cistern user list
    $ cistern user remove press-7

On a site all gateways share the same users, and these commands need a running
gateway. A gateway that is off gets the changes when it starts. On a gateway
without a site they change the file that password_file in [mqtt] names. The
gateway notices changes of that file.

With --file they change this password file only. Its users can only log in at
gateways that have it. If a user is in a gateway's file and in the site, that
gateway uses the password in the file.

    $ cistern user add press-7 --file users

If the gateways have operators, these commands sign users with your operator's
key: see "cistern operator". Users without a signature can't log in.

Passwords are stored as hashes. Password files of all versions of Mosquitto work
unchanged.
`

func newUser() *cobra.Command {
	c := commandGroup("user", "add and remove the users that devices log in with", userHelp, newUserAdd(), newUserList(), newUserRemove(), newUserSign())
	c.FParseErrWhitelist.UnknownFlags = true // so that a misspelled subcommand is the error, not its flags
	return c
}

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
