// Command release makes the files of a release in build/release: a static binary and a bill of materials
// (CycloneDX) for each platform, the licences of all modules, and SHA256SUMS.
//
// Builds are reproducible: they depend on the source and the Go version only. To check this, the command
// compiles each binary a second time, in another folder and with an empty cache, and compares the bytes.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"cistern/cross/build"
	"cistern/cross/licence"
)

func main() { build.Command("release", run) }

func run(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("release", flag.ContinueOnError)
	out := f.String("out", "build/release", "the `folder` for the files")
	version := f.String("version", "", "the `version` (default: git describe)")
	only := f.String("targets", "all", "the targets to build: all, or a `list` of "+strings.Join(names(), ","))
	prove := f.String("prove", "all", "the targets to build twice, to check that the bytes are the same: all, none, or a `list`")
	if err := f.Parse(args); err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; see -help", f.Arg(0))
	}
	chosen, err := choose(*only)
	if err != nil {
		return fmt.Errorf("-targets: %w", err)
	}
	checked, err := choose(*prove)
	if err != nil {
		return fmt.Errorf("-prove: %w", err)
	}
	source, err := build.FindSource(ctx, *version)
	if err != nil {
		return err
	}
	if err := checkVersion(source.Version); err != nil {
		return err
	}
	b, err := newBuilder(source)
	if err != nil {
		return err
	}
	defer b.close()
	return b.release(ctx, *out, chosen, checked)
}

// release writes the files of the chosen targets to the folder out. Then it checks that the builds of the
// targets in checked are reproducible.
func (b *builder) release(ctx context.Context, out string, chosen, checked []target) error {
	out, err := filepath.Abs(out)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	var files []string
	var all bill
	for _, t := range chosen {
		binary := filepath.Join(out, b.name(t))
		if err := b.compile(ctx, t, binary); err != nil {
			return err
		}
		bom, err := b.bill(ctx, t, binary)
		if err != nil {
			return err
		}
		if err := writeJSON(binary+".cdx.json", bom.cycloneDX()); err != nil {
			return err
		}
		all.add(bom)
		files = append(files, binary, binary+".cdx.json")
		size, err := check(t, binary, b.source)
		if err != nil {
			return err
		}
		fmt.Printf("%-44s %6.2f MB  %d modules\n", filepath.Base(binary), float64(size)/1e6, len(bom.parts))
	}
	licences := filepath.Join(out, "cistern_"+b.source.Version+"_licences.txt")
	if err := os.WriteFile(licences, licence.Texts(all.version, all.terms, all.parts), 0o644); err != nil {
		return err
	}
	if err := writeSums(out, append(files, licences)); err != nil {
		return err
	}
	return b.checkReproducible(ctx, out, both(chosen, checked))
}
