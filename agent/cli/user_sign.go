package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/human"
)

const userSignHelp = `Sign signs the users of a site with your operator's key. Run it when the site
has got its first operators, and before you remove the key of another operator.

    $ cistern user sign

It lists the users without your signature, and asks before it signs them (--yes
skips this). The gateway sends these users with their passwords, and a stolen
one may have added its own. So run this at a gateway that you trust.

It leaves out the users that follow the gateway's password_file, because changes
of that file would no longer apply to them. It also leaves out users that can't
log in now: they were added without an operator's key, for example with a stolen
disk. To sign any of these, name them:

    $ cistern user sign press-7
`

func newUserSign() *cobra.Command {
	var flags userFlags
	c := &cobra.Command{
		Use:   "sign [NAME...]",
		Short: "sign the users of a site",
		Long:  userSignHelp,
		RunE: func(c *cobra.Command, names []string) error {
			store, err := flags.open(c.Context(), true)
			if err != nil {
				return err
			}
			return store.sign(c, names)
		},
	}
	flags.addClientFlags(c)
	return withYes(c)
}

// sign signs the users with these names, or all that need it.
func (s *userStore) sign(c *cobra.Command, names []string) error {
	k, err := s.operatorKey()
	if err != nil {
		return err
	}
	for _, name := range names {
		if s.Find(name).Name == "" {
			return withHint(fmt.Errorf("there is no user %q", name), "`cistern user` lists them")
		}
	}
	unsigned, ignored := unsignedUsers(s.List, k, names)
	if len(unsigned) > 0 && len(names) == 0 {
		if err := confirmUsers(c, s.Site, unsigned); err != nil {
			return err
		}
	}
	if err := s.put(c.Context(), hashesOf(unsigned), k); err != nil {
		return err
	}
	if len(ignored) > 0 {
		fmt.Fprintf(c.OutOrStdout(), "not signed, since they can't log in now: %s\n", human.Printable(strings.Join(ignored, ", ")))
	}
	return printf(c, "%s signed\n", human.Plural(len(unsigned), "user"))
}

func hashesOf(entries []users.Entry) map[string]string {
	hashes := map[string]string{}
	for _, e := range entries {
		hashes[e.Name] = e.Hash
	}
	return hashes
}

// unsignedUsers returns the users that lack the operator's signature: those with these names, or else all that need it. Without
// names, users that can't log in are in ignored.
func unsignedUsers(l *users.List, k *operator.Key, names []string) (unsigned []users.Entry, ignored []string) {
	for _, e := range l.Users {
		switch {
		case l.IsSignedBy(e, k):
		case len(names) > 0:
			if slices.Contains(names, e.Name) {
				unsigned = append(unsigned, e)
			}
		case e.IsIgnored:
			ignored = append(ignored, e.Name)
		case !e.FollowsFile:
			unsigned = append(unsigned, e)
		}
	}
	return unsigned, ignored
}

// confirmUsers shows users and asks whether to sign them. A stolen gateway may have added its own.
func confirmUsers(c *cobra.Command, site string, unsigned []users.Entry) error {
	w := c.ErrOrStderr()
	fmt.Fprintf(w, "These users of site %s lack your signature:\n", human.Printable(site))
	for _, e := range unsigned {
		state := ""
		switch {
		case e.IsRemoved:
			state = ", which is removed"
		case e.Revision == 0:
			state = ", without any signature"
		}
		fmt.Fprintf(w, "    %s%s\n", human.Printable(e.Name), state)
	}
	return confirm(c, "sign")
}
