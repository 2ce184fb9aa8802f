package cli

import (
	"cmp"
	"encoding/csv"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"cistern/agent/admin/useradmin/devicelist"
	"cistern/agent/api"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/human"
	"cistern/gossip/base/textfile"
)

// addList adds the devices of a list. Those that exist keep their passwords, since people extend a list and run the
// command again.
func (a *userAdd) addList(c *cobra.Command) error {
	list, err := a.readList()
	if err != nil {
		return err
	}
	target, err := a.target(c)
	if err != nil {
		return err
	}
	hashes := map[string]string{}
	var passwords [][]string
	var changed []devicelist.Device
	for _, d := range list.Devices {
		topics, exists := target.find(d.Name)
		if exists && list.HasTopics && !slices.Equal(topics, d.Topics) {
			changed = append(changed, d)
		}
		if exists {
			continue
		}
		password := users.RandomPassword()
		hash, err := users.Hash(password, true)
		if err != nil {
			return err
		}
		hashes[d.Name] = users.WithTopics(hash, d.Topics)
		passwords = append(passwords, []string{d.Name, password})
	}
	if err := addTopicChanges(c, target, hashes, changed); err != nil {
		return err
	}
	// The passwords come first: a second run would skip a device whose password was stored, but never shown.
	info := cmp.Or(target.describe(c.Context(), ""), new(api.AuthInfo))
	if err := printPasswords(c, passwords, &info.Broker); err != nil {
		return err
	}
	if err := target.put(c.Context(), hashes); err != nil {
		return fmt.Errorf("%w; keep the passwords above for any device that the next run omits", err)
	}
	notes := c.ErrOrStderr()
	writeLine(notes, "%s added. %d existed already and kept their passwords; %d of these got other topics.",
		human.Plural(len(passwords), "device"), len(list.Devices)-len(passwords), len(changed))
	target.printNotes(notes, "")
	return nil
}

// readList reads the list, and adds the topics of the command line to each device.
func (a *userAdd) readList() (*devicelist.List, error) {
	text, err := textfile.Read(a.list, users.MaxFileBytes)
	if err != nil {
		return nil, err
	}
	list, err := devicelist.Parse(a.list, text)
	if err != nil {
		return nil, usageError("correct the list; nothing was changed", "%w", err)
	}
	list.HasTopics = list.HasTopics || a.setsTopics
	for i := range list.Devices {
		d := &list.Devices[i]
		d.Topics = append(d.Topics, a.topics...)
		if err := checkTopics(d.Topics); err != nil {
			return nil, fmt.Errorf("%s: %w", d.Name, err)
		}
	}
	return list, nil
}

// addTopicChanges adds the hashes of existing users to hashes, with new topics.
func addTopicChanges(c *cobra.Command, target userTarget, hashes map[string]string, changed []devicelist.Device) error {
	if len(changed) == 0 {
		return nil // reading the hashes is audited
	}
	current, err := target.hashes(c.Context())
	for _, d := range changed {
		hashes[d.Name] = users.WithTopics(current[d.Name], d.Topics)
	}
	return err
}

func printPasswords(c *cobra.Command, passwords [][]string, e *api.Broker) error {
	rows := [][]string{{"name", "password", "host", "tls_port", "plain_port"}}
	for _, row := range passwords {
		rows = append(rows, append(row, e.Host, e.TLSPort, e.PlainPort))
	}
	return csv.NewWriter(c.OutOrStdout()).WriteAll(rows)
}
