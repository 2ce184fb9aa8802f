package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/listen"
	"cistern/agent/host/privdrop"
	"cistern/agent/host/process"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/retry"
)

// Unit is the name of the service.
const Unit = "cistern.service"

// Errors that callers turn into a next step for the operator.
var (
	ErrNoPackage = errors.New("the cistern package is not installed on this host")
	ErrNoSystemd = errors.New("systemd is not running")
	ErrWaiting   = errors.New("the gateway is waiting for its site")
)

// Service is the installed service.
type Service struct {
	Dir  string // /etc/cistern
	User string // the user that the service runs as

	root     string // "/", except in tests
	unit     unit
	uid, gid int
	groups   []int

	hasSystemd bool // systemd has responded
}

// Find returns the installed service, or [ErrNoPackage]. Any user may call it. Tests select a different root
// directory with the environment variable config.PackageRootEnv.
func Find() (*Service, error) {
	s := &Service{root: cmp.Or(os.Getenv(config.PackageRootEnv), "/")}
	s.Dir = s.Path(config.PackageDir)
	var err error
	// A drop-in may be readable only by root.
	if s.unit, err = privdrop.AsRoot(func() (unit, error) { return readUnit(s.root, Unit) }); err != nil {
		return nil, err
	}
	if _, err := os.Stat(s.Dir); len(s.unit) == 0 || err != nil {
		return nil, ErrNoPackage
	}
	s.User = cmp.Or(s.unit.last("User"), "root")
	u, err := user.Lookup(s.User)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoPackage, err)
	}
	s.uid, _ = strconv.Atoi(u.Uid)
	s.gid, _ = strconv.Atoi(u.Gid)
	if g, err := user.LookupGroup(s.unit.last("Group")); err == nil {
		s.gid, _ = strconv.Atoi(g.Gid)
	}
	ids, _ := u.GroupIds()
	for _, name := range s.unit["SupplementaryGroups"] {
		if g, err := user.LookupGroup(name); err == nil {
			ids = append(ids, g.Gid)
		}
	}
	for _, id := range ids {
		if gid, err := strconv.Atoi(id); err == nil {
			s.groups = append(s.groups, gid)
		}
	}
	return s, nil
}

// Owner returns the service user, with the groups that the unit gives it.
func (s *Service) Owner() *privdrop.User {
	return &privdrop.User{UID: s.uid, GID: s.gid, Groups: s.groups}
}

// AsUser calls f with the service user's permissions if this process runs as root; see privdrop.User.Do. All
// access to the data directory must go through it.
func (s *Service) AsUser(f func() error) error { return s.Owner().Do(f) }

// removeData removes a file from the data directory if it exists.
func (s *Service) removeData(path string) error {
	return s.AsUser(func() error { return os.RemoveAll(path) })
}

// Path returns the location of a system path such as /etc/mosquitto. It only differs from path in tests.
func (s *Service) Path(path string) string { return filepath.Join(s.root, path) }

// ConfigFile returns the path of the service's cistern.toml.
func (s *Service) ConfigFile() string { return filepath.Join(s.Dir, config.MainFile) }

// Load reads the service's configuration with its overlay.
func (s *Service) Load() (config.Config, error) {
	return config.Load(s.ConfigFile(), config.DefaultOverlay(s.ConfigFile()))
}

// Client returns a client for the running gateway. It also works if the configuration has errors.
func (s *Service) Client() (*api.Client, error) {
	c, err := s.Load()
	if c.Gateway.Data == "" {
		return nil, err
	}
	socket, err := c.SocketPath()
	return api.NewClient(socket), err
}

// HasSystemd reports whether systemd is running on this host and systemctl can reach it, which is not the
// case in a chroot.
func (s *Service) HasSystemd() bool {
	if !s.hasSystemd && exists(s.Path("/run/systemd/system")) {
		out, _ := s.Systemctl("show", "--property=ActiveState", Unit)
		s.hasSystemd = strings.Contains(out, "ActiveState=")
	}
	return s.hasSystemd
}

// Systemctl runs systemctl, and returns its output. Without a running systemd only enable, disable and is-enabled work.
func (s *Service) Systemctl(args ...string) (string, error) {
	out, err := privdrop.AsRoot(exec.Command("systemctl", args...).CombinedOutput)
	text := strings.TrimSpace(string(out))
	if err != nil {
		return text, fmt.Errorf("systemctl %s: %s", strings.Join(args, " "), cmp.Or(text, err.Error()))
	}
	return text, nil
}

