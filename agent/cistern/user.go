package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/config"
	"cistern/agent/operator"
	"cistern/agent/status"
	"cistern/agent/users"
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

const userAddHelp = `Add creates a user, or changes the password of an existing one. It asks for the
password twice, or reads it from the first line of stdin if that is not a
terminal. Connections with the former password end within seconds. Then it
prints the topics that the user may use under the gateway's access rules.

--generate makes a random password and prints it once, alone on stdout. Devices
log in faster with it: it can't be guessed, so its hash need not be slow.

    $ cistern user add press-7
    $ cistern user add press-7 --file users --generate
    $ cistern user add press-7 --file users < secret
`

const userListHelp = `List prints all users who can log in at a gateway: those of the site, and those
in its password file. It also names the listeners that take certificates, or
clients without a user. Only the names go to stdout, one per line. With --file
it prints the users in that file.

    $ cistern user list
    $ cistern user list --file users
`

const userRemoveHelp = `Remove deletes a user. Its open connections end within seconds, and its wills
are not published. A certificate with its name is refused, until the user is
added again.

    $ cistern user remove press-7
    $ cistern user remove press-7 --file users
`

func newUser() *cobra.Command {
	c := &cobra.Command{
		Use:   "user",
		Short: "add and remove the users that devices log in with",
		Long:  userHelp,
		Args:  subcommands,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.FParseErrWhitelist.UnknownFlags = true // so that a misspelled subcommand is the error, not its flags
	c.AddCommand(newUserAdd(), newUserList(), newUserRemove(), newUserSign())
	return c
}

// userList holds the users of a password file, or those of a site.
type userList struct {
	file string // "" for the users of the site
	site gatewayFlags

	// Results of find.
	isFileChosen bool           // file is that of a gateway on its own, and not from --file
	local        *config.Config // nil unless the gateway's configuration is on this machine
	logins       *status.Logins // nil if the gateway is not known
}

func (l *userList) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&l.file, "file", "", "a password `FILE`, instead of the gateway's users")
	l.site.addClientFlags(c)
}

// client returns a client for a gateway of the site.
func (l *userList) client() (*status.Client, error) {
	client, err := l.site.client()
	if err != nil && l.site.remote.gateway == "" && !errors.Is(err, fs.ErrPermission) {
		return nil, withHint(err, "to change a password file, add --file users")
	}
	return client, err
}

// withUserHint adds a hint to an error of a gateway that has no site, or is not running.
func withUserHint(err error) error {
	switch {
	case errors.Is(err, status.ErrNoSite):
		return withHint(err, "the users of a single gateway are in its password file: run this command on that gateway, or add --file users")
	case errors.Is(err, status.ErrNotRunning):
		return withHint(err, "for the users of a site, name a running gateway with --gateway HOST --key-file site.key; for those of a single gateway, add --file users")
	}
	return err
}

// check returns an error if a user can't be added.
func (l *userList) check(ctx context.Context, name string) error {
	if err := users.ValidateName(name); err != nil {
		return err
	}
	if l.file != "" {
		return cmp.Or(l.checkEditable(), checkUsersFile(l.file))
	}
	_, err := l.names(ctx)
	return err
}

// put sets the password of a user. It prints notes about a password file that overrides the site.
func (l *userList) put(ctx context.Context, notes io.Writer, name, password string, isRandom bool) error {
	hash, err := users.Hash(password, isRandom)
	if err != nil {
		return err
	}
	set := func(f *users.File) error { return f.SetHash(name, hash) }
	if l.file != "" {
		return users.Edit(l.file, set)
	}
	if err := l.putRow(ctx, name, hash); err != nil {
		return err
	}
	return cmp.Or(l.editOverride(notes, name, set), l.checkOthers(ctx, notes, name))
}

func (l *userList) remove(ctx context.Context, notes io.Writer, name string) error {
	remove := func(f *users.File) error { return f.Remove(name) }
	if l.file != "" {
		if err := cmp.Or(l.checkEditable(), checkUsersFileExists(l.file)); err != nil {
			return err // users.Edit would create an empty file
		}
		return users.Edit(l.file, remove)
	}
	err := l.putRow(ctx, name, "")
	if err != nil && !errors.Is(err, users.ErrNoUser) {
		return err
	}
	if l.isOverridden(name) {
		err = nil
	}
	return cmp.Or(l.editOverride(notes, name, remove), l.checkOthers(ctx, notes, name), err)
}

// putRow stores the hash of a user in the site's table. It signs the hash if the site needs that. An empty hash removes the
// user.
func (l *userList) putRow(ctx context.Context, name, hash string) error {
	client, err := l.client()
	if err != nil {
		return err
	}
	read := time.Now()
	site, err := status.GetUsers.Send(ctx, client)
	if err != nil {
		return withUserHint(err)
	}
	isUser := slices.ContainsFunc(site.Users, func(u status.SiteUser) bool {
		return u.Name == name && len(operator.Value([]byte(u.Value))) > 0
	})
	if hash == "" && !isUser {
		return fmt.Errorf("%w: %q", users.ErrNoUser, name)
	}
	if !site.Signed {
		return withUserHint(status.PutUser.Send(ctx, client, status.UserOrder{Name: name, Hash: hash}))
	}
	k, err := l.operator()
	if err != nil {
		return err
	}
	signed, err := signUser(k, site, name, hash, read)
	if err != nil {
		return err
	}
	return status.PutUser.Send(ctx, client, status.UserOrder{Name: name, Hash: signed})
}

