package cli

import (
	"github.com/spf13/cobra"

	"cistern/bridge/auth/users"
	"cistern/gossip/base/human"
	"cistern/gossip/base/textfile"
)

const userImportHelp = `Import adds the users of a password file, like "user add" for each of them.
Existing users get the password in the file; others are unchanged. Files from
all versions of Mosquitto work. If a line is invalid, nothing is changed.

    $ cistern user import /etc/mosquitto/passwd
`

func newUserImport() *cobra.Command {
	var flags userFlags
	c := &cobra.Command{
		Use:   "import FILE",
		Short: "add the users of a password file",
		Long:  userImportHelp,
		Args:  arguments(1, 1, "one FILE"),
		RunE: func(c *cobra.Command, args []string) error {
			text, err := textfile.Read(args[0], users.MaxFileBytes)
			if err != nil {
				return err
			}
			f := users.Parse(args[0], text)
			if err := f.Problem(); err != nil {
				return usageError("correct or delete the line; nothing was changed", "%w", err)
			}
			if len(f.Names()) == 0 {
				return usageError("specify a file with lines like name:$7$...", "%s has no users", args[0])
			}
			store, err := flags.open(c.Context(), false)
			if err != nil {
				return err
			}
			hashes := map[string]string{}
			for _, name := range f.Names() {
				hashes[name] = f.Get(name)
				if users.TopicsOf(hashes[name]) == nil { // without its topics, a user may have no limits
					hashes[name] = users.WithTopics(hashes[name], store.Find(name).Topics)
				}
			}
			if err := store.Import(c.Context(), hashes); err != nil {
				return flags.remote.explainUsers(err)
			}
			noteFiles(c.ErrOrStderr(), store, "")
			return printf(c, "%s imported\n", human.Plural(len(hashes), "user"))
		},
	}
	flags.addClientFlags(c)
	return c
}
