package segstore

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"cistern/segstore/vfs"
)

// Format is the version of the on-disk format of the whole data directory: journal, tables, raft.db, site
// config and all other files. It is stored in the manifest and in every snapshot. See README.md for the rules on
// incrementing it.
const Format = 9

// Formats 1 to 3 were never released. They are recognized only in order to reject them.
const (
	unreleasedManifestFile = "witness"
	// UnreleasedCommit is the commit of Cistern that opens them.
	UnreleasedCommit = "bb9cef5c"
)

// FormatError means that this version cannot read the format of a data directory. It matches [ErrFormat].
type FormatError struct {
	Format int    // format of the directory; 0 for the unreleased formats
	Writer string // version that last used the directory; "" if unknown
}

func (e *FormatError) Error() string {
	if e.Format == 0 {
		return "an unreleased build of Cistern wrote this data in a format that this version can't read: commit " + UnreleasedCommit + " can still drain it"
	}
	text := fmt.Sprintf("this version can't read data of format %d (it writes format %d)", e.Format, Format)
	if e.Writer == "" {
		return text + ": the version that wrote the directory can open it"
	}
	return fmt.Sprintf("%s: Cistern %.80s wrote the directory and can open it", text, e.Writer)
}

// Is reports whether target is [ErrFormat], for use by [errors.Is].
func (e *FormatError) Is(target error) bool { return target == ErrFormat }

// CheckFormat returns a [*FormatError] if the data directory dir has another format. Call it before writing
// anything there. It modifies nothing. A new, damaged or unreadable directory is not an error here; that is left
// for Open to report.
func CheckFormat(dir string) error { return checkFormat(vfs.OS, dir) }

// Exists reports whether a store has ever been opened in dir.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, manifestFile))
	return err == nil
}

func checkFormat(fsys vfs.FS, dir string) error {
	s := &Store{cfg: Config{Dir: dir}, fs: fsys}
	err := s.checkUnreleased()
	if err == nil {
		_, err = s.readManifest()
	}
	if errors.Is(err, errNoManifest) {
		err = s.checkSnapshots()
	}
	if other, ok := errors.AsType[*FormatError](err); ok {
		return fmt.Errorf("%s: %w", dir, other)
	}
	return nil
}

// checkUnreleased rejects a directory of an unreleased format, which would otherwise look like one that has lost
// its manifest.
func (s *Store) checkUnreleased() error {
	names, _ := s.fs.List(s.cfg.Dir) // Open reports an unreadable directory
	if slices.Contains(names, unreleasedManifestFile) {
		return &FormatError{}
	}
	return nil
}

// checkSnapshots finds the format of a directory without a manifest, by opening its journal without writing.
func (s *Store) checkSnapshots() error {
	if names, _ := s.fs.List(s.cfg.segmentDir()); len(names) == 0 {
		return nil
	}
	opened, _, err := openDryRun(s.fs, Config{Dir: s.cfg.Dir, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	return opened.Close()
}
