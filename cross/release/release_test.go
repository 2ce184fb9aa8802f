package main

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"

	tools "cistern/cross/build"
)

func TestChooseParsesList(t *testing.T) {
	for list, want := range map[string]string{
		"all": strings.Join(names(), " "), "none": "",
		"linux_arm64,linux_armv6,linux_arm64": "linux_arm64 linux_armv6",
	} {
		chosen, err := choose(list)
		var got []string
		for _, c := range chosen {
			got = append(got, c.name)
		}
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("%q: got %v, %v; want %s", list, got, err, want)
		}
	}
	if _, err := choose("linux_armv5"); err == nil || !strings.Contains(err.Error(), "linux_armv6") {
		t.Errorf("an unknown target: got %v, want an error with all targets", err)
	}
}

func TestErrorsNameInvalidFlag(t *testing.T) {
	for want, args := range map[string][]string{
		"-targets:":    {"-targets", "windows"},
		"-prove:":      {"-prove", "windows"},
		`"now"`:        {"now"},
		`version "v1/`: {"-version", "v1/2"},
	} {
		if err := run(t.Context(), args); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %s", args, err, want)
		}
	}
}

func TestCheckVersion(t *testing.T) {
	for _, good := range []string{"v1.2.3", "1.0~rc1+x", "a17af78-dirty"} {
		if err := checkVersion(good); err != nil {
			t.Error(err)
		}
	}
	for _, bad := range []string{"", "../x", "-X", "a b", "v1\n", strings.Repeat("1", 101)} {
		if checkVersion(bad) == nil {
			t.Errorf("%q: got no error, want one", bad)
		}
	}
}

// elfFile writes the header of a static program for arm64, followed by texts like those that the linker adds.
func elfFile(t *testing.T, texts ...string) string {
	t.Helper()
	head := elf.Header64{Type: uint16(elf.ET_EXEC), Machine: uint16(elf.EM_AARCH64), Version: uint32(elf.EV_CURRENT)}
	copy(head.Ident[:], elf.ELFMAG)
	head.Ident[elf.EI_CLASS], head.Ident[elf.EI_DATA], head.Ident[elf.EI_VERSION] = byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT)
	var content bytes.Buffer
	if err := binary.Write(&content, binary.LittleEndian, head); err != nil {
		t.Fatal(err)
	}
	content.WriteString(strings.Join(texts, "\x00"))
	path := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(path, content.Bytes(), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestCheckRefusesWrongBinaries(t *testing.T) {
	program := elfFile(t, "v1.2.3", "c0ffee")
	good := target{name: "good", machine: elf.EM_AARCH64}
	source := tools.Source{Version: "v1.2.3", Commit: "c0ffee"}
	if size, err := check(good, program, source); err != nil || size < 64 {
		t.Errorf("got %d bytes, %v; want 64 or more", size, err)
	}
	for want, c := range map[string]struct {
		t target
		s tools.Source
	}{
		"built for":                 {target{name: "other", machine: elf.EM_ARM}, source},
		`does not contain "v1.2.4"`: {good, tools.Source{Version: "v1.2.4", Commit: "c0ffee"}},
		`does not contain "decaf"`:  {good, tools.Source{Version: "v1.2.3", Commit: "decaf"}},
		"want at most":              {target{name: "small", machine: elf.EM_AARCH64, bytesMax: 60}, source},
	} {
		if _, err := check(c.t, program, c.s); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %s", err, want)
		}
	}
	if err := checkELF(good, []byte("#!/bin/sh\n")); err == nil {
		t.Error("a script: got no error, want one")
	}
}

func TestCheckRefusesDynamicBinary(t *testing.T) {
	for _, p := range []string{"/bin/ls", "/usr/bin/env"} {
		content, err := os.ReadFile(p)
		if err != nil {
			continue
		}
		f, err := elf.Open(p)
		if err != nil {
			continue
		}
		defer f.Close()
		if err := checkELF(target{name: "here", machine: f.Machine}, content); err == nil || !strings.Contains(err.Error(), "not a static") {
			t.Errorf("%s: got %v, want an error", p, err)
		}
		return
	}
	t.Skip("neither ls nor env is an ELF file here")
}

func TestCopyTreeSkipsBuildAndGit(t *testing.T) {
	from, to := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	for _, name := range []string{"go.mod", ".git/HEAD", "build/cistern", "cross/build/doc.go"} {
		path := filepath.Join(from, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(name), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := copyTree(to, from); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{"go.mod": true, ".git": false, "build": false, "cross/build/doc.go": true} {
		if _, err := os.Stat(filepath.Join(to, name)); (err == nil) != want {
			t.Errorf("%s: got %v, want a copy: %v", name, err, want)
		}
	}
}

func TestCompareFilesReportsFirstDifference(t *testing.T) {
	dir := t.TempDir()
	file := func(name, content string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
		return path
	}
	a := file("a", "abcd")
	if err := compareFiles(a, file("b", "abcd")); err != nil {
		t.Error(err)
	}
	if err := compareFiles(a, file("c", "abxd")); err == nil || !strings.Contains(err.Error(), "byte 2") {
		t.Errorf("different bytes: got %v, want the position of the first one", err)
	}
	if err := compareFiles(a, file("d", "abc")); err == nil || !strings.Contains(err.Error(), "4 bytes and 3") {
		t.Errorf("different lengths: got %v, want both lengths", err)
	}
}
