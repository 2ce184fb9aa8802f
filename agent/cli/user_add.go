package cli

import (
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/human"
)

const userAddHelp = `Add gives a device or an application a user of its own, and prints what to enter
in its MQTT settings. For an existing user, it changes the password: connections
that used the previous one are closed within seconds.

    $ cistern user add plug-1 --generate
    $ cistern user add press-7 --generate --topic 'plant/line3/press-7/#'
    $ cistern user add homeassistant --generate --topic '#'
    $ cistern user add --list devices.csv > passwords.csv

--generate creates a random password and prints it once, as the only output on
stdout. Devices authenticate faster with it: it can't be guessed, so its hash
need not be slow. Without it, the command asks for the password twice, or reads
the first line of stdin if that is not a terminal.

--topic allows the user to publish and subscribe there, besides what the ACL
allows. Put "read ", "write " or "deny " before the filter to limit that. On a
gateway without an ACL, a user with topics may use only those. For an existing
user, --topic replaces all its topics, and an empty password keeps the current
one. --topic '' removes them.

--list adds many devices, and prints their passwords as CSV. The file has one
name per line, or is CSV with the column "name" and any number of columns
"topic". Devices that exist keep their passwords, and removed ones stay removed.
The output has only the new passwords, so write each run to a file of its own.
`

// userAdd holds the flags of user add.
type userAdd struct {
	userFlags
	generate   bool
	list       string
	topics     []string
	setsTopics bool // even if to none

	// All sites get the same password.
	password string
	isShown  bool
}

func newUserAdd() *cobra.Command {
	var a userAdd
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "add a device or an application, or change a password",
		Long:  userAddHelp,
		Args: func(c *cobra.Command, args []string) error {
			if a.list != "" {
				return arguments(0, 0, "no NAME with --list")(c, args)
			}
			return arguments(1, 1, "one NAME")(c, args)
		},
	}
	a.add(c)
	a.addChangeFlags(c, a.run)
	c.Flags().BoolVar(&a.generate, "generate", false, "generate a random password and print it")
	c.Flags().StringArrayVar(&a.topics, "topic", nil, "a topic `FILTER` that the user may use; repeatable")
	c.Flags().StringVar(&a.list, "list", "", "add the devices in `FILE`")
	return c
}

func (a *userAdd) run(c *cobra.Command, args []string) error {
	a.setsTopics = c.Flags().Changed("topic")
	a.topics = slices.DeleteFunc(a.topics, func(topic string) bool { return topic == "" })
	if err := checkTopics(a.topics); err != nil {
		return err
	}
	if a.list != "" {
		return a.addList(c)
	}
	return a.addOne(c, args[0])
}

func checkTopics(topics []string) error {
	for _, topic := range topics {
		if err := acl.CheckTopic(topic); err != nil {
			return usageError("", "--topic: %w", err)
		}
	}
	if err := users.CheckTopicsSize(topics); err != nil {
		return usageError("use wildcards, or put them into the ACL", "%w", err)
	}
	return nil
}

func (a *userAdd) addOne(c *cobra.Command, name string) error {
	if err := users.ValidateName(name); err != nil {
		return usageError("", "%w", err)
	}
	target, err := a.target(c)
	if err != nil {
		return err
	}
	before := target.find(name)
	if !before.exists {
		if err := checkIsolation(c, target, name); err != nil {
			return err
		}
	}
	topics := slices.Clone(before.topics)
	if a.setsTopics {
		topics = a.topics
	}
	mayKeepPassword := before.exists && a.setsTopics
	if a.password == "" {
		if a.password, err = a.newPassword(c, mayKeepPassword); err != nil {
			return err
		}
	}
	password := a.password
	hash, err := a.hashOf(c, target, name, password)
	if err != nil {
		return err
	}
	var showErr error
	show := func() {
		if a.generate && !a.isShown {
			a.isShown = true
			showErr = printf(c, "%s\n", password)
		}
	}
	if remote, isViaKafka := target.(*kafkaTarget); isViaKafka {
		remote.onSent = show
	}
	if err := target.put(c.Context(), map[string]string{name: users.WithTopics(hash, topics)}); err != nil {
		return err
	}
	if show(); showErr != nil {
		return showErr
	}
	notes := c.OutOrStdout()
	if a.generate {
		notes = c.ErrOrStderr()
	}
	printChange(notes, name, before, password != "", topics)
	printSettings(notes, name, target.describe(c.Context(), name), target.cardFile())
	target.printNotes(notes, name)
	return target.result()
}

// printChange says what has happened to a user, since a device may depend on what it had before.
func printChange(w io.Writer, name string, before knownUser, hasNewPassword bool, topics []string) {
	switch {
	case !hasNewPassword:
		writeLine(w, "%s has new topics, and keeps its password", name)
	case before.exists:
		writeLine(w, "%s existed already. It can connect with this password, and no longer with the previous one.", name)
	default:
		writeLine(w, "%s can connect with this password", name)
	}
	lost := slices.DeleteFunc(before.topics, func(topic string) bool { return slices.Contains(topics, topic) })
	if len(lost) > 0 {
		writeLine(w, "It no longer has the topics %s.", human.Printable(strings.Join(lost, ", ")))
	}
}

// sharedLevels are the first levels of topics that the default ACL gives to many devices. The user homeassistant is
// meant to have those with its name.
var sharedLevels = []string{"cmnd", "stat", "tele", "tasmota", "shellies", "esphome"}

// checkIsolation returns an error if the default ACL would give a new user the topics of other devices.
func checkIsolation(c *cobra.Command, target userTarget, name string) error {
	if !slices.Contains(sharedLevels, name) && !strings.ContainsAny(name, "/+#") {
		return nil
	}
	if info := target.describe(c.Context(), "name"); info == nil || !slices.Contains(info.Rules, "readwrite cmnd/name/#") {
		return nil // the operator has written the ACL
	}
	return usageError("choose a name such as plug-1, without /, + or #; nothing was changed", "a device gets the topics with its name, and those of %q are not its own", name)
}

// newPassword returns the user's new password, or "" to keep the current one.
func (a *userAdd) newPassword(c *cobra.Command, mayKeep bool) (string, error) {
	if a.generate {
		return users.RandomPassword(), nil
	}
	if !mayKeep {
		return inputPassword(c, "Password: ")
	}
	password, err := inputPassword(c, "Password (empty keeps the current one): ")
	if errors.Is(err, errEmptyPassword) {
		return "", nil
	}
	return password, err
}

// hashOf returns the hash of a result of newPassword.
func (a *userAdd) hashOf(c *cobra.Command, target userTarget, name, password string) (string, error) {
	if password != "" {
		return users.Hash(password, a.generate)
	}
	current, err := target.hashes(c.Context())
	return current[name], err
}
