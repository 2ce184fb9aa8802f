package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/admin/useradmin"
	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/api"
	"cistern/agent/host/privdrop"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const userHelp = `User lists who can authenticate over MQTT or Kafka. Only the names go to stdout,
one per line. It also lists the users' own topics, and the listeners that accept
certificates or anonymous clients.

    $ cistern user
    $ cistern user add press-7
    $ cistern user remove press-7
    $ cistern user import /etc/mosquitto/passwd

These commands change the user store of a running gateway, standalone or not.
All gateways of a site share it, and an offline one gets the changes when it
starts. If the site has operators, changes need your operator key: see
"cistern operator". Passwords are stored as hashes. If you have made the site's
SD cards on this computer, each change also goes into the site's directory.

--site takes a site's directory, or one that has many. --via-kafka sends the
change through Kafka, to sites that may be behind NAT, or offline. The exit
status is then as for "config set". See docs/guides/many-sites.md.

    $ cistern user remove press-7 --via-kafka --site ~/sites/pump-12

With --file, the commands only read or write a password file, like
mosquitto_passwd. Use that for "cistern fleet --serve", or for a gateway that
does not run yet: it imports the file that password_file in [mqtt] names.

    $ cistern user add press-7 --file users
`

func newUser() *cobra.Command {
	var flags userFlags
	var asJSON bool
	c := &cobra.Command{
		Use:   "user",
		Short: "list, add and remove the users that devices log in with",
		Long:  userHelp,
		Args:  subcommands,
		RunE: func(c *cobra.Command, _ []string) error {
			if flags.file != "" {
				f, err := openPasswordFile(flags.file)
				if err != nil {
					return err
				}
				return errors.Join(printNames(c, f.Names(), asJSON), f.Problem())
			}
			store, err := flags.open(c.Context(), false)
			if err != nil {
				return err
			}
			return printUsers(c, store, asJSON)
		},
	}
	flags.add(c)
	globalBool(c, "json", &asJSON)
	c.AddCommand(newUserAdd(), newUserRemove(), newUserImport(), newUserSign())
	return c
}

func printNames(c *cobra.Command, names []string, asJSON bool) error {
	if asJSON {
		return writeJSON(c.OutOrStdout(), append([]string{}, names...))
	}
	var b strings.Builder
	for _, name := range names {
		fmt.Fprintln(&b, human.Printable(name))
	}
	return printf(c, "%s", &b)
}

// userFlags name a gateway, or a password file.
type userFlags struct {
	gatewayFlags
	file     string
	viaKafka viaKafkaFlags
	label    labelFlag
}

// addChangeFlags adds the flags for changes to many sites, and makes run the function of c. It is called for each site that is
// changed directly.
func (f *userFlags) addChangeFlags(c *cobra.Command, run func(c *cobra.Command, args []string) error) {
	f.viaKafka.add(c)
	f.label.add(c)
	withYes(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := f.viaKafka.checkFlags(c); err != nil {
			return err
		}
		if f.viaKafka.set {
			return run(c, args)
		}
		if f.label != "" {
			return usageError("a direct change is in effect when the command ends", "--label needs --via-kafka")
		}
		return f.forEachSite(c, false, func() error { return run(c, args) })
	}
	f.remote.sites.takeArguments(c)
}

// recordUsers makes a store repeat its changes in the directory of --site, if there is one.
func (f *gatewayFlags) recordUsers(store *useradmin.Store) {
	if dir, _ := f.remote.siteDir(); dir != nil { // client has reported any error
		store.Record = dir.RecordUsers
	}
}

func (f *userFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.file, "file", "", "a password `FILE`, instead of the gateway's users")
	f.addClientFlags(c)
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		for _, name := range []string{"gateway", "site", "config", "data"} {
			if f.file != "" && c.Flags().Changed(name) {
				return usageError("remove --file to change the gateway's users", "--file and --%s are mutually exclusive", name)
			}
		}
		if f.file == "" {
			return nil
		}
		return privdrop.FindService(f.file).Enter() // the file may be a symlink created by that user
	}
}

