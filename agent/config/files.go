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

// namedFile is a file referenced by an option.
type namedFile struct {
	path *string
	key  string
}

// files returns the files that c references, sorted by option. The names of these options end in _file.
func (c *Config) files() (all []namedFile) {
	values := c.values()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if v := values[key]; IsFileOption(key) && v.String() != "" {
			all = append(all, namedFile{v.Addr().Interface().(*string), key})
		}
	}
	return all
}

// isSecret reports whether the file must be readable only by the gateway's user. Certificates and ACLs are
// not secret.
func (f *namedFile) isSecret() bool {
	public := []string{".ca_file", ".cert_file", ".chain_file", ".crl_file", ".acl_file"}
	return !slices.ContainsFunc(public, func(option string) bool { return strings.HasSuffix(f.key, option) })
}

// mayComeFromMosquitto reports whether the file may have been inherited from Mosquitto. Such files are often
// world-readable, so loose permissions only cause a warning from check.Config.
func (f *namedFile) mayComeFromMosquitto() bool {
	return f.key == "mqtt.password_file" || f.key == "kafka.key_file" || strings.HasPrefix(f.key, "mqtt.listener[")
}

// isStamped reports whether Changes detects modifications to the file. Most of these files are only read at
// startup; for the others, see followsFile.
func (f *namedFile) isStamped() bool {
	serverFile := strings.HasPrefix(f.key, "mqtt.") || strings.HasPrefix(f.key, "kafka.") || strings.HasPrefix(f.key, "status.")
	keyPairFile := strings.HasSuffix(f.key, ".cert_file") || strings.HasSuffix(f.key, "tls.key_file")
	return !serverFile && !keyPairFile
}

// missingHint returns the hint to show when the file is missing.
func (f *namedFile) missingHint() string {
	switch {
	case f.key == "mqtt.password_file":
		return "`cistern user add NAME --file " + *f.path + "` creates it"
	case f.key == "site.key_file":
		return "copy it from another gateway of the site; for a new site, `cistern site init` on your workstation creates it"
	case strings.HasSuffix(f.key, ".password_file"):
		return "write the password into this file, and set its mode to 0600"
	}
	return "relative paths are resolved against the directory of the config file"
}

// resolve resolves each relative path against the directory of the file that sets it.
func (c *Config) resolve(d *document) {
	paths := []namedFile{{&c.Gateway.Data, "gateway.data"}, {&c.Status.Socket, "status.socket"}}
	for _, f := range append(paths, c.files()...) {
		at := position{file: d.file}
		if _, set := d.written[f.key]; set {
			at = d.positionOf(f.key)
		}
		if name, local := strings.CutPrefix(*f.path, LocalFilePrefix); local && at.file == d.siteFile {
			*f.path = name
			at.file = d.file
		}
		if *f.path != "" && !filepath.IsAbs(*f.path) {
			*f.path = filepath.Join(filepath.Dir(at.file), *f.path)
		}
	}
	// The packaged service cannot write to its config directory.
	if dir, _ := filepath.Abs(filepath.Dir(d.file)); d.file != "" && dir == PackageDir && !d.isSet("gateway.data") {
		if _, err := os.Stat(c.Gateway.Data); err != nil {
			c.Gateway.Data = PackageData
		}
	}
}

// File is a file referenced by the configuration.
type File struct {
	Key, Path string
}

// Files returns the files that c references, sorted by option.
func (c *Config) Files() (all []File) {
	for _, f := range c.files() {
		all = append(all, File{f.key, *f.path})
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

// validateFiles reports unreadable files and secrets that other users can read. It also sets c.stamps.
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

// maxSocketPath is the maximum length of a Unix socket path on Linux, in bytes.
const maxSocketPath = 107

func validateSocket(path string) error {
	if len(path) > maxSocketPath {
		return fmt.Errorf("%q is %d bytes long; the limit for a unix socket path is %d", path, len(path), maxSocketPath)
	}
	return nil
}

// SocketPath returns the path of the status socket that the CLI connects to.
func (c *Config) SocketPath() (string, error) {
	path := cmp.Or(c.Status.Socket, filepath.Join(c.Gateway.Data, "cistern.sock"))
	if err := validateSocket(path); err != nil {
		return "", fmt.Errorf("status socket: %w; set socket in [status] to a shorter path", err)
	}
	return path, nil
}
