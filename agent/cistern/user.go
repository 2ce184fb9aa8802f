package main

import (
	"bufio"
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

	"cistern/agent/operator"
	"cistern/agent/status"
	"cistern/agent/users"
)

const userHelp = `User adds and removes the users that devices log in with.

On a site all gateways share the same users. A gateway that is off gets the
changes when it starts. These commands need a running gateway:

    $ cistern user add press-7
    $ cistern user list
    $ cistern user remove press-7

With --file they change a password file instead. A gateway uses the file that
password_file in [mqtt] names, and notices changes. Its users can only log in at
this gateway. If a user is in the file and in the site, this gateway uses the
password in the file.

    $ cistern user add press-7 --file users

If the gateways have operators, these commands sign users with your operator's
key: see "cistern operator". Users without a signature can't log in.

Passwords are stored as hashes. Password files of all versions of Mosquitto work
unchanged.
`

const userAddHelp = `Add creates a user, or changes the password of an existing one. It asks for the
password twice, or reads it from the first line of stdin if that is not a
terminal. Connections with the former password end within seconds.

--generate makes a random password and prints it once. Devices log in faster
with it: a random password can't be guessed, so its hash need not be slow.

    $ cistern user add press-7
    $ cistern user add press-7 --file users --generate
    $ cistern user add press-7 --file users < secret
`

const userListHelp = `List prints the names of all users of the site, or of a password file: sorted,
one per line.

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
}

func (l *userList) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&l.file, "file", "", "a password `FILE`, instead of the site's users")
	l.site.addClientFlags(c)
}

// client returns a client for a gateway of the site.
func (l *userList) client() (*status.Client, error) {
	client, err := l.site.client()
	if err != nil && l.site.remote.gateway == "" {
		return nil, withHint(err, "to change a password file, add --file users")
	}
	return client, err
}

// withUserHint adds a hint to an error of a gateway that has no site, or is not running.
func withUserHint(err error) error {
	switch {
	case errors.Is(err, status.ErrNoSite):
		return withHint(err, "the users of a single gateway are in its password file: add --file users")
	case errors.Is(err, status.ErrNotRunning):
		return withHint(err, "for the users of a site, name a running gateway with --gateway HOST --key-file site.key; for those of a single gateway, add --file users")
	}
	return err
}

// check returns an error if a user can't be added.
func (l *userList) check(ctx context.Context, name string) error {
	if err := users.CheckName(name); err != nil {
		return err
	}
	if l.file != "" {
		return checkUsersFile(l.file)
	}
	_, err := l.names(ctx)
	return err
}

// put sets the password of a user.
func (l *userList) put(ctx context.Context, name, password string, isRandom bool) error {
	hash, err := users.Hash(password, isRandom)
	if err != nil {
		return err
	}
	if l.file != "" {
		return users.Edit(l.file, func(f *users.File) error { return f.SetHash(name, hash) })
	}
	return l.putRow(ctx, name, hash)
}

func (l *userList) remove(ctx context.Context, name string) error {
	if l.file != "" {
		if err := checkUsersFileExists(l.file); err != nil {
			return err // users.Edit would create an empty file
		}
		return users.Edit(l.file, func(f *users.File) error { return f.Remove(name) })
	}
	return l.putRow(ctx, name, "")
}

// putRow stores the hash of a user in the site's table. It signs the hash if the site needs that. An empty hash removes the
// user.
func (l *userList) putRow(ctx context.Context, name, hash string) error {
	client, err := l.client()
	if err != nil {
		return err
	}
	read := time.Now()
	site, err := client.Users(ctx)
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
		return withUserHint(client.PutUser(ctx, name, hash))
	}
	k, err := l.operator()
	if err != nil {
		return err
	}
	signed, err := signUser(k, site, name, hash, read)
	if err != nil {
		return err
	}
	return client.PutUser(ctx, name, signed)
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
	site, err := client.Users(ctx)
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
			if err := list.check(c.Context(), args[0]); err != nil { // before it asks for a password
				return err
			}
			password, err := newPassword(c, generate)
			if err != nil {
				return err
			}
			if err := list.put(c.Context(), args[0], password, generate); err != nil {
				return err
			}
			if generate {
				_, err = fmt.Fprintln(c.OutOrStdout(), password)
				return err
			}
			_, err = fmt.Fprintf(c.OutOrStdout(), "%s can connect with this password\n", args[0])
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
		Short: "print the names of all users",
		Long:  userListHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			names, err := list.names(c.Context())
			if names == nil {
				return err
			}
			if asJSON {
				return errors.Join(writeJSON(c.OutOrStdout(), names), err)
			}
			for _, n := range names {
				fmt.Fprintln(c.OutOrStdout(), n)
			}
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
			if err := list.remove(c.Context(), args[0]); err != nil {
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
