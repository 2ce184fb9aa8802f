package config

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/gossip/base/sys"
)

// namedFile is a file that a key of the configuration names.
type namedFile struct {
	path *string
	key  string
}

// files returns the files that c names, sorted by their keys. These keys end in _file.
func (c *Config) files() (all []namedFile) {
	values := c.values()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if v := values[key]; IsFileKey(key) && v.String() != "" {
			all = append(all, namedFile{v.Addr().Interface().(*string), key})
		}
	}
	return all
}

// isSecret reports whether only the gateway's user may be able to read the file. Certificates and
// access rules are not secret.
func (f *namedFile) isSecret() bool {
	public := []string{".ca_file", ".cert_file", ".chain_file", ".crl_file", ".acl_file"}
	return !slices.ContainsFunc(public, func(option string) bool { return strings.HasSuffix(f.key, option) })
}

// mayComeFromMosquitto reports whether the file may be one of Mosquitto's. All users of the machine can
// often read these, so it is only a warning, which agent.Check returns.
func (f *namedFile) mayComeFromMosquitto() bool {
	return f.key == "mqtt.password_file" || f.key == "kafka.key_file" || strings.HasPrefix(f.key, "mqtt.listener[")
}

// isStamped reports whether Changes includes a new content of the file. The gateway reads most of these files at its
// start only. Passwords and authorities of [uplink] are read again, but a change by the site's settings restarts the
// gateway: only a new connection tests them during the trial.
func (f *namedFile) isStamped() bool {
	return !strings.HasPrefix(f.key, "mqtt.") && !strings.HasPrefix(f.key, "kafka.") && !strings.HasPrefix(f.key, "status.") &&
		!strings.HasSuffix(f.key, ".cert_file") && !strings.HasSuffix(f.key, "tls.key_file")
}

// missingHint returns the hint if the file is missing.
func (f *namedFile) missingHint() string {
	switch {
	case f.key == "mqtt.password_file", f.key == "status.password_file":
		return "`cistern user add NAME --file " + *f.path + "` creates it"
	case f.key == "site.key_file":
		return "copy it from another gateway of the site; for a new site `cistern site init --key-file " + *f.path + "` creates it"
	case strings.HasSuffix(f.key, ".password_file"):
		return "write the password into this file, and set its mode to 0600"
	}
	return "relative paths start at the folder of the configuration"
}

// resolve makes relative paths start at the folder of the file that names them.
func (c *Config) resolve(d *document) {
	paths := []namedFile{{&c.Gateway.Data, "gateway.data"}, {&c.Status.Socket, "status.socket"}}
	for _, f := range append(paths, c.files()...) {
		at := position{file: d.file}
		if _, set := d.written[f.key]; set {
			at = d.positionOf(f.key)
		}
		if name, local := strings.CutPrefix(*f.path, LocalFilePrefix); local && at.file == d.settings {
			*f.path, at.file = name, d.file
		}
		if *f.path != "" && !filepath.IsAbs(*f.path) {
			*f.path = filepath.Join(filepath.Dir(at.file), *f.path)
		}
	}
	// The package's service can't write beside its configuration.
	if dir, _ := filepath.Abs(filepath.Dir(d.file)); d.file != "" && dir == PackageDir && !d.isSet("gateway.data") {
		if _, err := os.Stat(c.Gateway.Data); err != nil {
			c.Gateway.Data = PackageData
		}
	}
}

// File is a file that the configuration names.
type File struct {
	Key, Path string
	IsSecret  bool // other users must not be able to read it
}

// Files returns the files that c names, sorted by their keys.
func (c *Config) Files() (all []File) {
	for _, f := range c.files() {
		all = append(all, File{f.key, *f.path, f.isSecret()})
	}
	return all
}

// Secrets returns the files that only the gateway's user may read.
func (c *Config) Secrets() (paths []string) {
	for _, f := range c.files() {
		if f.isSecret() {
			paths = append(paths, *f.path)
		}
	}
	return paths
}

// validateFiles reports files that can't be read, and secrets that others can read. It sets c.stamps.
func (c *Config) validateFiles(d *document) {
	c.stamps = map[string]string{}
	for _, f := range c.files() {
		info, err := os.Stat(*f.path)
		switch {
		case err != nil:
			d.fail(f.key, f.missingHint(), "can't be read: %s", err)
		case !info.Mode().IsRegular():
			d.fail(f.key, "", "%s is not a file", *f.path)
		case f.isSecret() && !f.mayComeFromMosquitto() && sys.IsExposed(info):
			d.fail(f.key, sys.ProtectCommand(*f.path), "%s holds secrets, and %s may read it (mode %04o)",
				*f.path, sys.ExposedTo(info), info.Mode().Perm())
		default:
			if f.isStamped() {
				c.stamps[f.key] = fmt.Sprint(info.Size(), info.ModTime().UnixNano())
			}
			if err := sys.CheckRead(*f.path); err != nil {
				d.fail(f.key, "the user that the gateway runs as needs access; `sudo cistern check` prints the command", "%s can't be read: %s", *f.path, err)
			}
		}
	}
}

// maxSocketPath is the longest path of a unix socket on Linux, in bytes.
const maxSocketPath = 107

func validateSocket(path string) error {
	if len(path) > maxSocketPath {
		return fmt.Errorf("%q has %d bytes; the path of a unix socket may have at most %d", path, len(path), maxSocketPath)
	}
	return nil
}

// SocketPath returns the path of the status socket, which the commands use.
func (c *Config) SocketPath() (string, error) {
	path := cmp.Or(c.Status.Socket, filepath.Join(c.Gateway.Data, "cistern.sock"))
	if err := validateSocket(path); err != nil {
		return "", fmt.Errorf("status socket: %w; set socket in [status] to a shorter path", err)
	}
	return path, nil
}
