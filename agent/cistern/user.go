package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

const userHelp = `User lists who can log in at a gateway: the users of the site, and those in its
password file. Only their names go to stdout, one per line. It also names the
listeners that take certificates, or clients without a user.

    $ cistern user
    $ cistern user add press-7
    $ cistern user remove press-7

On a site all gateways share the same users, and these commands need a running
gateway. A gateway that is off gets the changes when it starts. On a gateway
without a site they change the file that password_file in [mqtt] names. The
gateway notices changes of that file.

With --file they use this password file only. Its users can only log in at
gateways that have it. If a user is in a gateway's file and in the site, that
gateway uses the password in the file.

    $ cistern user add press-7 --file users

If the gateways have operators, these commands sign users with your operator's
key: see "cistern operator". Users without a signature can't log in.

Passwords are stored as hashes. Password files of all versions of Mosquitto work
unchanged.
`

func newUser() *cobra.Command {
	var list userStore
	var asJSON bool
	c := &cobra.Command{
		Use:   "user",
		Short: "list, add and remove the users that devices log in with",
		Long:  userHelp,
		Args:  subcommands,
		RunE: func(c *cobra.Command, _ []string) error {
			list.find(c.Context(), "")
			groups, err := list.groups(c.Context())
			if groups == nil {
				return err
			}
			if asJSON {
				names := []string{}
				for _, g := range groups {
					names = append(names, g.names...)
				}
				slices.Sort(names)
				return errors.Join(writeJSON(c.OutOrStdout(), names), err)
			}
			list.showUsers(c.OutOrStdout(), c.ErrOrStderr(), groups)
			return err
		},
	}
	list.addFlags(c)
	takeBool(c, "json", &asJSON)
	c.AddCommand(newUserAdd(), newUserRemove(), newUserSign())
	return c
}

// userGroup is a list of users with the same origin.
type userGroup struct {
	heading string
	names   []string // sorted
}

// groups returns all users by their origin, each once. It may return groups together with an error, if a part of a password
// file can't be read.
func (u *userStore) groups(ctx context.Context) ([]userGroup, error) {
	in := u.logins
	if u.file != "" && !u.isFileChosen {
		names, err := u.names(ctx)
		if names == nil {
			return nil, err
		}
		return []userGroup{{"", names}}, err
	}
	all := []userGroup{}
	if in == nil || in.IsSite {
		names, err := u.names(ctx)
		if err != nil {
			return nil, err
		}
		if in == nil {
			return []userGroup{{"", names}}, nil
		}
		names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(in.FileUsers, name) })
		all = append(all, userGroup{"Users of the site", names})
	}
	switch file := in.PasswordFile; {
	case file.InSettings:
		all = append(all, userGroup{"Users in the password file of the site's settings", in.FileUsers})
	case file.Path != "":
		all = append(all, userGroup{"Users of this gateway, in " + file.Path, in.FileUsers})
	case !in.IsSite:
		all = append(all, userGroup{"Users (the gateway has no password_file)", nil})
	}
	if problem := in.PasswordFile.Problem; problem != "" {
		return all, errors.New(problem)
	}
	return all, nil
}

// showUsers prints the names to out, and all else to notes. So scripts get one name per line.
func (u *userStore) showUsers(out, notes io.Writer, groups []userGroup) {
	for _, g := range groups {
		switch {
		case g.heading != "" && len(g.names) == 0:
			writeLine(notes, "%s: none", g.heading)
		case g.heading != "":
			writeLine(notes, "%s:", g.heading)
		}
		for _, name := range g.names {
			fmt.Fprintln(out, name)
		}
	}
	if u.logins == nil || u.file != "" && !u.isFileChosen {
		return
	}
	if at := u.logins.Certificate; len(at) > 0 {
		writeLine(notes, "Clients with a certificate of the listener's ca_file can log in at %s.", strings.Join(at, ", "))
	}
	if at := u.logins.Anonymous; len(at) > 0 {
		writeLine(notes, "Clients without a user can connect at %s.", strings.Join(at, ", "))
	}
}
