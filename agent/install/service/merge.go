package service

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"cistern/agent/config"
	"cistern/agent/install/mosquitto"
	"cistern/gossip/base/sys"
)

// imported identifies the parts of a configuration that came from Mosquitto.
type imported struct {
	Listeners []string `json:"listeners"` // addresses
	Bridges   []string `json:"bridges"`   // names
}

// merger builds the service's config files from its current configuration and a mosquitto.conf.
type merger struct {
	imported
	s     *Service
	old   config.Config
	files map[string][]byte
	notes []mosquitto.Note
	steps []string // manual steps, in addition to the notes
}

// merge returns a merger that holds all the resulting files. It returns a [*mosquitto.DifferencesError]
// unless accept lists every difference.
func (s *Service) merge(file string, accept ...string) (*merger, error) {
	old, err := s.Load()
	if old.Gateway.Data == "" { // other errors may be in options that are about to be replaced
		return nil, err
	}
	m := &merger{s: s, old: old, files: map[string][]byte{}}
	r, err := mosquitto.Import(file, mosquitto.Options{HasACL: old.MQTT.ACLFile != "",
		Copy: m.addFile, Accept: accept})
	if err != nil {
		return nil, err
	}
	if err := r.Err(); err != nil {
		return nil, err
	}
	m.notes = r.Notes
	text, err := ReadFile(s.Dir, config.MainFile)
	if err != nil {
		return nil, err
	}
	m.files[config.MainFile], err = m.mergeText(text, r)
	m.addRenewalStep(r.Certificates)
	return m, err
}

// addRenewalStep adds a step that explains how to get renewed certificates to the service, which usually
// cannot read the originals.
func (m *merger) addRenewalStep(originals map[string]string) {
	var commands []string
	for _, name := range slices.Sorted(maps.Keys(originals)) {
		commands = append(commands, fmt.Sprintf("`install -g %s -m 640 %s %s`", sys.GroupName(m.s.gid), originals[name], filepath.Join(m.s.Dir, name)))
	}
	if len(commands) > 0 {
		m.steps = append(m.steps, "The gateway has copies of the certificates. Whatever renews them, such as a deploy hook of certbot, "+
			"must no longer restart Mosquitto, and must run as root: "+strings.Join(commands, ", ")+". The gateway needs no restart.")
	}
}

// addFile implements mosquitto.Options.Copy. It never overwrites a file that has different content.
func (m *merger) addFile(name string, content []byte) string {
	if name == "users" {
		content = m.addOwnUsers(content)
	}
	for n, free := 1, name; ; n++ {
		existing, isNew := m.files[free]
		var err error
		if !isNew {
			existing, err = ReadFile(m.s.Dir, free)
		}
		identical := err == nil && bytes.Equal(existing, content)
		if !strings.HasSuffix(free, ".toml") && (errors.Is(err, fs.ErrNotExist) || identical) {
			m.files[free] = content
			return free
		}
		free = strings.Replace(fmt.Sprintf("mosquitto-%d-%s", n, strings.TrimSuffix(name, ".toml")), "-1-", "-", 1)
	}
}

// addOwnUsers appends the users that exist only on the gateway to a password file.
func (m *merger) addOwnUsers(users []byte) []byte {
	path := m.old.MQTT.PasswordFile
	if path == "" {
		return users
	}
	name, _ := filepath.Rel(m.s.Dir, path)
	own, err := ReadFile(m.s.Dir, name)
	if err != nil && exists(path) {
		m.steps = append(m.steps, fmt.Sprintf("The gateway does not read %s any more: add its users again with `sudo cistern user add NAME`.", path))
	}
	users = plain(users)
	var added []string
	for line := range bytes.Lines(plain(own)) {
		user, _, isUser := bytes.Cut(line, []byte(":"))
		if isUser && !bytes.Contains(slices.Concat([]byte("\n"), users), slices.Concat([]byte("\n"), user, []byte(":"))) {
			users = append(users, line...)
			added = append(added, string(user))
		}
	}
	if len(added) > 0 {
		m.steps = append(m.steps, fmt.Sprintf("The gateway's own users can also log in on Mosquitto's ports: %.200s. `sudo cistern user remove NAME` removes one.",
			strings.Join(added, ", ")))
	}
	return users
}

