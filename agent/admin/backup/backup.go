// Package backup reads and writes backups of a site's configuration, users and ACLs. A backup contains
// neither records nor the site key.
//
// A backup is a tar.gz archive, so that it can be inspected and its files used without Cistern:
//
//	manifest.json   the format, the site, the gateway that made it, and the time
//	config.toml     the options that apply to the whole site, from the local config and from the site config
//	files/          the ACLs, certificates, keys and passwords that they name
//	users           all users, as a password file
//	local/          the local config of that gateway, for reference
package backup

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/human"
)

// Names in the archive.
const (
	manifestFile = "manifest.json"
	ConfigFile   = "config.toml"
	UsersFile    = "users"
	localDir     = "local/"
)

const (
	format   = 1
	maxBytes = 32 << 20 // of an archive after decompression
)

// New returns the backup of a running gateway. list must include the password hashes. Users without a valid
// signature are omitted.
func New(g *config.Gateway, layers config.Layers, list *userlist.List) (*api.Backup, error) {
	snapshot, err := siteconfig.NewSnapshot(layers, g.Data)
	if err != nil {
		return nil, err
	}
	f := users.Parse(UsersFile, nil)
	for _, e := range list.Users {
		if e.Ignored {
			continue
		}
		if err := f.SetHash(e.Name, e.Hash); err != nil {
			return nil, fmt.Errorf("user %q: %w", e.Name, err)
		}
	}
	return &api.Backup{Manifest: api.BackupManifest{Format: format, Site: g.Site, Gateway: g.Name, Time: time.Now().UTC()}, Config: *snapshot, Users: f.Text(), Local: layers.Local}, nil
}

// Write writes b as an archive.
func Write(w io.Writer, b *api.Backup) error {
	manifest, err := json.MarshalIndent(b.Manifest, "", "  ")
	if err != nil {
		return err
	}
	files := map[string][]byte{manifestFile: append(manifest, '\n'), ConfigFile: []byte(b.Config.Text), UsersFile: b.Users}
	for name, content := range b.Config.Files {
		files[siteconfig.SnapshotDir+path.Base(name)] = content
	}
	for _, t := range b.Local {
		files[localDir+filepath.Base(t.Name)] = []byte(t.Text)
	}
	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(files[name])), ModTime: b.Manifest.Time}); err != nil {
			return err
		}
		if _, err := archive.Write(files[name]); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}

// Read reads an archive to its end, so that its checksum is verified. It leaves Local empty. It returns an
// error if the archive is damaged, too large, or not a backup.
func Read(r io.Reader) (*api.Backup, error) {
	files, err := readArchive(r)
	if err != nil {
		return nil, fmt.Errorf("it is damaged, or not a backup: %w", err)
	}
	for _, name := range []string{manifestFile, ConfigFile, UsersFile} {
		if _, ok := files[name]; !ok {
			return nil, fmt.Errorf("it is not a backup: it has no %s", name)
		}
	}
	b := &api.Backup{Config: configdata.Snapshot{Text: string(files[ConfigFile]), Files: map[string][]byte{}}, Users: files[UsersFile]}
	if err := json.Unmarshal(files[manifestFile], &b.Manifest); err != nil {
		return nil, fmt.Errorf("%s: %w", manifestFile, err)
	}
	if b.Manifest.Format != format {
		return nil, fmt.Errorf("it has format %d, and this version reads format %d", b.Manifest.Format, format)
	}
	for name, content := range files {
		if base, ok := strings.CutPrefix(name, siteconfig.SnapshotDir); ok {
			b.Config.Files[base] = content
		}
	}
	return b, nil
}

func readArchive(r io.Reader) (map[string][]byte, error) {
	plain, err := gzip.NewReader(r)
	if err != nil {
		return nil, err
	}
	limited := &io.LimitedReader{R: plain, N: maxBytes}
	files := map[string][]byte{}
	for archive := tar.NewReader(limited); err == nil; {
		var header *tar.Header
		if header, err = archive.Next(); err == nil && header.Typeflag == tar.TypeReg {
			files[path.Clean(header.Name)], err = io.ReadAll(io.LimitReader(archive, maxBytes)) // a sparse file may be larger than the archive
		}
	}
	if errors.Is(err, io.EOF) {
		_, err = io.Copy(io.Discard, limited)
	}
	if limited.N == 0 {
		return nil, fmt.Errorf("it is larger than %s", human.Bytes(maxBytes))
	}
	return files, err
}
