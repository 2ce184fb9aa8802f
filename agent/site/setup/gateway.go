package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/host/privdrop"
	"cistern/agent/install/service"
	"cistern/agent/site"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/fault"
	"cistern/gossip/quorum"
	"cistern/segstore"
)

// Hooks connect a Gateway to the application that uses it. All of them must be set.
type Hooks struct {
	// Notef reports a step or a warning, as full sentences.
	Notef func(format string, args ...any)
	// Audit records an action in the audit log of the data directory. It is called with the permissions of the
	// gateway's user.
	Audit func(data, action string)
	// StartError combines the reasons why the gateway cannot start with a config file into one error.
	StartError func(file string, errs []error) error
}

// Gateway is the gateway on this host, whose files Init and Join change.
type Gateway struct {
	Service *service.Service // nil unless the gateway was installed from the package
	File    string           // its cistern.toml, which need not exist

	hooks    Hooks
	before   config.Config // may be incomplete
	running  *api.Document // nil if it is not running
	name     string        // before the change
	storedID string        // see storedSiteID
}

// Find returns the gateway whose local config is file, or is in the directory file. If file is "", it returns
// the gateway that was installed from the package, or else the one in the current directory.
func Find(ctx context.Context, file string, hooks Hooks) (*Gateway, error) {
	if info, err := os.Stat(file); err == nil && info.IsDir() {
		file = filepath.Join(file, config.MainFile)
	}
	if file != "" && filepath.Base(file) != config.MainFile {
		return nil, fault.WithHint(fault.Invalid.Errorf("--config is %s, but gateways share a file with another name", file),
			"specify a "+config.MainFile+"; it need not exist")
	}
	g := &Gateway{hooks: hooks, File: filepath.Join(filepath.Dir(file), config.MainFile)}
	s, err := service.Find()
	if absolute, _ := filepath.Abs(file); err == nil && (file == "" || absolute == s.ConfigFile()) {
		g.Service = s
		g.File = s.ConfigFile()
	} else if err != nil && !errors.Is(err, service.ErrNoPackage) {
		return nil, err
	}
	if g.Service != nil && os.Geteuid() != 0 {
		return nil, fault.WithHint(fmt.Errorf("only root can change %s", s.Dir), "run the command with sudo")
	}
	if g.Service != nil {
		if err := s.UseEnvironment(); err != nil {
			return nil, err
		}
	}
	if _, err := os.Stat(g.File); err == nil {
		g.before, _ = config.Load(g.File, config.DefaultOverlay(g.File)) // install checks the new files
	} else {
		g.before, _ = config.Load("", config.DefaultOverlay(g.File))
		if g.before.Gateway.Data == config.Default().Gateway.Data {
			g.before.Gateway.Data = g.Path(g.before.Gateway.Data)
		}
	}
	if err := g.InData(&g.before, func() error {
		g.name = datadir.Name(&g.before.Gateway)
		g.storedID = storedSiteID(&g.before)
		return nil
	}); err != nil {
		return nil, err
	}
	if socket, err := g.before.SocketPath(); err == nil && g.before.Gateway.Data != "" {
		g.running, _ = api.NewClient(socket).Status(ctx)
	}
	return g, nil
}

// InData calls f, which uses the data directory of c, with the permissions of the gateway's user. It returns
// a [*segstore.FormatError] instead if the directory has another format.
func (g *Gateway) InData(c *config.Config, f func() error) error {
	defer privdrop.Restore()()
	if err := service.GatewayUser(g.File, "", c).EnterDir(c.Gateway.Data); err != nil {
		return err
	}
	if err := segstore.CheckFormat(c.Gateway.Data); err != nil {
		return err
	}
	return f()
}

// Path returns the path of a file in the gateway's config directory.
func (g *Gateway) Path(name string) string { return filepath.Join(filepath.Dir(g.File), name) }

// read returns the content of a file in the gateway's config directory, or nil if it can't be read. It does
// not follow symlinks that lead out of the directory.
func (g *Gateway) read(name string) []byte {
	content, _ := service.ReadFile(filepath.Dir(g.File), name)
	return content
}

// siteID returns the ID of the site whose metadata the gateway has, or "".
func (g *Gateway) siteID() string {
	if g.running != nil && g.running.Site != nil {
		return g.running.Site.ID
	}
	return g.storedID
}

// storedSiteID returns the site ID that is stored in a stopped gateway's data directory, or "".
func storedSiteID(c *config.Config) string {
	r, _ := quorum.Inspect(filepath.Join(c.Gateway.Data, QuorumDir))
	return r.Site
}

// install validates the files together, then writes them and the address book. It returns the new config.
func (g *Gateway) install(name string, files map[string][]byte, book site.AddressBook) (c config.Config, err error) {
	if g.Service != nil {
		err = g.Service.Install(service.Change{Name: name, Files: files})
	} else {
		err = g.installInDir(files)
	}
	if err != nil {
		return c, fault.WithHint(err, "nothing was changed. Options specific to this gateway, such as other ports, go into "+g.Path(config.OverlayFile))
	}
	if c, err = config.Load(g.File, config.DefaultOverlay(g.File)); err != nil {
		return c, err
	}
	user := service.GatewayUser(g.File, "", &c)
	if user == nil {
		user = privdrop.Find(filepath.Dir(g.File))
	}
	if err := user.MakeDir(c.Gateway.Data); err != nil {
		return c, err
	}
	return c, g.InData(&c, func() error {
		g.hooks.Audit(c.Gateway.Data, strings.ReplaceAll(name, "-", "."))
		return book.Save(&c)
	})
}

