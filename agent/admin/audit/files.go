package audit

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/textfile"
)

// checksumsFile is the file in the data directory that maps the path of each watched file to its last seen
// checksum.
const checksumsFile = "audit-checksums.json"

// maxWatchedBytes is larger than the gateway's size limit for any watched file.
const maxWatchedBytes = 8 << 20

// FileWatch records edits to the files that configure a gateway, including edits made while it was stopped.
// It can't tell who made them. It is not safe for concurrent use.
type FileWatch struct {
	log       *Log
	paths     []string
	watch     *textfile.Watch
	checksums map[string]string // nil before the first start
}

// WatchFiles returns a FileWatch for the given paths.
func (l *Log) WatchFiles(paths []string) *FileWatch {
	w := &FileWatch{log: l, paths: paths, watch: textfile.NewWatch(paths...)}
	_ = atomicfile.ReadJSON(filepath.Join(l.config.Data, checksumsFile), &w.checksums) // a damaged file is treated like a first start
	return w
}

// Poll adds a record if a file has changed since the previous call, or since the previous run of the gateway.
func (w *FileWatch) Poll() {
	if changed, _ := w.watch.Changed(); !changed { // a missing file is reported by the component that needs it
		return
	}
	checksums := map[string]string{}
	var edited []string
	for _, path := range w.paths {
		content, _ := textfile.Read(path, maxWatchedBytes)
		sum := sha256.Sum256(content)
		path, _ = filepath.Abs(path)
		if checksums[path] = hex.EncodeToString(sum[:]); checksums[path] != w.checksums[path] {
			edited = append(edited, path)
		}
	}
	if maps.Equal(checksums, w.checksums) {
		return
	}
	if w.checksums != nil && len(edited) > 0 {
		slices.Sort(edited)
		w.log.Add(Record{Who: "unknown", Via: ViaFiles, Action: "files.edit", Details: map[string][]string{"files": slices.Compact(edited)}, Result: OK})
	}
	w.checksums = checksums
	_ = atomicfile.WriteJSON(filepath.Join(w.log.config.Data, checksumsFile), checksums) // otherwise the next start records the edit again
}

// FilesOf returns the local files that configure the gateway or control access to it. The password file
// is left out because the user store reports changes to it.
func FilesOf(c *config.Config) (paths []string) {
	for _, t := range c.Layers().Local {
		paths = append(paths, t.Name)
	}
	for _, f := range c.Files() {
		decidesAccess := strings.HasSuffix(f.Key, ".acl_file") || f.Key == "site.key_file"
		if decidesAccess && !siteconfig.HasFile(c.Gateway.Data, f.Path) {
			paths = append(paths, f.Path)
		}
	}
	return paths
}
