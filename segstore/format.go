package segstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"cistern/segstore/vfs"
)

// Format is the version of the on-disk format of the whole data directory: journal, tables, raft.db, site
// config and all other files. It is stored in the manifest. See README.md for the rules on incrementing it.
const Format = 3

// minFormat is the oldest format that this version reads.
const minFormat = 1

// FormatError means that this version cannot read the format of a data directory. It matches [ErrFormat].
type FormatError struct {
	Format int    // format of the directory
	Writer string // version that last used the directory; "" if unknown
}

func (e *FormatError) Error() string {
	text := fmt.Sprintf("this version can't read data of format %d (it writes format %d)", e.Format, Format)
	if e.Writer == "" {
		return text + ": the version that wrote the directory can open it"
	}
	return fmt.Sprintf("%s: Cistern %.80s wrote the directory and can open it", text, e.Writer)
}

// Is reports whether target is [ErrFormat], for use by [errors.Is].
func (e *FormatError) Is(target error) bool { return target == ErrFormat }

// CheckFormat returns an error matching [ErrFormat] if this version cannot read the data directory dir. If
// the manifest records an unsupported format, the error is a [*FormatError]. CheckFormat modifies nothing. A
// new or unreadable directory is not an error here; that is left for Open to report.
func CheckFormat(dir string) error { return checkFormat(vfs.OS, dir) }

// Exists reports whether a store has ever been opened in dir.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, manifestFile))
	return err == nil
}

func checkFormat(fsys vfs.FS, dir string) error {
	s := &Store{cfg: Config{Dir: dir}, fs: fsys}
	if _, err := s.readManifest(); errors.Is(err, ErrFormat) {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if err := checkOldFiles(fsys, dir); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	return nil
}

// checkOldFiles returns ErrFormat if it finds files from a version before 0.9.0, whose manifest is
// indistinguishable from that of 0.9.0. These files hold state and records that are not in the journal, so
// ignoring them would lose data. An unreadable directory is left for Open to report.
func checkOldFiles(fsys vfs.FS, dir string) error {
	if names, _ := fsys.List(dir); slices.Contains(names, "meta.db") {
		return fmt.Errorf("meta.db: %w", ErrFormat)
	}
	if names, _ := fsys.List(filepath.Join(dir, "quarantine")); len(names) > 0 {
		return fmt.Errorf("quarantine/%s: %w; alternatively, move the quarantine/ directory away to discard the rejected records in it", names[0], ErrFormat)
	}
	return nil
}
