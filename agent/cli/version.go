package cli

import (
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
)

// version and commit are set by make and the release build (-ldflags "-X cistern/agent/cli.version=... -X
// cistern/agent/cli.commit=..."): see cross/packaging/version. The default is for a plain go build. Go
// could record the commit of a git clone, but then a build without a clone would differ.
var version, commit = "0.10.0+dev", ""

const versionHelp = `Version prints the version of this binary, its commit if known, and the
platform.

    $ cistern version
`

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "print the version",
		Long:  versionHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			return printf(c, "cistern %s %s/%s %s\n", fullVersion(), runtime.GOOS, runtime.GOARCH, runtime.Version())
		},
	}
}

// fullVersion returns the version, and the commit if it is known.
func fullVersion() string {
	c := commit
	if info, ok := debug.ReadBuildInfo(); ok && c == "" {
		c = recordedCommit(info)
	}
	if len(c) < shownCommit {
		return version
	}
	return version + " (" + c[:shownCommit] + ")"
}

// shownCommit is the length of an abbreviated commit, in characters.
const shownCommit = 12

func recordedCommit(info *debug.BuildInfo) string {
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			return s.Value
		}
	}
	return ""
}
