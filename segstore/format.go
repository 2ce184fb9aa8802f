package segstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"cistern/segstore/vfs"
)

// Format is the number of the format of a whole data folder: journal, tables, raft.db, settings and all other files. The
// witness has it. README.md has the rules for raising it.
const Format = 3

// formatMin is the oldest format that this version reads.
const formatMin = 1

// FormatError means that a data folder has a format that this version can't read. It matches ErrFormat.
type FormatError struct {
	Format int    // of the folder
	Writer string // the version that has used the folder last; "" if it is not known
}

func (e *FormatError) Error() string {
	text := fmt.Sprintf("this version can't read data of format %d (its own is %d)", e.Format, Format)
	if e.Writer == "" {
		return text + ": the version that wrote the folder can open it"
	}
	return fmt.Sprintf("%s: Cistern %.80s wrote the folder, and can open it", text, e.Writer)
}

// Is makes errors.Is true for ErrFormat.
func (e *FormatError) Is(target error) bool { return target == ErrFormat }

// CheckFormat returns an error that matches ErrFormat if this version can't read the data folder dir: a *FormatError if the
// witness has another format. It changes nothing. A folder that is new or can't be read is no error: Open reports it.
func CheckFormat(dir string) error { return checkFormat(vfs.OS, dir) }

// Exists reports whether a store was opened in a folder before.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, witnessFile))
	return err == nil
}

func checkFormat(fsys vfs.FS, dir string) error {
	s := &Store{cfg: Config{Dir: dir}, fs: fsys}
	if _, err := s.readWitness(); errors.Is(err, ErrFormat) {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if err := checkOldFiles(fsys, dir); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	return nil
}

// checkOldFiles returns ErrFormat for the files of versions before 0.9.0, whose witness looks like that of 0.9.0. They have state
// and records that the journal lacks, so ignoring them would lose data. Open reports a directory that can't be read.
func checkOldFiles(fsys vfs.FS, dir string) error {
	if names, _ := fsys.List(dir); slices.Contains(names, "meta.db") {
		return fmt.Errorf("meta.db: %w", ErrFormat)
	}
	if names, _ := fsys.List(filepath.Join(dir, "quarantine")); len(names) > 0 {
		return fmt.Errorf("quarantine/%s: %w; or move the directory quarantine away, to discard its rejected records", names[0], ErrFormat)
	}
	return nil
}
