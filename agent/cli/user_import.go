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
	}
	flags.addClientFlags(c)
	flags.addChangeFlags(c, func(c *cobra.Command, args []string) error { return importUsers(c, &flags, args[0]) })
	return c
}

func importUsers(c *cobra.Command, flags *userFlags, file string) error {
	text, err := textfile.Read(file, users.MaxFileBytes)
	if err != nil {
		return err
	}
	f := users.Parse(file, text)
	if err := f.Problem(); err != nil {
		return usageError("correct or delete the line; nothing was changed", "%w", err)
	}
	if len(f.Names()) == 0 {
		return usageError("specify a file with lines like name:$7$...", "%s has no users", file)
	}
	target, err := flags.target(c)
	if err != nil {
		return err
	}
	hashes := map[string]string{}
	for _, name := range f.Names() {
		hashes[name] = f.Get(name)
		if users.TopicsOf(hashes[name]) == nil { // without its topics, a user may have no limits
			hashes[name] = users.WithTopics(hashes[name], target.find(name).topics)
		}
	}
	if err := target.put(c.Context(), hashes); err != nil {
		return err
	}
	target.printNotes(c.ErrOrStderr(), "")
	if err := target.result(); err != nil {
		return err
	}
	return printf(c, "%s imported\n", human.Plural(len(hashes), "user"))
}
