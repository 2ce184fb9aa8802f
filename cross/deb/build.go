package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	tools "cistern/cross/build"
	"cistern/cross/licence"
)

// arch is an architecture.
type arch struct {
	name string   // in Debian
	env  []string // for the go command
}

// arches are the supported architectures. armhf means ARMv7 in Debian and ARMv6 on Raspberry Pi OS. Programs
// for ARMv6 run on both.
var arches = []arch{
	{"armhf", []string{"GOOS=linux", "GOARCH=arm", "GOARM=6"}},
	{"arm64", []string{"GOOS=linux", "GOARCH=arm64", "GOARM64=v8.0"}},
	{"amd64", []string{"GOOS=linux", "GOARCH=amd64", "GOAMD64=v1"}},
}

// names returns the names of all architectures.
func names() (all []string) {
	for _, a := range arches {
		all = append(all, a.name)
	}
	return all
}

// choose returns the architectures in a comma-separated list, or all if it is empty.
func choose(list string) ([]arch, error) {
	if list == "" {
		return arches, nil
	}
	var chosen []arch
	for _, name := range strings.Split(list, ",") {
		i := slices.IndexFunc(arches, func(a arch) bool { return a.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown architecture %q: use %s", name, strings.Join(names(), ", "))
		}
		chosen = append(chosen, arches[i])
	}
	return chosen, nil
}

const nfpmPackage = "github.com/goreleaser/nfpm/v2/cmd/nfpm"

// build makes packages of one version.
type build struct {
	source  tools.Source
	version string // in Debian's format
	out     string // folder of the packages
	work    string // folder of intermediate files, in out
}

// newBuild builds nfpm, and makes the manual pages and completions for all packages.
func newBuild(ctx context.Context, version, out string) (*build, error) {
	source, err := tools.FindSource(ctx, version)
	if err != nil {
		return nil, err
	}
	if out, err = filepath.Abs(out); err != nil {
		return nil, err
	}
	b := &build{source: source, out: out, work: filepath.Join(out, "work")}
	if b.version, err = debianVersion(source.Version, source.Seconds); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(b.work, 0o755); err != nil {
		return nil, err
	}
	if err := b.run(ctx, filepath.Join(source.Root, "cross", "deb", "nfpm"), []string{"GOWORK=off"}, "go", "build", "-o", b.nfpm(), nfpmPackage); err != nil {
		return nil, err
	}
	return b, b.docs(ctx)
}

func (b *build) nfpm() string          { return filepath.Join(b.work, "nfpm") }
func (b *build) docsFolder() string    { return filepath.Join(b.work, "docs") }
func (b *build) program(a arch) string { return filepath.Join(b.work, a.name, "cistern") }
func (b *build) licencesFile(a arch) string {
	return filepath.Join(b.work, a.name, "licences.txt")
}

// packageFile returns the path of a file in the folder package, whose files are copied into packages.
func (b *build) packageFile(n string) string {
	return filepath.Join(b.source.Root, "cross", "deb", "package", n)
}

// docs makes manual pages and completions. It first deletes the old ones, because a command may have been
// removed.
func (b *build) docs(ctx context.Context) error {
	if err := os.RemoveAll(b.docsFolder()); err != nil {
		return err
	}
	writer := filepath.Join(b.work, "docs-writer")
	if err := b.source.Build(ctx, nil, writer, tools.Agent, "-tags=docs"); err != nil {
		return err
	}
	if err := b.run(ctx, b.source.Root, []string{b.epoch()}, writer, "docs", b.docsFolder()); err != nil {
		return err
	}
	return b.compressPages()
}

// pack makes the package for an architecture and returns its path.
func (b *build) pack(ctx context.Context, a arch) (string, error) {
	if err := b.source.Build(ctx, a.env, b.program(a), tools.Agent); err != nil {
		return "", err
	}
	if err := b.licences(ctx, a); err != nil {
		return "", err
	}
	recipe, err := b.recipe(a)
	if err != nil {
		return "", err
	}
	path := filepath.Join(b.work, a.name, "nfpm.yaml")
	if err := os.WriteFile(path, recipe, 0o644); err != nil {
		return "", err
	}
	deb := filepath.Join(b.out, fmt.Sprintf("cistern_%s_%s.deb", b.version, a.name))
	return deb, b.run(ctx, b.work, []string{b.epoch()}, b.nfpm(), "package", "--packager", "deb", "--config", path, "--target", deb)
}

// licences writes the file with the licences of all modules that are linked into the program.
func (b *build) licences(ctx context.Context, a arch) error {
	own, err := licence.Read(b.source.Root)
	if err != nil {
		return err
	}
	parts, err := licence.Parts(ctx, b.program(a), b.source.Go)
	if err != nil {
		return err
	}
	return os.WriteFile(b.licencesFile(a), licence.Texts(b.source.Version, own, parts), 0o644)
}

// epoch returns an environment variable that makes tools use the commit's time as the current time.
func (b *build) epoch() string { return fmt.Sprint("SOURCE_DATE_EPOCH=", b.source.Seconds) }

// run runs a tool. An error contains the tool's output.
func (b *build) run(ctx context.Context, dir string, env []string, name string, args ...string) error {
	_, err := tools.Run(ctx, dir, env, name, args...)
	return err
}
