package service

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/host/listen"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/sys"
)

// Check runs check.Start with the service user's permissions, taking the unit's sandbox into account. It
// must be called as root or as the service user.
func (s *Service) Check(c config.Config) (running bool, errs []error) { return s.check(c, "") }

// check is like Check but skips the files in the directory staged, which Install makes readable to the
// service user.
func (s *Service) check(c config.Config, staged string) (running bool, errs []error) {
	defer privdrop.Restore()()
	if err := s.Owner().EnterDir(c.Gateway.Data); err != nil {
		return false, []error{err}
	}
	for _, f := range c.Files() {
		if staged == "" || !isWithin(f.Path, staged) {
			errs = append(errs, s.checkFile(&c, f))
		}
	}
	errs = append(errs, s.checkDir("data in [gateway]", c.Gateway.Data))
	if c.Status.Socket != "" {
		errs = append(errs, s.checkDir("socket in [status]", filepath.Dir(c.Status.Socket)))
	}
	running, others := check.Start(c)
	if uid, exists := privdrop.OwnerOf(c.Gateway.Data); !exists || uid != s.uid { // systemd fixes the owner, or checkDir suggests the fix
		others = slices.DeleteFunc(others, func(err error) bool {
			_, isFile := errors.AsType[*fs.PathError](err)
			return isFile && errors.Is(err, fs.ErrPermission)
		})
	}
	errs = slices.Concat(errs, s.checkLowPorts(&c), s.explainMosquitto(&c, others))
	return running, slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// explainMosquitto collapses the errors for ports used by a Mosquitto into one. It also reports a Mosquitto
// that will only start at the next boot.
func (s *Service) explainMosquitto(c *config.Config, errs []error) (all []error) {
	enabled := listen.CheckMosquitto(s.root, c)
	var running error
	for _, err := range errs {
		start, isStart := errors.AsType[*fault.Hinted](err)
		if !isStart || !listen.IsTakenByMosquitto(err) {
			all = append(all, err)
			continue
		}
		start.Hint = listen.MosquittoHint
		running = cmp.Or(running, err)
	}
	return append(all, cmp.Or(running, enabled))
}

// checkFile returns an error if the service can't read a file.
func (s *Service) checkFile(c *config.Config, f config.File) error {
	path, _ := filepath.Abs(f.Path)
	group := sys.GroupName(s.gid)
	quoted := sys.ShellQuote(path)
	hint := fmt.Sprintf("`sudo install -g %s -m 640 %s %s/`, and name this copy", group, quoted, s.Dir)
	problem := s.unreachableReason(path)
	if problem == "" && sys.CheckRead(path) != nil {
		problem = "the user " + s.User + " may not read it"
	}
	if problem == "" {
		return nil
	}
	switch {
	case isWithin(path, c.Gateway.Data): // it may be a symlink, so do not tell root to copy it
		hint = "remove it, and send the file again with `cistern config set`"
	case filepath.Dir(resolve(path)) == s.Dir:
		hint = fmt.Sprintf("`sudo chown root:%s %s && sudo chmod 640 %[2]s`", group, quoted)
	}
	return fault.WithHint(fmt.Errorf("%s: the service can't read %s: %s", f.Key, path, problem), hint)
}

// unreachableReason returns the reason the service cannot reach path, or "".
func (s *Service) unreachableReason(path string) string {
	for _, p := range []string{path, resolve(path)} {
		if dir, setting := s.findHidden(p); dir != "" {
			return fmt.Sprintf("its sandbox hides %s (%s)", dir, setting)
		}
		blocked := ""
		for dir := filepath.Dir(p); dir != filepath.Dir(dir) && !canEnter(dir); dir = filepath.Dir(dir) {
			if exists(dir) {
				blocked = dir
			}
		}
		if blocked != "" {
			return fmt.Sprintf("the user %s may not enter %s", s.User, blocked)
		}
	}
	return ""
}

// findHidden returns the directory that the sandbox hides path in, and the unit setting responsible. Both are
// "" if path is visible.
func (s *Service) findHidden(path string) (dir, setting string) {
	if s.isListed(path, "BindPaths", "BindReadOnlyPaths") {
		return "", ""
	}
	for setting, dirs := range map[string][]string{"ProtectHome": {"/home", "/root", "/run/user"}, "PrivateTmp": {"/tmp", "/var/tmp"}} {
		for _, dir := range dirs {
			if (s.unit.isOn(setting) || s.unit.last(setting) == "tmpfs") && isWithin(path, s.Path(dir)) {
				return dir, setting
			}
		}
	}
	return "", ""
}

// isListed reports whether one of the given unit settings lists path or a parent directory.
func (s *Service) isListed(path string, settings ...string) bool {
	bases := map[string]string{"StateDirectory": "/var/lib/", "RuntimeDirectory": "/run/"}
	for _, setting := range settings {
		for _, word := range s.unit[setting] {
			parts := strings.Split(strings.TrimLeft(word, "-+"), ":") // a bind mount may be SOURCE:TARGET
			dir := s.Path(bases[setting] + parts[min(1, len(parts)-1)])
			if isWithin(path, dir) || isWithin(path, resolve(dir)) {
				return true
			}
		}
	}
	return false
}

// checkDir returns an error if the service cannot write to dir.
func (s *Service) checkDir(key, dir string) error {
	dir, _ = filepath.Abs(dir)
	if s.isListed(resolve(dir), "StateDirectory", "RuntimeDirectory") { // systemd creates these and sets their owner
		if s.HasSystemd() || !exists(dir) {
			return nil
		}
	}
	fail := func(problem, hint string) error {
		return fault.WithHint(fmt.Errorf("%s: the service can't write to %s: %s", key, dir, problem), hint)
	}
	if problem := s.unreachableReason(dir); problem != "" {
		return fail(problem, "use a directory elsewhere, such as "+config.PackageData)
	}
	var problems, hints []string
	existing := dir
	for !exists(existing) {
		existing = filepath.Dir(existing)
	}
	readOnly := s.unit.last("ProtectSystem") == "strict" && !s.isListed(resolve(dir), "ReadWritePaths", "BindPaths", "StateDirectory", "RuntimeDirectory")
	quoted := sys.ShellQuote(dir)
	if sys.CheckCreate(existing) != nil || (readOnly && existing != dir) {
		problems = append(problems, "it must exist and belong to the user "+s.User)
		hints = append(hints, fmt.Sprintf("sudo mkdir -p %s && sudo chown -R %s: %[1]s", quoted, s.User))
	} else if lock := filepath.Join(dir, "lock"); exists(lock) && sys.CheckWrite(lock) != nil {
		problems = append(problems, "its files belong to a user other than "+s.User)
		hints = append(hints, fmt.Sprintf("sudo chown -R %s: %s", s.User, quoted))
	}
	if readOnly {
		problems = append(problems, "it is read-only in the sandbox (ProtectSystem)")
		hints = append(hints, dropInCommand(filepath.Base(dir)+"-directory.conf", "[Service]\nReadWritePaths="+dir+"\n"))
	}
	if len(problems) == 0 {
		return nil
	}
	return fail(strings.Join(problems, "; "), "`"+strings.Join(hints, " && ")+"`")
}

const dropInDir = "/etc/systemd/system/" + Unit + ".d"

// dropInCommand returns a command that adds a drop-in to the unit.
func dropInCommand(name, text string) string {
	return fmt.Sprintf("sudo mkdir -p %s && printf '%s' | sudo tee -a %[1]s/%[3]s && sudo systemctl daemon-reload",
		dropInDir, strings.ReplaceAll(text, "\n", `\n`), name)
}

// The drop-in that allows ports below 1024. It disables PrivateUsers because the capability has no effect in
// a user namespace.
const (
	lowPortsFile = "low-ports.conf"
	lowPorts     = "[Service]\nPrivateUsers=no\nCapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n"
)

var errLowPort = errors.New("the service may not open such a low port")

// checkLowPorts returns an error for each privileged port, unless the unit allows binding to them.
func (s *Service) checkLowPorts(c *config.Config) (errs []error) {
	if s.uid == 0 || (slices.Contains(s.unit["AmbientCapabilities"], "CAP_NET_BIND_SERVICE") && !s.unit.isOn("PrivateUsers")) {
		return nil
	}
	first := 1024
	if text, err := os.ReadFile(s.Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")); err == nil {
		first, _ = strconv.Atoi(strings.TrimSpace(string(text)))
	}
	for _, a := range listen.WithWebUI(c) {
		_, port, _ := net.SplitHostPort(a.HostPort)
		if n, _ := strconv.Atoi(port); n > 0 && n < first {
			errs = append(errs, fault.WithHint(fmt.Errorf("%s: %s: %w", a.Key, a.HostPort, errLowPort),
				fmt.Sprintf("use port %d or higher, or allow it: `%s`", first, dropInCommand(lowPortsFile, lowPorts))))
		}
	}
	return errs
}

// allowLowPorts adds or removes the drop-in for ports below 1024.
func (s *Service) allowLowPorts(allow bool) error {
	path := s.Path(dropInDir + "/" + lowPortsFile)
	err := os.RemoveAll(path)
	if allow {
		err = errors.Join(atomicfile.MkdirAll(filepath.Dir(path), 0o755), atomicfile.WriteBytes(path, []byte(lowPorts)), os.Chmod(path, 0o644))
	}
	if err == nil && s.HasSystemd() {
		_, err = s.Systemctl("daemon-reload")
	}
	return err
}

// resolve resolves the symlinks in path, whose last elements need not exist. It only reads names, so it is
// safe to do as root.
func resolve(path string) string {
	if real, err := privdrop.AsRoot(func() (string, error) { return filepath.EvalSymlinks(path) }); err == nil {
		return real
	}
	if path == filepath.Dir(path) {
		return path
	}
	return filepath.Join(resolve(filepath.Dir(path)), filepath.Base(path))
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// isWithin reports whether path is dir or inside it.
func isWithin(path, dir string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}

// canEnter reports whether this process may look up names in a directory.
func canEnter(dir string) bool { return exists(dir + "/.") }
