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

const userListHelp = `List prints all users who can log in at a gateway: those of the site, and those
in its password file. It also names the listeners that take certificates, or
clients without a user. Only the names go to stdout, one per line. With --file
it prints the users in that file.

    $ cistern user list
    $ cistern user list --file users
`

func newUserList() *cobra.Command {
	var list userStore
	var asJSON bool
	c := &cobra.Command{
		Use:   "list",
		Short: "print all users who can log in",
		Long:  userListHelp,
		Args:  arguments(0, 0, "no arguments"),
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
	c.Flags().BoolVar(&asJSON, "json", false, "print a JSON array")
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
