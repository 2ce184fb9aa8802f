package build

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// Source is the source tree and its version.
type Source struct {
	Root    string
	Version string
	Commit  string
	// Seconds is the commit's time, in Unix seconds. All files in a package have it.
	Seconds int64
}

// FindSource finds the source tree that has the working directory, and reads version, commit and time from git. version, if
// not empty, and SOURCE_DATE_EPOCH take precedence.
func FindSource(ctx context.Context, version string) (Source, error) {
	root, err := Run(ctx, "", nil, "go", "list", "-m", "-f", "{{.Dir}}", "cistern")
	if err != nil {
		return Source{}, fmt.Errorf("run this in Cistern's source tree: %w", err)
	}
	s := Source{Root: strings.TrimSpace(root), Version: version, Commit: "unknown"}
	if out, err := Run(ctx, s.Root, nil, "git", "log", "-1", "--format=%H %ct"); err == nil {
		commit, seconds, _ := strings.Cut(strings.TrimSpace(out), " ")
		s.Commit = commit
		if s.Seconds, err = strconv.ParseInt(seconds, 10, 64); err != nil {
			return Source{}, fmt.Errorf("git log: %w", err)
		}
	} else if errors.Is(err, context.Canceled) {
		return Source{}, err
	}
	if s.Version == "" {
		s.Version = "dev"
		if out, err := Run(ctx, s.Root, nil, "git", "describe", "--tags", "--always", "--dirty"); err == nil {
			s.Version = strings.TrimSpace(out)
		}
	}
	if e := os.Getenv("SOURCE_DATE_EPOCH"); e != "" {
		n, err := strconv.ParseInt(e, 10, 64)
		if err != nil {
			return Source{}, fmt.Errorf("SOURCE_DATE_EPOCH=%q: not a number of seconds", e)
		}
		s.Seconds = n
	}
	return s, nil
}

// Go runs the go command in the source tree and returns its output. It ignores build settings of the
// environment, so that a released program is the same from every computer. GOFLAGS must not be empty: the go
// command would use the flags of `go env -w`.
func (s Source) Go(ctx context.Context, args ...string) (string, error) {
	return s.goFor(ctx, nil, args...)
}

// goFor is Go with additional environment variables, like those of another platform.
func (s Source) goFor(ctx context.Context, env []string, args ...string) (string, error) {
	clean := []string{"CGO_ENABLED=0", "GOFLAGS=-buildvcs=false", "GOWORK=off", "GOEXPERIMENT=", "GOFIPS140=off", "GOOS=", "GOARCH="}
	return Run(ctx, s.Root, append(clean, env...), "go", args...)
}

// Agent is the package of the agent.
const Agent = "./agent/cistern"

// Build compiles a program for a release into the file path: static, stripped, and the same bytes from any
// folder. env selects the platform, as in GOOS=linux. The default is this computer's.
func (s Source) Build(ctx context.Context, env []string, path, program string, flags ...string) error {
	args := append([]string{"build", "-trimpath", "-ldflags=" + s.linkerFlags()}, flags...)
	_, err := s.goFor(ctx, env, append(args, "-o", path, program)...)
	return err
}

// linkerFlags omit the tables for debuggers, and set the version.
func (s Source) linkerFlags() string {
	return "-s -w -X main.version=" + s.Version + " -X main.commit=" + s.Commit
}

// Run runs a program in a folder, with additional environment variables, and returns its output. An error has all its output.
func Run(ctx context.Context, dir string, env []string, name string, args ...string) (string, error) {
	var problem strings.Builder
	c := exec.CommandContext(ctx, name, args...)
	c.Dir, c.Env, c.Stderr = dir, append(os.Environ(), env...), &problem
	out, err := c.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s%s", filepath.Base(name), args[0], err, out, &problem)
	}
	return string(out), nil
}
