package rig

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// BuildCommit compiles the gateway of an earlier commit of this clone, and returns the path of its binary. commit is a
// full hash, which the binary reports in its version. The binary stays in ~/.cache/cistern, so it is compiled only once.
func BuildCommit(ctx context.Context, commit string) (string, error) {
	if _, err := command("git", "-C", root(), "cat-file", "-e", commit); err != nil {
		return "", fmt.Errorf("this needs a clone with commit %s; if it is shallow, run `git fetch --unshallow`: %w", commit, err)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	binary := filepath.Join(cache, "cistern", "cistern-"+commit)
	if _, err := os.Stat(binary); err == nil {
		return binary, nil
	}
	if err := os.MkdirAll(filepath.Dir(binary), 0o755); err != nil {
		return "", err
	}
	source, err := os.MkdirTemp(filepath.Dir(binary), "source-") // on the same file system, for the rename
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(source)
	archive := filepath.Join(source, "source.tar")
	if _, err := command("git", "-C", root(), "archive", "--output", archive, commit); err != nil {
		return "", err
	}
	if _, err := command("tar", "-C", source, "-xf", archive); err != nil {
		return "", err
	}
	compile := exec.CommandContext(ctx, "go", "build", "-C", source, "-buildvcs=false",
		"-ldflags=-s -w -X cistern/agent/cli.commit="+commit, "-o", "cistern", "./agent/cistern")
	compile.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := compile.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build of commit %s: %w\n%s", commit, err, out)
	}
	return binary, os.Rename(filepath.Join(source, "cistern"), binary)
}
