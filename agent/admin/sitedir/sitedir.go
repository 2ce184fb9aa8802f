// Package sitedir is the operator's view of a site's directory, which the card command creates. The directory has what a command
// needs to address the site: its name, its key, its Kafka login and the names of its gateways. Start with [Open].
//
// # Keeping the directory current
//
// A card that starts the site again has only what is in the directory, so each change is repeated there: see [Dir.Record] and
// [Dir.RecordUsers]. The files are edited in place. With a second layer of config beside them, an operator would sooner or later
// edit and send an ACL that looks current, and is not.
//
// A change through Kafka is recorded when it is sent, since its site may be offline for weeks, and may lose its disk meanwhile.
// The change then stays pending, and [Dir.Settle] undoes it if the site turns out to have rejected it or rolled it back.
package sitedir

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/config"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/sys"
	"cistern/gossip/base/textfile"
	"cistern/gossip/transport/sitekey"
)

// GatewaysDir has the overlay of each card that was made, as NAME.toml.
const GatewaysDir = "gateways"

// Dir is a site's directory.
type Dir struct {
	Path   string
	Config config.Config // as of Open
	Keys   []sitekey.Key // newest first
}

// Is reports whether path is a site's directory.
func Is(path string) bool {
	_, err := os.Stat(filepath.Join(path, config.MainFile))
	return err == nil
}

// Within returns the directories of sites that are directly in a directory, sorted.
func Within(parent string) (paths []string) {
	entries, _ := os.ReadDir(parent) // anything else has none
	for _, e := range entries {
		if path := filepath.Join(parent, e.Name()); Is(path) && !strings.HasPrefix(e.Name(), ".") {
			paths = append(paths, path)
		}
	}
	return paths
}

// Open reads a site's directory. It returns the errors of [config.LoadForSDCard], or one if the site has no name or no key.
func Open(path string) (*Dir, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	d := &Dir{Path: path}
	if d.Config, _, err = config.LoadForSDCard(path, ""); err != nil {
		return nil, err
	}
	if !d.Config.HasSiteName() || !d.Config.IsSite() {
		return nil, fmt.Errorf("%s needs site in [gateway] and key_file in [site]", d.file(config.MainFile))
	}
	d.Keys, err = sitekey.LoadAll(d.Config.Site.KeyFile)
	return d, err
}

// Find returns the directory from which this computer has made the cards of a site, or nil. Unless keyFile is "", the directory
// must have its key, since two sites may have the same name.
func Find(name, keyFile string) *Dir {
	file := cardusers.Find(name)
	if file == "" {
		return nil
	}
	d, err := Open(filepath.Dir(file))
	if err != nil || d.Name() != name {
		return nil
	}
	if keyFile != "" && !d.HasKey(keyFile) {
		return nil
	}
	return d
}

// Known returns the paths of the directories from which this computer has made cards.
func Known() (paths []string) {
	for _, file := range cardusers.Files() {
		paths = append(paths, filepath.Dir(file))
	}
	return paths
}

// Name returns the site's name.
func (d *Dir) Name() string { return d.Config.Gateway.Site }

// HasKey reports whether a file has one of the site's keys.
func (d *Dir) HasKey(file string) bool {
	keys, _ := sitekey.LoadAll(file) // whoever uses the key reports the error
	return slices.ContainsFunc(keys, func(k sitekey.Key) bool { return slices.ContainsFunc(d.Keys, k.Equal) })
}

func (d *Dir) file(name string) string { return filepath.Join(d.Path, name) }

// Addresses returns where the site's gateways may be reached, with the site port. The names that other sites are likely to have
// too, such as gateway-1.local, come last.
func (d *Dir) Addresses() []string {
	var hosts, names []string
	overlays, _ := fs.Glob(os.DirFS(d.file(GatewaysDir)), "[^.]*.toml") // the pattern is valid
	for _, overlay := range overlays {
		names = append(names, strings.TrimSuffix(overlay, ".toml")+".local")
		c, _, _ := config.LoadForSDCard(d.Path, filepath.Join(d.Path, GatewaysDir, overlay)) // an error shows when that card is made
		if static, err := netip.ParsePrefix(c.Machine.Address); err == nil {
			hosts = append(hosts, static.Addr().String())
		}
	}
	if vip := d.Config.Site.VIP(); vip.IsValid() {
		hosts = append(hosts, vip.Addr().String())
	}
	_, port, _ := net.SplitHostPort(d.Config.Site.Listen) // the config is valid
	var all []string
	for _, host := range slices.Concat(hosts, []string{d.Config.VIPName()}, names) {
		all = append(all, net.JoinHostPort(host, port))
	}
	return all
}

// Users reads the directory's password file. It is empty if the config names none.
func (d *Dir) Users() (*users.File, error) { return users.Open(d.Config.MQTT.PasswordFile) }

// RecordUsers sets password hashes in the directory's password file; the hash userlist.Removed removes a user.
func (d *Dir) RecordUsers(hashes map[string]string) error {
	file := d.Config.MQTT.PasswordFile
	if file == "" || len(hashes) == 0 {
		return nil
	}
	if !sys.SameFile(cardusers.Find(d.Name()), file) && cardusers.IsCurrent(file) { // the directory has moved
		if err := cardusers.Register(d.Name(), file, d.Config.Site.KeyFile); err != nil {
			return err
		}
	}
	err := cardusers.Record(d.Name(), d.Keys[0].Fingerprint(), hashes)
	if sys.SameFile(cardusers.Find(d.Name()), file) {
		return err
	}
	// This is a copy. If the original has missed the change, it no longer counts as current, which is all that can be done for it.
	return users.Edit(file, func(f *users.File) error { return f.SetHashes(hashes) })
}

// read returns the content of a file in the directory, or nil if there is none.
func (d *Dir) read(name string) ([]byte, error) {
	content, err := textfile.Read(d.file(name), maxFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return content, err
}

// maxFileBytes is more than any option allows for its file.
const maxFileBytes = 32 << 20
