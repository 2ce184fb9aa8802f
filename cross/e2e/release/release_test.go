//go:build verify

package release

import (
	"debug/elf"
	"encoding/json"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
)

const (
	version = "9.8.7"
	prefix  = root + "/build/release/cistern_" + version + "_"
)

func TestRelease(t *testing.T) {
	shell(t, root, "make release VERSION="+version)
	t.Run("signature", checkSignature)
	t.Run("programs", checkBinaries)
	t.Run("licenses", checkLicenses)
	t.Run("images", checkImages)
	t.Run("reproducible", checkReproducible)
}

// checkSignature runs the commands of the guide.
func checkSignature(t *testing.T) {
	commands := regexp.MustCompile(`(?m)^\$ ((?:ssh-keygen -Y|sha256sum) .*)`).FindAllStringSubmatch(read(t, root+"/docs/guides/install.md"), -1)
	if len(commands) != 2 {
		t.Fatalf("got %q in the guide, want ssh-keygen and sha256sum", commands)
	}
	dir := filepath.Dir(prefix)
	out := shell(t, dir, commands[0][1]+"\n"+commands[1][1])
	const packages, archives, images = 3, 6, 3
	if got, want := strings.Count(out, ": OK"), packages+2*archives+images; got != want { // each archive has an SBOM
		t.Errorf("got %d files with a checksum, want %d:\n%s", got, want, out)
	}
}

// checkBinaries runs each binary on the oldest CPU that it supports.
func checkBinaries(t *testing.T) {
	for arch, emulator := range map[string]string{
		"armv6": "qemu-arm-static -cpu arm1176", "armv7": "qemu-arm-static -cpu cortex-a7",
		"arm64": "qemu-aarch64-static -cpu cortex-a53", "amd64": "qemu-x86_64-static -cpu qemu64",
	} {
		dir := t.TempDir()
		shell(t, ".", "tar -xf "+prefix+"linux_"+arch+".tar.gz -C "+dir)
		got := shell(t, dir, "GODEBUG=asyncpreemptoff=1 "+emulator+" cistern version") // see check_arm in .ci/checks
		if want := "cistern " + version + " (" + shell(t, root, "git rev-parse HEAD")[:12] + ")"; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %s", arch, got, want)
		}
		program := read(t, dir+"/cistern")
		f, err := elf.NewFile(strings.NewReader(program))
		if err != nil || slices.ContainsFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP || p.Type == elf.PT_DYNAMIC }) {
			t.Fatalf("%s: not a static binary: %v", arch, err)
		}
	}
}

// allowedLicenses matches the texts of Apache-2.0, BSD, EPL-2.0, MIT and MPL-2.0. These allow distribution
// with Cistern.
var allowedLicenses = regexp.MustCompile(`(?i)Apache License\s+Version 2.0|Redistribution and use in source and binary forms|` +
	`Eclipse Public License - v 2.0|Permission is hereby granted, free of charge|Mozilla Public License,? Version 2.0`)

// checkLicenses checks that the archive has an allowed license for each module in the SBOM.
func checkLicenses(t *testing.T) {
	var sbom struct {
		Components []struct{ Name, Version string }
	}
	if err := json.Unmarshal([]byte(read(t, prefix+"linux_armv6.cdx.json")), &sbom); err != nil || len(sbom.Components) < 20 {
		t.Fatalf("got %d components, %v; want 20 or more", len(sbom.Components), err)
	}
	texts := shell(t, ".", "tar -xOf "+prefix+"linux_armv6.tar.gz licenses.txt")
	for _, c := range sbom.Components {
		_, text, _ := strings.Cut(texts, strings.TrimPrefix(c.Name+" ", "std ")+c.Version+" ========")
		text, _, _ = strings.Cut(text, "\n======== ")
		if !allowedLicenses.MatchString(text) {
			t.Errorf("%s: licenses.txt has no license that is known to allow its distribution: %.200q", c.Name, text)
		}
	}
}

// checkImages checks that each image contains the released binary. The images themselves are tested in
// cross/e2e/container.
func checkImages(t *testing.T) {
	for _, arch := range []string{"armv7", "arm64", "amd64"} {
		dir := t.TempDir()
		shell(t, ".", "tar -xf "+prefix+"image_"+arch+".tar.gz -C "+dir+"; tar -xf "+prefix+"linux_"+arch+".tar.gz -C "+dir)
		shell(t, dir, "grep -q '/cistern:"+version+"\"' manifest.json; tar -xOf *.tar usr/bin/cistern | cmp - cistern")
	}
}

// checkReproducible rebuilds a package in another directory with an empty cache.
func checkReproducible(t *testing.T) {
	dir := t.TempDir()
	shell(t, root, "tar -c --exclude=./build . | tar -x --touch -C "+dir)
	shell(t, dir, "GOCACHE=$PWD/build/cache make deb ARCH="+runtime.GOARCH+" VERSION="+version)
	deb := prefix + runtime.GOARCH + ".deb"
	if read(t, deb) != read(t, dir+"/build/deb/"+filepath.Base(deb)) {
		t.Error("the second package differs")
	}
}
