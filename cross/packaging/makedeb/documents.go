package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// documents is the directory in which nfpm.yaml and .goreleaser.yaml expect the generated files.
const documents = "build/documents"

// writeDocuments writes the man pages, the shell completions and the licenses.
func writeDocuments(version string) error {
	if err := os.RemoveAll(documents); err != nil {
		return err
	}
	// With the host's own settings, this reuses what other commands have compiled.
	if _, err := runGo(nil, "run", "-tags", "docs", "-ldflags="+linkerFlags(version), gateway, "docs", documents); err != nil {
		return err
	}
	pages, _ := filepath.Glob(documents + "/man?/*") // the pattern is valid
	for _, page := range pages {
		if err := compress(page); err != nil {
			return err
		}
	}
	text, err := licenses(version)
	if err != nil {
		return err
	}
	return os.WriteFile(documents+"/licenses.txt", text, 0o644)
}

// compress replaces a file as gzip would.
func compress(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, _ = w.Write(text) // Close returns the error
	return errors.Join(w.Close(), os.WriteFile(file+".gz", compressed.Bytes(), 0o644), os.Remove(file))
}

// licenses returns the licenses of Cistern, Go and the web UI's library, and of each module that is linked for
// some operating system.
func licenses(version string) ([]byte, error) {
	goEnv, err := runGo(nil, "env", "GOVERSION", "GOROOT")
	if err != nil {
		return nil, err
	}
	var modules []string // each is NAME|DIRECTORY
	for _, system := range []string{"linux", "darwin", "windows"} {
		const format = `{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}}|{{.Dir}}{{end}}{{end}}`
		list, err := runGo(slices.Concat(neutral, targets["amd64"], []string{"GOOS=" + system}), "list", "-deps", "-f", format, gateway)
		if err != nil {
			return nil, err
		}
		modules = append(modules, strings.Split(list, "\n")...)
	}
	slices.Sort(modules)
	own := []string{"cistern " + version + "|.", strings.Replace(goEnv, "\n", "|", 1), "uPlot|agent/admin/webui/files/uplot"}
	var all []byte
	for _, component := range slices.Concat(own, slices.Compact(modules)) {
		name, dir, _ := strings.Cut(component, "|")
		text, err := readLicense(dir)
		if err != nil {
			return nil, fmt.Errorf("%s can't be distributed: %w", name, err)
		}
		all = fmt.Appendf(all, "\n======== %s ========\n\n%s", name, text)
	}
	return all, nil
}

var licenseFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice)`)

// readLicense returns the text of the license files in a directory.
func readLicense(dir string) (all []byte, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if e.IsDir() || !licenseFile.MatchString(e.Name()) || filepath.Ext(e.Name()) == ".go" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		all = append(all, text...)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s has no license", dir)
	}
	return all, nil
}