// BackupSuffix is appended to the name of a file that installInDir has replaced.
const BackupSuffix = ".previous"

// installInDir is the equivalent of service.Service.Install for a gateway that was not installed from the
// package. The file names must not contain directories.
func (g *Gateway) installInDir(files map[string][]byte) error {
	dir, _ := filepath.Abs(filepath.Dir(g.File))
	_, err := service.Stage(dir, files, func(c config.Config, _ string) error {
		return g.InData(&c, func() error {
			if _, errs := check.Start(c); len(errs) > 0 {
				return g.hooks.StartError(g.File, errs)
			}
			return nil
		})
	})
	if err != nil {
		return err
	}
	err = atomicfile.MkdirAll(dir, 0o700)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool { return name == config.MainFile })
	for _, name := range append(names, config.MainFile) { // write the config after the files that it names
		if old := g.read(name); err == nil && old != nil && !bytes.Equal(old, files[name]) {
			err = atomicfile.WriteBytes(g.Path(name)+BackupSuffix, old)
		}
		if err == nil {
			err = atomicfile.WriteBytes(g.Path(name), files[name])
		}
	}
	return err
}

// Migration is what happens to the data of a standalone gateway when it becomes a member of a site.
type Migration struct {
	HasState       bool // its users and retained messages move to the site, and the sessions of its devices end
	MayHaveBacklog bool // its undrained records become orphaned logs
}

// Migration returns the effect of the new config c. It is zero unless the gateway has stored data while
// standalone.
func (g *Gateway) Migration(c *config.Config) Migration {
	if g.before.IsSite() {
		return Migration{}
	}
	if g.running == nil {
		_, err := os.Stat(filepath.Join(c.Gateway.Data, "lock"))
		hasRun := err == nil
		return Migration{HasState: hasRun, MayHaveBacklog: hasRun}
	}
	if !hasRecords(g.running) {
		return Migration{}
	}
	return Migration{HasState: true, MayHaveBacklog: g.running.BacklogTotal().Records > 0}
}

func hasRecords(d *api.Document) bool {
	return slices.ContainsFunc(d.Streams, func(s api.Stream) bool {
		return slices.ContainsFunc(s.Partitions, func(p api.Partition) bool { return p.HighWatermark > 0 })
	})
}

// siteTimeout is how long Restart waits for a gateway that is itself waiting for its site.
const siteTimeout = 5 * time.Second

// Installed is a change to the gateway's files, which takes effect at the next start.
type Installed struct {
	Config config.Config // the new local config
	change string        // the name under which the service keeps the previous files
}

// ErrManualStart means that systemd does not run the gateway, so the operator has to start it: see
// [Gateway.StartCommand].
var ErrManualStart = errors.New("the gateway has to be started manually")

// WasRunning reports whether the gateway was running when Find was called.
func (g *Gateway) WasRunning() bool { return g.running != nil }

// StartCommand returns the shell command that starts the gateway without systemd.
func (g *Gateway) StartCommand() string {
	if g.Service != nil {
		return g.Service.ManualStartCommand()
	}
	return "cistern run --config " + g.File
}

// Restart restarts the service, and returns a client for it. If the gateway does not start, Restart rolls the
// change back where possible, and says so in a hint. Without systemd it returns [ErrManualStart].
func (g *Gateway) Restart(ctx context.Context, in *Installed) (*api.Client, error) {
	if g.Service == nil {
		return nil, ErrManualStart
	}
	start := time.Now()
	switch err := g.Service.Restart(ctx, siteTimeout); {
	case errors.Is(err, service.ErrNoSystemd):
		return nil, ErrManualStart
	case err == nil:
		g.hooks.Notef("The gateway restarted in %s.", time.Since(start).Round(100*time.Millisecond))
	case ctx.Err() != nil:
		return nil, err
	case !errors.Is(err, service.ErrWaiting):
		return nil, g.undo(ctx, &in.Config, in.change, err)
	}
	socket, err := in.Config.SocketPath()
	return api.NewClient(socket), err
}

// undo rolls back a change after a failed start, and returns cause wrapped with the outcome. If the change
// has already made the gateway a site member, it is not rolled back: as a standalone gateway it would lack
// its retained messages, and the key of a new site would be lost.
func (g *Gateway) undo(ctx context.Context, conf *config.Config, change string, cause error) error {
	err := g.Service.Stop() // a running gateway locks the quorum's file
	id := ""
	err = errors.Join(err, g.InData(conf, func() error { id = storedSiteID(conf); return nil }))
	if !g.before.IsSite() && id != "" {
		_ = g.Service.Restart(ctx, siteTimeout) // most likely fails with cause again
		return fault.WithHint(fault.OutcomeUnknown.Wrap(cause), "it is a member of the site already, so it keeps the new files: see `sudo cistern status`")
	}
	if err = errors.Join(err, g.Service.Undo(change), g.Service.Restart(ctx, siteTimeout)); err != nil {
		return fault.WithHint(fault.OutcomeUnknown.Wrap(errors.Join(cause, err)), "it does not start with its previous files either: see `journalctl -u cistern`")
	}
	return fault.WithHint(cause, "the gateway runs with its previous files again")
}

// errOtherSite returns the error for a gateway that has to leave its previous site first.
func (g *Gateway) errOtherSite(problem string) error {
	leave := "stop it, run `cistern site remove --config " + g.File + "`"
	if g.Service != nil {
		leave = "run `sudo systemctl stop cistern && sudo cistern site remove`"
	}
	return fault.WithHint(errors.New(problem+"; nothing was changed"), leave+", and then repeat this command. Its records are kept")
}