// setEnabled enables or disables a unit. When systemd is not running, systemctl may be missing or a stub, so
// setEnabled then also updates the unit's symlink directly.
func (s *Service) setEnabled(unit string, enabled bool) error {
	_, err := s.Systemctl(map[bool]string{true: "enable", false: "disable"}[enabled], unit)
	if s.HasSystemd() {
		return err
	}
	link := s.Path("/etc/systemd/system/multi-user.target.wants/" + unit)
	if !enabled {
		return os.RemoveAll(link)
	}
	if file := s.Path("/lib/systemd/system/" + unit); exists(file) && !exists(link) {
		return errors.Join(atomicfile.MkdirAll(filepath.Dir(link), 0o755), os.Symlink(file, link))
	}
	return nil
}

// State is the state of a unit.
type State struct {
	Active string // such as active, activating, inactive or failed; "" without systemd
	Exited bool   // it failed, and systemd may be about to restart it
	PID    int    // 0 without a process
	Reason string // why the last start failed, as reported by the gateway; may span several lines
}

// State returns the state of a unit. Any user may call it.
func (s *Service) State(unit string) (state State) {
	if !s.HasSystemd() {
		return state
	}
	out, _ := s.Systemctl("show", "--property=ActiveState,SubState,MainPID,StatusText", unit)
	values := map[string]string{}
	for line := range strings.SplitSeq(out, "\n") {
		key, value, _ := strings.Cut(line, "=")
		values[key] = value
	}
	state.Active = values["ActiveState"]
	state.Reason = strings.ReplaceAll(values["StatusText"], process.StatusLineBreak, "\n")
	state.Exited = state.Active == "failed" || values["SubState"] == "auto-restart"
	state.PID, _ = strconv.Atoi(values["MainPID"])
	return state
}

const (
	pollInterval = 100 * time.Millisecond
	startTimeout = 5 * time.Minute // allows for opening the journal on a slow disk
)

// Restart enables the service, starts or restarts it, and waits until devices can connect. If the gateway
// exits, the error gives its reason.
//
// A gateway in a site needs the other gateways before it accepts devices. If it is still not ready the given
// duration after it first responded, Restart returns [ErrWaiting] and leaves it running. Without systemd,
// Restart only enables the service and returns [ErrNoSystemd], and the next step is [Service.ManualStartCommand].
func (s *Service) Restart(ctx context.Context, siteTimeout time.Duration) error {
	err := s.setEnabled(Unit, true)
	if !s.HasSystemd() {
		return ErrNoSystemd
	}
	if err != nil {
		return err
	}
	if err := s.Stop(); err != nil {
		return err
	}
	if c, _ := s.Load(); c.Gateway.Data != "" && exists(filepath.Join(c.Gateway.Data, listen.TakenFile)) {
		s.yieldPorts(&c) // clears the recorded address: an operator is starting the gateway, even if it is the first start since boot
	}
	if _, err := s.Systemctl("start", "--no-block", Unit); err != nil {
		return err
	}
	return s.await(ctx, siteTimeout)
}

// yieldPorts makes the gateway yield its ports to other processes until it has started once.
func (s *Service) yieldPorts(c *config.Config) {
	// Without a data directory it yields them anyway.
	_ = s.AsUser(func() error { return atomicfile.WriteBytes(filepath.Join(c.Gateway.Data, listen.TakenFile), nil) })
}

// Stop stops the service and clears its failed state. It requires systemd.
func (s *Service) Stop() error {
	_, err := s.Systemctl("stop", Unit)
	_, _ = s.Systemctl("reset-failed", Unit) // fails for a unit that is not loaded
	return err
}

// await waits for the service to start. It returns the same errors as Restart.
func (s *Service) await(ctx context.Context, siteTimeout time.Duration) error {
	c, _ := s.Load() // the gateway reports any errors
	socket, _ := c.SocketPath()
	start := time.Now()
	responded := time.Time{}
	for {
		switch state := s.State(Unit); {
		case state.Active == "active":
			return nil
		case state.Exited:
			return fmt.Errorf("the gateway has not started: %s", cmp.Or(state.Reason, "`journalctl -u cistern` shows why"))
		case !responded.IsZero() && time.Since(responded) >= siteTimeout:
			return ErrWaiting
		case responded.IsZero() && time.Since(start) > startTimeout:
			return fmt.Errorf("the gateway has not started within %s: see `journalctl -u cistern`", startTimeout)
		case responded.IsZero() && c.IsSite():
			if _, err := api.NewClient(socket).Status(ctx); err == nil {
				responded = time.Now()
			}
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			return context.Cause(ctx)
		}
	}
}

// ManualStartCommand returns the command that starts the gateway without systemd. The gateway switches to the
// service user itself.
func (s *Service) ManualStartCommand() string {
	return "sudo cistern run --config " + s.ConfigFile()
}
