package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/status"
	"cistern/gossip/sys"
)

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

func newUserAdd() *cobra.Command {
	var list userStore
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
				if err := printf(c, "%s\n", password); err != nil {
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

// showAdded prints the rights of a new user: its login, and its topics.
func (u *userStore) showAdded(w io.Writer, name string) {
	in := u.logins
	switch {
	case u.file != "" && u.local != nil && sys.SameFile(u.file, u.local.Status.PasswordFile) && !sys.SameFile(u.file, in.PasswordFile.Path):
		writeLine(w, "%s can log in at the status address with this password", name)
		return
	case u.file != "" && u.local != nil && in.PasswordFile.Path == "":
		file, _ := filepath.Abs(u.file) // relative paths in a configuration start in its folder
		writeLine(w, "%s is in %s, but the gateway has no password file yet. Add this to %s, and restart the gateway:", name, u.file, u.site.config)
		fmt.Fprintf(w, "  [mqtt]\n  password_file = %q\n", file)
	case u.file != "" && in != nil && (u.local == nil || !sys.SameFile(u.file, in.PasswordFile.Path)):
		writeLine(w, "%s is in %s, and can connect when password_file in [mqtt] names this file.", name, u.file)
	default:
		writeLine(w, "%s can connect with this password", name)
	}
	if in == nil {
		writeLine(w, "Its topics depend on acl_file in [mqtt] of the gateway.")
		return
	}
	showRules(w, name, in)
	if !in.OnNetwork {
		writeLine(w, "No listener takes passwords from the network yet. Add one to the configuration, and restart the gateway:")
		fmt.Fprint(w, "  [[mqtt.listener]]\n  address = \":1883\"\n")
	}
}

// showRules prints the access rules of a user, and how to add one if it has none of its own.
func showRules(w io.Writer, name string, in *status.Logins) {
	acl := in.ACLFile
	if acl.Path == "" {
		writeLine(w, "It may use all topics: the gateway has no acl_file.")
		return
	}
	rules, edit := acl.Path, acl.Path
	if acl.InSettings {
		rules, edit = "the site's settings", "your copy of the rules, and send it with `cistern config set mqtt.acl_file=FILE`"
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
	if acl.Problem != "" {
		writeLine(w, "Warning: %s", acl.Problem)
	}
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