// open reads the users of the gateway.
func (f *userFlags) open(ctx context.Context, withHashes bool) (*useradmin.Store, error) {
	client, err := f.client()
	if err != nil {
		return nil, f.explainService(err)
	}
	s, err := useradmin.Open(ctx, client, f.remote.operator.load, withHashes)
	if err == nil {
		f.recordUsers(s)
	}
	if explained := f.explainService(err); explained != err || !errors.Is(err, api.ErrNotRunning) {
		return s, explained
	}
	return nil, &exitError{err, "the users are stored in the gateway: start it with `cistern run`, or specify a running one with --config or --gateway. " +
		"To write a password file instead, add --file users", exitNotRunning}
}

// printUsers prints the user names to stdout and everything else to stderr, so that scripts get one name per
// line.
func printUsers(c *cobra.Command, s *useradmin.Store, asJSON bool) error {
	var names, ignored []string
	for _, e := range s.Users {
		switch {
		case e.Removed:
		case e.Ignored:
			ignored = append(ignored, human.Printable(e.Name))
		default:
			names = append(names, e.Name)
		}
	}
	if err := printNames(c, names, asJSON); err != nil || asJSON {
		return err
	}
	notes := c.ErrOrStderr()
	if len(names) == 0 {
		writeLine(notes, "There are no users yet: `cistern user add NAME` adds one.")
	}
	if len(ignored) > 0 {
		writeLine(notes, "These users can't log in, because no operator has signed them: %s.", strings.Join(ignored, ", "))
	}
	for _, e := range s.Users {
		if len(e.Topics) > 0 && !e.Ignored {
			writeLine(notes, "%s", human.Printable(e.Name+" has the topics "+strings.Join(e.Topics, ", ")))
		}
	}
	logins, err := s.AuthInfo(c.Context(), "")
	if err != nil || logins == nil {
		return err
	}
	if at := logins.Certificate; len(at) > 0 {
		writeLine(notes, "Clients with a certificate of the listener's ca_file can log in at %s.", strings.Join(at, ", "))
	}
	if at := logins.Anonymous; len(at) > 0 {
		writeLine(notes, "Clients without a user can connect at %s.", strings.Join(at, ", "))
	}
	return nil
}

// explainUsers adds a hint to an error from package useradmin.
func (r *remote) explainUsers(err error) error {
	switch {
	case errors.Is(err, fault.NotFound):
		return withHint(err, "`cistern user` lists them")
	case errors.Is(err, useradmin.ErrNoKey) && !r.isSet():
		return withHint(err, "run this command on the host with your operator key, with --gateway HOST --key-file site.key")
	case errors.Is(err, useradmin.ErrNoKey):
		return withHint(err, operator.KeyHint)
	}
	return err
}

// noteFiles says which password files may still have the previous password of a user that was just changed. name is ""
// after a change to several users.
func noteFiles(w io.Writer, s *useradmin.Store, name string) {
	switch {
	case s.RecordErr != nil:
		warnNotRecorded(w, s.RecordErr)
	case s.Find(name).InFile && s.Record == nil && cardusers.Find(s.Site) == "":
		writeLine(w, "The line for %s in the gateway's password_file no longer has any effect. Delete it, also in the directory from which "+
			"any SD cards are made, so that it can't come back with a new site.", name)
	}
}

func warnNotRecorded(w io.Writer, err error) {
	writeLine(w, "Warning: the directory from which the site's cards are made does not have this change: %v. "+
		"Repeat it there with --file, or a new card that starts the site again will lack it.", err)
}

// openPasswordFile reads a password file, which has to exist.
func openPasswordFile(file string) (*users.File, error) {
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return nil, withHint(err, "`cistern user add NAME --file "+file+"` creates it")
	}
	return users.Open(file)
}

// checkPasswordFile reads a password file, which need not exist. It returns an error if its directory is missing, or if
// the file holds something else.
func checkPasswordFile(file string) (*users.File, error) {
	dir := filepath.Dir(file)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil, withHint(err, "create the directory first: mkdir "+dir)
	}
	f, err := users.Open(file)
	if err != nil {
		return nil, err
	}
	if problem := f.Problem(); problem != nil && len(f.Names()) == 0 {
		return nil, withHint(fmt.Errorf("%s is not a password file: %w", file, problem), "specify a new file, or one that `cistern user` or mosquitto_passwd has written")
	}
	return f, nil
}
