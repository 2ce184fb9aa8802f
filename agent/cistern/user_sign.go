package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/operator"
	"cistern/agent/status"
	"cistern/agent/users"
	"cistern/gossip/human"
)

const userSignHelp = `Sign signs the users of a site with your operator's key. Run it when the site
has got its first operators, and before you remove the key of another operator.

    $ cistern user sign

It lists the users without your signature, and asks before it signs them (--yes
skips this). The gateway sends these users with their passwords, and a stolen
one may have added its own. So run this at a gateway that you trust.

Users that can't log in now were added without an operator's key, for example
with a stolen card. To sign them, name them:

    $ cistern user sign press-7
`

func newUserSign() *cobra.Command {
	var list userStore
	c := &cobra.Command{
		Use:   "sign [NAME...]",
		Short: "sign the users of a site",
		Long:  userSignHelp,
		RunE:  func(c *cobra.Command, args []string) error { return list.sign(c, args) },
	}
	list.site.addClientFlags(c)
	return withYes(c)
}

// sign signs the users with these names, or all that can log in.
func (u *userStore) sign(c *cobra.Command, names []string) error {
	client, err := u.client()
	if err != nil {
		return err
	}
	k, err := u.operator()
	if err != nil {
		return err
	}
	read := time.Now()
	site, err := status.GetUsers.Send(c.Context(), client)
	if err != nil {
		return withUserHint(err)
	}
	for _, name := range names {
		if !slices.ContainsFunc(site.Users, func(user status.SiteUser) bool { return user.Name == name }) {
			return withHint(fmt.Errorf("there is no user %q", name), "`cistern user` lists them")
		}
	}
	unsigned, ignored := unsignedUsers(site, k, names)
	if len(unsigned) > 0 && len(names) == 0 {
		if err := confirmUsers(c, site.Site, unsigned); err != nil {
			return err
		}
	}
	for _, user := range unsigned {
		signed, err := signUser(k, site, user.Name, string(operator.Value([]byte(user.Value))), read)
		if err != nil {
			return err
		}
		if err := status.PutUser.Send(c.Context(), client, status.UserOrder{Name: user.Name, Hash: signed}); err != nil {
			return err
		}
	}
	if len(ignored) > 0 {
		fmt.Fprintf(c.OutOrStdout(), "not signed, since they can't log in now: %s\n", strings.Join(ignored, ", "))
	}
	return printf(c, "%s signed\n", human.Plural(len(unsigned), "user"))
}

// unsignedUsers returns the users that lack the operator's signature: those with these names, or else all. Without names,
// users that can't log in are in ignored.
func unsignedUsers(site *status.SiteUsers, k *operator.Key, names []string) (unsigned []status.SiteUser, ignored []string) {
	own := operator.PublicKeys{k.Public()}
	for _, u := range site.Users {
		_, _, err := own.Open(operator.Row{Table: users.Table, Site: site.Site, Key: u.Name}, []byte(u.Value))
		switch {
		case err == nil, len(names) > 0 && !slices.Contains(names, u.Name):
		case len(names) == 0 && !u.Counts:
			ignored = append(ignored, u.Name)
		default:
			unsigned = append(unsigned, u)
		}
	}
	return unsigned, ignored
}

// confirmUsers shows users and asks whether to sign them. A stolen gateway may have added its own.
func confirmUsers(c *cobra.Command, site string, unsigned []status.SiteUser) error {
	w := c.ErrOrStderr()
	fmt.Fprintf(w, "These users of site %s lack your signature:\n", printable(site))
	for _, u := range unsigned {
		state := ""
		switch value := []byte(u.Value); {
		case len(operator.Value(value)) == 0:
			state = ", which is removed"
		case operator.Revision(value) == 0:
			state = ", without any signature"
		}
		fmt.Fprintf(w, "    %s%s\n", printable(u.Name), state)
	}
	return confirm(c, "sign")
}