// mergeText adds the options and tables of r to the text of a configuration.
func (m *merger) mergeText(text []byte, r *mosquitto.Result) ([]byte, error) {
	c, err := config.Parse("the imported configuration", []byte(r.Text))
	if err != nil {
		return nil, err
	}
	m.Listeners = c.MQTT.Addresses()
	for _, b := range c.Bridges {
		m.Bridges = append(m.Bridges, b.Name)
	}
	if text, err = m.removeFrom(text); err != nil {
		return nil, err
	}
	kept, err := readEntries(text)
	if err != nil {
		return nil, err
	}
	for _, l := range kept["mqtt.listener"] {
		m.steps = append(m.steps, fmt.Sprintf("The gateway keeps its own listener %s, whose clients now reach the devices of Mosquitto: check who may connect to it.", l.address()))
	}
	var values struct{ MQTT, Log map[string]any }
	if err := toml.Unmarshal([]byte(r.Text), &values); err != nil {
		return nil, err
	}
	options := map[string]any{}
	if data, _ := Remove(text, "gateway.data"); bytes.Equal(data, plain(text)) {
		options["gateway.data"] = m.old.Gateway.Data
	}
	for table, values := range map[string]map[string]any{"mqtt.": values.MQTT, "log.": values.Log} {
		for key, value := range values {
			if _, isTable := value.([]any); !isTable {
				options[table+key] = value
			}
		}
	}
	if len(kept["mqtt.listener"])+len(m.Listeners) == 0 {
		options["mqtt.listener"] = []string{} // otherwise the gateway opens its default listener
	}
	for _, key := range slices.Sorted(maps.Keys(options)) {
		if text, err = Set(text, key, options[key]); err != nil {
			return nil, err
		}
	}
	return append(text, r.Tables...), nil
}

// removeFrom removes the parts of a configuration that would conflict with Mosquitto or with the imported
// parts: listeners on its ports, its bridges, and bridges to it.
func (i *imported) removeFrom(text []byte) ([]byte, error) {
	text, err := removeEntries(text, "mqtt.listener", func(e entry) bool { return mosquitto.Overlaps(i.Listeners, e.address()) })
	if err != nil {
		return nil, err
	}
	return removeEntries(text, "bridge", func(e entry) bool { return slices.Contains(i.Bridges, e.Name) || i.isLocal(e.URL) })
}

// isLocal reports whether a broker URL points to one of the imported listeners.
func (i *imported) isLocal(broker string) bool {
	u, err := url.Parse(broker)
	if err != nil {
		return false
	}
	host := u.Hostname()
	port := cmp.Or(u.Port(), map[string]string{"mqtt": "1883", "mqtts": "8883"}[u.Scheme])
	name, _ := os.Hostname()
	own, _ := net.InterfaceAddrs()
	isOwn := slices.Contains([]string{"localhost", name, name + ".local"}, host) || net.ParseIP(host).IsLoopback() ||
		slices.ContainsFunc(own, func(a net.Addr) bool { return strings.HasPrefix(a.String(), host+"/") })
	return isOwn && mosquitto.Overlaps(i.Listeners, net.JoinHostPort(host, port))
}

// entry is an [[mqtt.listener]] or a [[bridge]].
type entry struct {
	Address, URL, Name string
}

// address returns a listener's address, or the default if it has none.
func (e entry) address() string { return cmp.Or(e.Address, config.Default().MQTT.Listeners[0].Address) }

// readEntries returns the entries in the text of a configuration, under the keys "mqtt.listener" and
// "bridge".
func readEntries(text []byte) (map[string][]entry, error) {
	var values struct {
		MQTT   struct{ Listener []entry }
		Bridge []entry
	}
	err := toml.Unmarshal(text, &values)
	return map[string][]entry{"mqtt.listener": values.MQTT.Listener, "bridge": values.Bridge}, err
}

// removeEntries removes the entries of the list key for which removed returns true. An inline list, such as
// listener = [], cannot be extended, so it is removed entirely. It is an error if such a list has entries
// that must be kept.
func removeEntries(text []byte, key string, removed func(entry) bool) ([]byte, error) {
	text = plain(text)
	lists, err := readEntries(text)
	if err != nil {
		return nil, err
	}
	all, err := statements(text)
	if err != nil {
		return nil, err
	}
	entries := lists[key]
	n := -1
	isInline := slices.ContainsFunc(all, func(s statement) bool { return s.path == key && s.table != key })
	if isInline && slices.ContainsFunc(entries, func(e entry) bool { return !removed(e) }) {
		return nil, fmt.Errorf("can't change %s: write each of its entries as a table with the header [[%s]]", key, key)
	}
	return removeIf(text, func(s statement) bool {
		if s.path == key && s.table == key {
			n++
		}
		return isIn(s.path, key) && (n < 0 || removed(entries[n]))
	})
}
