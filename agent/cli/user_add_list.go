package cli

import (
	"cmp"
	"encoding/csv"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/admin/useradmin/devicelist"
	"cistern/agent/api"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/human"
	"cistern/gossip/base/textfile"
)

// addList adds the devices of a list. Those that exist keep their passwords, and removed ones stay so, since people
// extend a list and run the command again.
func (a *userAdd) addList(c *cobra.Command) error {
	if sites, _ := a.remote.sites.find(); len(sites) > 1 { // target reports any error
		return usageError("run it once for each site", "--list is for the devices of one site, and --site has %d", len(sites))
	}
	list, err := a.readList()
	if err != nil {
		return err
	}
	target, err := a.target(c)
	if err != nil {
		return err
	}
	if remote, isViaKafka := target.(*kafkaTarget); isViaKafka {
		if remote.onlyFile() == nil {
			return usageError("pass it with --site", "--list needs the site's directory, to know which devices exist")
		}
		remote.setsTopics = list.HasTopics
	}
	hashes := map[string]string{}
	var passwords [][]string
	changed := map[string][]string{} // the new topics of existing devices
	var removed []string
	for _, d := range list.Devices {
		before := target.find(d.Name)
		if before.removed && d.Name != cardusers.ReservedUser {
			removed = append(removed, d.Name)
			continue
		}
		if before.exists && list.HasTopics && !slices.Equal(before.topics, d.Topics) {
			changed[d.Name] = d.Topics
		}
		if before.exists {
			continue
		}
		if err := checkIsolation(c, target, d.Name); err != nil {
			return err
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
	writeLine(notes, "%s added. %d existed already, and kept their passwords.", human.Plural(len(passwords), "device"), len(list.Devices)-len(passwords)-len(removed))
	listNames := func(title string, names []string) {
		if len(names) > 0 {
			writeLine(notes, "%s: %s.", title, human.Printable(human.Names(names)))
		}
	}
	listNames("These got other topics", slices.Sorted(maps.Keys(changed)))
	listNames("These were removed, and stay so until you add them one by one", removed)
	listNames("These columns were ignored", list.Ignored)
	target.printNotes(notes, "")
	return target.result()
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
func addTopicChanges(c *cobra.Command, target userTarget, hashes map[string]string, changed map[string][]string) error {
	if len(changed) == 0 {
		return nil // reading the hashes is audited
	}
	current, err := target.hashes(c.Context())
	for name, topics := range changed {
		hashes[name] = users.WithTopics(current[name], topics)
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
