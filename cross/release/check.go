package main

import (
	"bytes"
	"crypto/sha256"
	"debug/elf"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	tools "cistern/cross/build"
)

// check checks that a binary is static and for the target, and has the right version. It returns the size in
// bytes.
func check(t target, path string, s tools.Source) (int64, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	if err := checkELF(t, content); err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	for _, want := range []string{s.Version, s.Commit} {
		if !bytes.Contains(content, []byte(want)) {
			return 0, fmt.Errorf("%s: the binary does not contain %q: check that main.version and main.commit exist", path, want)
		}
	}
	size := int64(len(content))
	if t.bytesMax > 0 && size > t.bytesMax {
		return 0, fmt.Errorf("%s: %d bytes, want at most %d", path, size, t.bytesMax)
	}
	return size, nil
}

func checkELF(t target, content []byte) error {
	f, err := elf.NewFile(bytes.NewReader(content))
	if err != nil {
		return err
	}
	if f.Machine != t.machine {
		return fmt.Errorf("built for %v, want %v for %s", f.Machine, t.machine, t.name)
	}
	for _, p := range f.Progs {
		if p.Type == elf.PT_INTERP || p.Type == elf.PT_DYNAMIC {
			return fmt.Errorf("not a static binary: it has %v", p.Type)
		}
	}
	return nil
}

// writeSums writes SHA256SUMS, for sha256sum -c.
func writeSums(dir string, files []string) error {
	var b strings.Builder
	for _, path := range files {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		fmt.Fprintf(&b, "%x  %s\n", sha256.Sum256(content), filepath.Base(path))
	}
	return os.WriteFile(filepath.Join(dir, "SHA256SUMS"), []byte(b.String()), 0o644)
}
