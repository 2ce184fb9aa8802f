package service

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/host/privdrop"
)

// commandVariables are the environment variables needed by the commands themselves or by the processes they
// start.
var commandVariables = []string{
	"PATH", "HOME", "USER", "SUDO_USER", "SUDO_UID", "XDG_CONFIG_HOME", "TMPDIR", "TZ", "LANG", "LC_ALL", "TERM", "NO_COLOR", "EDITOR", "VISUAL",
	"CISTERN_GATEWAY", "CISTERN_KEY_FILE", "CISTERN_OPERATOR_KEY", config.PackageRootEnv,
	"INVOCATION_ID", "NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC",
}

// UseEnvironment replaces root's environment with the service's, as set by Environment= and EnvironmentFile=
// in its unit. Checks then see what the service would see, and the site config, which the service can write,
// cannot refer to an administrator's secrets. Only commandVariables are preserved. It does nothing unless
// this process runs as root, and must be called with root privileges.
//
// It returns [privdrop.ErrNotRootOnly] if another user can modify an EnvironmentFile=, since root's child
// processes inherit these variables.
func (s *Service) UseEnvironment() error {
	if !privdrop.IsRoot() || s.uid == 0 {
		return nil
	}
	assignments := slices.Clone(s.unit["Environment"])
	for _, word := range s.unit["EnvironmentFile"] {
		path, optional := strings.CutPrefix(word, "-")
		more, err := readEnvironmentFile(s.Path(path))
		if optional && errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("EnvironmentFile= of %s: %w", Unit, err)
		}
		assignments = append(assignments, more...)
	}
	for _, assignment := range os.Environ() {
		if name, _, _ := strings.Cut(assignment, "="); !slices.Contains(commandVariables, name) {
			_ = os.Unsetenv(name) // can't fail on Linux
		}
	}
	for _, assignment := range assignments {
		if name, value, _ := strings.Cut(assignment, "="); !slices.Contains(commandVariables, name) {
			_ = os.Setenv(name, value) // systemd also ignores invalid names
		}
	}
	return nil
}

// EnvironmentFiles returns the paths in the unit's EnvironmentFile= settings.
func (s *Service) EnvironmentFiles() (paths []string) {
	for _, word := range s.unit["EnvironmentFile"] {
		paths = append(paths, s.Path(strings.TrimPrefix(word, "-")))
	}
	return paths
}

// Patterns for an assignment in an EnvironmentFile= and for the escapes in its value; see systemd.exec(5).
var (
	fileAssignment = regexp.MustCompile(`(?ms)^[ \t]*(\w+)[ \t]*=[ \t]*(?:'([^']*)'|"((?:[^"\\]|\\.)*)"|((?:[^\n\\]|\\.)*))`)
	quotedEscape   = regexp.MustCompile("\\\\(?:\n|([\"\\\\`$]))")
	bareEscape     = regexp.MustCompile(`\\(?:\n|(.))`)
)

// readEnvironmentFile returns the assignments of a file, each as NAME=VALUE.
func readEnvironmentFile(path string) (assignments []string, err error) {
	if err := privdrop.CheckRootOnly(path); err != nil {
		return nil, err
	}
	text, err := os.ReadFile(path)
	for _, m := range fileAssignment.FindAllStringSubmatch(string(text), -1) {
		name := m[1]
		singleQuoted := m[2]
		doubleQuoted := m[3]
		bare := strings.TrimSpace(m[4])
		assignments = append(assignments, name+"="+singleQuoted+quotedEscape.ReplaceAllString(doubleQuoted, "$1")+bareEscape.ReplaceAllString(bare, "$1"))
	}
	return assignments, err
}
