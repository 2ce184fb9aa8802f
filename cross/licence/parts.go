package licence

import (
	"context"
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
)

// Part is a module that is linked into a program, the standard library, or a library of the web page.
type Part struct {
	Path    string // npm/NAME for a package from npm
	Version string
	Sum     string // checksum from go.sum, in hex; "" for the standard library
	Terms   Terms
}

// Tool runs the go command in the source tree of a program, and returns its output.
type Tool func(ctx context.Context, args ...string) (string, error)

// Parts returns the modules in a program with their licences, sorted by path.
func Parts(ctx context.Context, program string, tool Tool) ([]Part, error) {
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		return nil, err
	}
	parts, err := modules(info)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	dirs, err := folders(ctx, tool, parts)
	if err != nil {
		return nil, err
	}
	for i := range parts {
		if parts[i].Terms, err = Read(dirs[parts[i].Path]); err != nil {
			return nil, fmt.Errorf("the licence of %s: %w", parts[i].Path, err)
		}
	}
	if info.Path != agent {
		return parts, nil
	}
	library, err := plotLibrary(ctx, tool)
	return append(parts, library), err
}

// agent is the program that has the web page.
const agent = "cistern/agent/cistern"

// plotLibrary returns uPlot, which is embedded with the web page.
func plotLibrary(ctx context.Context, tool Tool) (Part, error) {
	page, err := tool(ctx, "list", "-f", "{{.Dir}}", "cistern/agent/page")
	if err != nil {
		return Part{}, err
	}
	dir := filepath.Join(strings.TrimSpace(page), "files/uplot")
	script, err := os.ReadFile(filepath.Join(dir, "uPlot.iife.min.js"))
	if err != nil {
		return Part{}, err
	}
	_, version, _ := strings.Cut(string(script), "(v") // the first line is a comment with the version
	version, _, _ = strings.Cut(version, ")")
	terms, err := Read(dir)
	return Part{Path: "npm/uplot", Version: version, Terms: terms}, err
}

// standard is the path of the standard library in bills of materials.
const standard = "std"

// modules returns the parts that the build information lists, without licences.
func modules(info *debug.BuildInfo) ([]Part, error) {
	parts := []Part{{Path: standard, Version: strings.TrimPrefix(info.GoVersion, "go")}}
	for _, d := range info.Deps {
		if d.Replace != nil {
			d = d.Replace
		}
		h1, ok := strings.CutPrefix(d.Sum, "h1:")
		sum, err := base64.StdEncoding.DecodeString(h1)
		if err != nil || !ok || len(sum) != sha256.Size {
			return nil, fmt.Errorf("%s %s has no checksum from go.sum (%q): a program with a module from a local folder can't be released", d.Path, d.Version, d.Sum)
		}
		parts = append(parts, Part{Path: d.Path, Version: d.Version, Sum: fmt.Sprintf("%x", sum)})
	}
	slices.SortFunc(parts, func(a, b Part) int { return strings.Compare(a.Path, b.Path) })
	return parts, nil
}

// folders returns the source folder of each part, by path.
func folders(ctx context.Context, tool Tool, parts []Part) (map[string]string, error) {
	root, err := tool(ctx, "env", "GOROOT")
	if err != nil {
		return nil, err
	}
	dirs := map[string]string{standard: strings.TrimSpace(root)}
	args := []string{"list", "-m", "-f", "{{.Path}} {{.Dir}}"}
	for _, p := range parts {
		if p.Path != standard {
			args = append(args, p.Path)
		}
	}
	out, err := tool(ctx, args...)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(out) {
		path, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		dirs[path] = dir
	}
	return dirs, nil
}

// Merge adds those of more to parts that are missing there.
func Merge(parts, more []Part) []Part {
	for _, p := range more {
		if !slices.ContainsFunc(parts, func(q Part) bool { return q.Path == p.Path && q.Version == p.Version }) {
			parts = append(parts, p)
		}
	}
	return parts
}

// Texts returns the full licences of Cistern and its parts. They must be distributed with the program.
func Texts(version string, own Terms, parts []Part) []byte {
	var s strings.Builder
	fmt.Fprintf(&s, "cistern %s is under %s:\n\n%s\n", version, own.ID, own.Text)
	for _, p := range parts {
		s.WriteString(Section(fmt.Sprintf("%s %s (%s)", p.Path, p.Version, p.Terms.ID), p.Terms.Text))
	}
	return []byte(s.String())
}

// Section formats a title and a licence.
func Section(title, text string) string {
	return fmt.Sprintf("\n%s\n%s\n\n%s\n", strings.Repeat("=", 80), title, text)
}
