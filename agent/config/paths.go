package config

import (
	"cmp"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// PackageRootEnv is the environment variable that holds the directory under which the Debian package is installed.
// The package's service sets it to "/", and tests set it to a temporary directory.
const PackageRootEnv = "CISTERN_PACKAGE_ROOT"

// Paths used by the Debian package.
const (
	PackageDir  = "/etc/cistern"
	PackageData = "/var/lib/cistern"
	// MainFile and OverlayFile are the standard names of the local config and its overlay.
	MainFile    = "cistern.toml"
	OverlayFile = "gateway.toml"
)

// DefaultOverlay returns the path of the gateway.toml next to file. It returns "" if there is none or if file
// is not named cistern.toml.
func DefaultOverlay(file string) string {
	overlay := filepath.Join(filepath.Dir(file), OverlayFile)
	if _, err := os.Lstat(overlay); err != nil || filepath.Base(file) != MainFile {
		return ""
	}
	return overlay
}

// LoadForSDCard is like Load for a directory whose MainFile and overlay will be installed in PackageDir on a
// gateway's SD card. It also returns the files that the gateway needs, as a map from their names on the
// gateway to their paths on this host.
func LoadForSDCard(dir, overlay string) (Config, map[string]string, error) {
	file := filepath.Join(dir, MainFile)
	inputs, err := readInputs(file, overlay)
	if err != nil {
		return Config{}, nil, err
	}
	c, d := read(inputs...)
	if len(d.errors) > 0 {
		return c, nil, d.err()
	}
	d.require(!d.isSet("gateway.data") || strings.HasPrefix(path.Clean(c.Gateway.Data)+"/", PackageData+"/"), "gateway.data",
		"remove this option; to use a USB disk, mount it there", "is %q, but the service can only write to %s", c.Gateway.Data, PackageData)
	files := map[string]string{MainFile: file}
	if overlay != "" {
		files[OverlayFile] = overlay
	}
	for _, f := range c.files() {
		name := strings.TrimPrefix(path.Clean(*f.path), PackageDir+"/")
		if !fs.ValidPath(name) {
			d.fail(f.key, "put the file into "+dir+", and name it without a directory", "is %q, which would not be on the SD card", *f.path)
			continue
		}
		// A per-gateway file, such as a certificate, may be stored next to the overlay.
		*f.path = filepath.Join(filepath.Dir(d.at[f.key].file), name)
		if _, err := os.Stat(*f.path); err != nil {
			*f.path = filepath.Join(dir, name)
		}
		d.require(files[name] == "" || files[name] == *f.path, f.key, "rename one", "%s and %s would be one file on the gateway", *f.path, files[name])
		files[name] = *f.path
	}
	if len(d.errors) == 0 {
		c.validateFiles(d)
	}
	return c, files, d.err()
}

// LoadStaged is like Load for the MainFile and overlay in dir, but behaves as if the files in staged had been
// copied into dir. Options that name a staged file are set to its path in staged.
//
// site is the path of the stored site config, or "" to load only the local config.
func LoadStaged(dir, staged, site string) (Config, error) {
	current := func(path string) string {
		name, err := filepath.Rel(dir, path)
		if _, missing := os.Stat(filepath.Join(staged, name)); err != nil || missing != nil || !filepath.IsLocal(name) {
			return path
		}
		return filepath.Join(staged, name)
	}
	names := []string{current(filepath.Join(dir, MainFile)), current(filepath.Join(dir, OverlayFile))}
	if _, err := os.Lstat(names[1]); err != nil {
		names[1] = ""
	}
	inputs, err := readInputs(names...)
	if err != nil {
		return Config{}, err
	}
	for i := range inputs {
		inputs[i].file = filepath.Join(dir, filepath.Base(inputs[i].file))
	}
	c, d, err := readWithStored(inputs, site)
	if err != nil || len(d.errors) > 0 {
		return c, cmp.Or(err, d.err())
	}
	c.resolve(d)
	for _, f := range c.files() {
		*f.path = current(*f.path)
	}
	c.validateFiles(d)
	return c, d.err()
}
