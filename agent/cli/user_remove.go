package cli

import (
	"github.com/spf13/cobra"

	"cistern/bridge/auth/users"
)

const userRemoveHelp = `Remove deletes a user. Its open connections are closed within seconds, and its
wills are not published. A certificate with its name is rejected until the user
is added again.

    $ cistern user remove press-7
`

func newUserRemove() *cobra.Command {
	var flags userFlags
	c := &cobra.Command{
		Use:   "remove NAME",
		Short: "delete a user",
		Long:  userRemoveHelp,
		Args:  arguments(1, 1, "one NAME"),
	}
	flags.add(c)
	flags.addChangeFlags(c, func(c *cobra.Command, args []string) error {
		if flags.viaKafka.set {
			target, err := openKafkaTarget(c, &flags)
			if err != nil {
				return err
			}
			return target.remove(args[0])
		}
		if err := removeUser(c, &flags, args[0]); err != nil {
			return err
		}
		return printf(c, "%s is removed\n", args[0])
	})
	return c
}

func removeUser(c *cobra.Command, flags *userFlags, name string) error {
	if flags.file != "" {
		if _, err := openPasswordFile(flags.file); err != nil {
			return err // users.Edit would create an empty file
		}
		target, err := openFileTarget(flags.file)
		if err != nil {
			return err
		}
		if err := users.Edit(flags.file, func(f *users.File) error { return f.Remove(name) }); err != nil {
			return err
		}
		target.printNotes(c.ErrOrStderr(), name)
		return nil
	}
	store, err := flags.open(c.Context(), false)
	if err != nil {
		return err
	}
	if err := store.Remove(c.Context(), name); err != nil {
		return flags.remote.explainUsers(err)
	}
	noteFiles(c.ErrOrStderr(), store, name)
	return nil
}
