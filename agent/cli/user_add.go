package cli

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"cistern/agent/api"
	"cistern/bridge/auth/users"
)

const userAddHelp = `Add creates a user, or changes the password of an existing one. It asks for the
password twice, or reads it from the first line of stdin if that is not a
terminal. Connections that used the previous password are closed within seconds.
It then prints the topics that the gateway's ACL allows the user.

--generate creates a random password and prints it once, as the only output on
stdout. Devices authenticate faster with it: it can't be guessed, so its hash
need not be slow.

    $ cistern user add press-7
    $ cistern user add press-7 --generate
    $ cistern user add press-7 < secret
`

func newUserAdd() *cobra.Command {
	var flags userFlags
	var generate bool
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "create a user, or change a password",
		Long:  userAddHelp,
		Args:  arguments(1, 1, "one NAME"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := users.ValidateName(args[0]); err != nil {
				return usageError("", "%w", err)
			}
			if flags.file != "" {
				return addToFile(c, flags.file, args[0], generate)
			}
			return addToStore(c, &flags, args[0], generate)
		},
	}
	flags.add(c)
	c.Flags().BoolVar(&generate, "generate", false, "generate a random password and print it")
	return c
}

func addToFile(c *cobra.Command, file, name string, generate bool) error {
	if err := checkPasswordFile(file); err != nil {
		return err
	}
	notes, err := setPassword(c, generate, func(hash string) error {
		return users.Edit(file, func(f *users.File) error { return f.SetHash(name, hash) })
	})
	if err != nil {
		return err
	}
	return writeLine(notes, "%s is in %s, and can log in where password_file names this file.", name, file)
}

func addToStore(c *cobra.Command, flags *userFlags, name string, generate bool) error {
	store, err := flags.open(c.Context(), false)
	if err != nil {
		return err
	}
	k, err := store.SigningKey()
	if err != nil {
		return flags.remote.explainUsers(err)
	}
	notes, err := setPassword(c, generate, func(hash string) error { return store.Put(c.Context(), map[string]string{name: hash}, k) })
	if err != nil {
		return err
	}
	writeLine(notes, "%s can connect with this password", name)
	noteFile(notes, store, name)
	logins, err := store.AuthInfo(c.Context(), name)
	if err != nil || logins == nil {
		return writeLine(notes, "Its topics depend on acl_file in [mqtt] of the gateway.")
	}
	showACL(notes, name, logins)
	if !logins.OnNetwork {
		writeLine(notes, "No listener accepts passwords from the network yet. Add one with `cistern config edit`:")
		fmt.Fprint(notes, "  [[mqtt.listener]]\n  address = \":1883\"\n")
	}
	return nil
}

// setPassword calls store with the hash of a new password. It prints a generated password alone on stdout, and
// returns the writer for all further output.
func setPassword(c *cobra.Command, generate bool, store func(hash string) error) (notes io.Writer, err error) {
	password, err := newPassword(c, generate)
	if err != nil {
		return nil, err
	}
	hash, err := users.Hash(password, generate)
	if err != nil {
		return nil, err
	}
	if err := store(hash); err != nil || !generate {
		return c.OutOrStdout(), err
	}
	return c.ErrOrStderr(), printf(c, "%s\n", password)
}

// showACL prints the ACL rules that apply to a user, and how to add one if the user has none of their own.
func showACL(w io.Writer, name string, in *api.AuthInfo) {
	if in.ACLFile == "" {
		writeLine(w, "It may use all topics: the gateway has no acl_file.")
		return
	}
	rules := in.ACLFile
	edit := in.ACLFile
	if in.IsSiteACL {
		rules = "the site config"
		edit = "your copy of the ACL, and send it with `cistern config set mqtt.acl_file=FILE`"
	}
	if len(in.Rules) > 0 {
		writeLine(w, "It may use these topics, by the rules in %s:", rules)
		fmt.Fprintf(w, "  %s\n", strings.Join(in.Rules, "\n  "))
	}
	if !in.HasOwnRules {
		problem := "It has no rules of its own. For more topics, add a rule to"
		if len(in.Rules) == 0 {
			problem = "It may use no topic: add a rule to"
		}
		writeLine(w, "%s %s. For example:", problem, edit)
		fmt.Fprintf(w, "  user %s\n  topic readwrite plant/#\n", name)
	}
	if in.ACLProblem != "" {
		writeLine(w, "Warning: %s", in.ACLProblem)
	}
}

// maxPasswordLine is the longest line with a password, in bytes.
const maxPasswordLine = 1024

// newPassword returns a password: a random one, one that is typed twice on a terminal, or the first
// line of stdin.
func newPassword(c *cobra.Command, generate bool) (string, error) {
	if generate {
		return strings.ToLower(rand.Text()), nil
	}
	if f, ok := c.InOrStdin().(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return askPassword(c.Context(), f, c.ErrOrStderr())
	}
	return readPassword(bufio.NewReader(io.LimitReader(c.InOrStdin(), maxPasswordLine)))
}

var errEmptyPassword = usageError("type one, write it to stdin, or add --generate", "the password is empty")

func readPassword(r *bufio.Reader) (string, error) {
	line, err := r.ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	line = strings.TrimRight(line, "\r\n")
	if line == "" {
		return "", errEmptyPassword
	}
	return line, nil
}

// askPassword asks for a password twice, to catch typing errors.
func askPassword(ctx context.Context, terminal *os.File, w io.Writer) (string, error) {
	fd := int(terminal.Fd())
	before, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	// A read from a terminal can't be canceled, so Ctrl-C exits the process here. Terminal echo must be
	// restored first.
	defer context.AfterFunc(ctx, func() {
		_ = term.Restore(fd, before)
		os.Exit(exitFailed)
	})()
	var responses [2]string
	for i, question := range []string{"Password: ", "Again: "} {
		fmt.Fprint(w, question)
		typed, err := term.ReadPassword(fd)
		fmt.Fprintln(w)
		if err != nil {
			return "", err
		}
		if len(typed) == 0 {
			return "", errEmptyPassword
		}
		responses[i] = string(typed)
	}
	if responses[0] != responses[1] {
		return "", usageError("", "the two passwords differ; nothing was changed")
	}
	return responses[0], nil
}