// operator returns the operator's key, which has to exist.
func (l *userList) operator() (*operator.Key, error) {
	k, err := l.site.remote.operator.load()
	if err == nil && k == nil {
		hint := "name the file of your operator's key with --operator-key"
		if l.site.remote.gateway == "" {
			hint = "run this command on the machine with your operator's key, with --gateway HOST --key-file site.key"
		}
		err = withHint(errors.New("the users of this site need the signature of an operator"), hint)
	}
	return k, err
}

// signUser signs the new hash of a user. read is the time at which site was read, so that a later change of another operator
// has a higher revision.
func signUser(k *operator.Key, site *status.SiteUsers, name, hash string, read time.Time) (string, error) {
	var old []byte
	for _, u := range site.Users {
		if u.Name == name && u.Counts {
			old = []byte(u.Value)
		}
	}
	signed, err := k.Replace(old, operator.Row{Table: users.Table, Site: site.Site, Key: name, Value: []byte(hash)}, read)
	return string(signed), err
}

// names returns all users. It may return names together with an error, if a part of the file can't
// be read.
func (l *userList) names(ctx context.Context) ([]string, error) {
	if l.file != "" {
		if err := checkUsersFileExists(l.file); err != nil {
			return nil, err
		}
		f, err := users.Open(l.file)
		if err != nil {
			return nil, err
		}
		return f.Names(), f.Problem()
	}
	client, err := l.client()
	if err != nil {
		return nil, err
	}
	site, err := status.GetUsers.Send(ctx, client)
	if err != nil {
		return nil, withUserHint(err)
	}
	names := []string{}
	for _, u := range site.Users {
		if len(operator.Value([]byte(u.Value))) > 0 {
			names = append(names, u.Name)
		}
	}
	return names, nil
}

func newUserAdd() *cobra.Command {
	var list userList
	var generate bool
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "create a user, or change a password",
		Long:  userAddHelp,
		Args:  arguments(1, 1, "one NAME"),
		RunE: func(c *cobra.Command, args []string) error {
			list.find(c.Context(), args[0])
			if err := list.check(c.Context(), args[0]); err != nil { // before it asks for a password
				return err
			}
			password, err := newPassword(c, generate)
			if err != nil {
				return err
			}
			notes := c.OutOrStdout()
			if generate {
				notes = c.ErrOrStderr()
			}
			var override strings.Builder
			err = list.put(c.Context(), &override, args[0], password, generate)
			if generate && (err == nil || errors.Is(err, errOverridden)) { // the site has the password
				if _, err := fmt.Fprintln(c.OutOrStdout(), password); err != nil {
					return err
				}
			}
			if err != nil {
				fmt.Fprint(notes, override.String())
				return err
			}
			if list.logins == nil && list.file != "" {
				list.find(c.Context(), args[0]) // the configuration had an error while the file was missing
			}
			list.showAdded(notes, args[0])
			_, err = io.WriteString(notes, override.String())
			return err
		},
	}
	list.addFlags(c)
	c.Flags().BoolVar(&generate, "generate", false, "make a random password and print it")
	return c
}

// checkUsersFile returns an error if the folder of a password file is missing, or if the
// file holds something else.
func checkUsersFile(file string) error {
	dir := filepath.Dir(file)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return withHint(err, "create the folder first: mkdir "+dir)
	}
	f, err := users.Open(file)
	if err != nil {
		return err
	}
	if problem := f.Problem(); problem != nil && len(f.Names()) == 0 {
		return withHint(fmt.Errorf("%s is not a password file: %w", file, problem), "name a new file, or one that `cistern user` or mosquitto_passwd has written")
	}
	return nil
}

// checkUsersFileExists returns an error if a password file does not exist.
func checkUsersFileExists(file string) error {
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return withHint(err, "`cistern user add NAME --file "+file+"` creates it")
	}
	return nil
}

func newUserList() *cobra.Command {
	var list userList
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

func newUserRemove() *cobra.Command {
	var list userList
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
			_, err := fmt.Fprintf(c.OutOrStdout(), "%s is removed\n", args[0])
			return err
		},
	}
	list.addFlags(c)
	return c
}

// passwordLineMax is the longest line with a password, in bytes.
const passwordLineMax = 1024

// newPassword returns a password: a random one, one that is typed twice on a terminal, or the first
// line of stdin.
func newPassword(c *cobra.Command, generate bool) (string, error) {
	if generate {
		return strings.ToLower(rand.Text()), nil
	}
	if f, ok := c.InOrStdin().(*os.File); ok && isTerminal(f) {
		return askPassword(c.Context(), f, c.ErrOrStderr())
	}
	return readPassword(bufio.NewReader(io.LimitReader(c.InOrStdin(), passwordLineMax)))
}

func readPassword(r *bufio.Reader) (string, error) {
	line, err := r.ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	line = strings.TrimRight(line, "\r\n")
	if line == "" {
		return "", usageError("type one, write it to stdin, or add --generate", "the password is empty")
	}
	return line, nil
}

// askPassword asks for a password twice, to catch typing errors.
func askPassword(ctx context.Context, terminal *os.File, w io.Writer) (string, error) {
	restore, err := echoOff(terminal)
	if err != nil {
		return "", err
	}
	defer restore()
	// A read from a terminal can't be cancelled, so Ctrl-C ends the program here. The terminal has to
	// show typed characters again before that.
	defer context.AfterFunc(ctx, func() {
		restore()
		os.Exit(exitFailed)
	})()
	var answers [2]string
	lines := bufio.NewReader(io.LimitReader(terminal, 2*passwordLineMax))
	for i, question := range []string{"Password: ", "Again: "} {
		fmt.Fprint(w, question)
		answers[i], err = readPassword(lines)
		fmt.Fprintln(w)
		if err != nil {
			return "", err
		}
	}
	if answers[0] != answers[1] {
		return "", usageError("", "the two passwords differ; nothing was changed")
	}
	return answers[0], nil
}
