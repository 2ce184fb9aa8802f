package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/agent/install/service"
	"cistern/agent/site"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/quorum"
)

// localGateway is the gateway on this machine, whose files site init --install and site join change.
type localGateway struct {
	service  *service.Service // nil if the gateway is not the package's
	file     string           // its cistern.toml, which need not exist
	before   config.Config    // may be incomplete
	running  *api.Document    // nil if it does not run
	name     string           // before the change
	storedID string           // see storedSiteID
}

// findLocalGateway returns the gateway of the flag --config. Without the flag it returns the package's, or else that in
// the current folder.
func findLocalGateway(ctx context.Context, file string) (*localGateway, error) {
	if info, err := os.Stat(file); err == nil && info.IsDir() {
		file = filepath.Join(file, config.MainFile)
	}
	if file != "" && filepath.Base(file) != config.MainFile {
		return nil, usageError("name a "+config.MainFile+"; it need not exist", "--config is %s, but gateways share a file with another name", file)
	}
	g := &localGateway{file: filepath.Join(filepath.Dir(file), config.MainFile)}
	s, err := service.Find()
	if absolute, _ := filepath.Abs(file); err == nil && (file == "" || absolute == s.ConfigFile()) {
		g.service, g.file = s, s.ConfigFile()
	} else if err != nil && !errors.Is(err, service.ErrNoPackage) {
		return nil, err
	}
	if g.service != nil && os.Geteuid() != 0 {
		return nil, withHint(fmt.Errorf("only root can change %s", s.Folder), "run the command with sudo")
	}
	if g.service != nil {
		if err := s.UseEnvironment(); err != nil {
			return nil, err
		}
	}
	if _, err := os.Stat(g.file); err == nil {
		g.before, _ = config.Load(g.file, config.DefaultOverlay(g.file)) // install checks the new files
	} else {
		g.before, _ = config.Load("", config.DefaultOverlay(g.file))
		if g.before.Gateway.Data == config.Default().Gateway.Data {
			g.before.Gateway.Data = g.path(g.before.Gateway.Data)
		}
	}
	if err := g.inData(&g.before, func() error {
		g.name, g.storedID = agent.Name(&g.before.Gateway), storedSiteID(&g.before)
		return nil
	}); err != nil {
		return nil, err
	}
	if socket, err := g.before.SocketPath(); err == nil && g.before.Gateway.Data != "" {
		g.running, _ = api.NewClient(socket).Status(ctx)
	}
	return g, nil
}

// inData calls f, which uses the data directory of c, with the permissions of the gateway's user.
func (g *localGateway) inData(c *config.Config, f func() error) error {
	defer privdrop.Restore()()
	if err := gatewayUser(g.file, "", c).EnterDir(c.Gateway.Data); err != nil {
		return err
	}
	return f()
}

func (g *localGateway) path(name string) string { return filepath.Join(filepath.Dir(g.file), name) }

// read returns a file of the gateway's folder, or nil if it can't be read. It follows no link that leads out of the folder.
func (g *localGateway) read(name string) []byte {
	content, _ := service.ReadFile(filepath.Dir(g.file), name)
	return content
}

// siteID returns the id of the site whose metadata the gateway has, or "".
func (g *localGateway) siteID() string {
	if g.running != nil && g.running.Site != nil {
		return g.running.Site.ID
	}
	return g.storedID
}

// storedSiteID returns the id of the site in the data folder of a stopped gateway, or "".
func storedSiteID(c *config.Config) string {
	r, _ := quorum.Inspect(filepath.Join(c.Gateway.Data, quorumFolder))
	return r.Site
}

// errOtherSite returns the error for a gateway that has to forget its site first.
func (g *localGateway) errOtherSite(problem string) error {
	forget := "stop it, run `cistern site remove --config " + g.file + "`"
	if g.service != nil {
		forget = "run `sudo systemctl stop cistern && sudo cistern site remove`"
	}
	return withHint(errors.New(problem+"; nothing was changed"), forget+", and then this command again. Its records are kept")
}

// install checks the files as a whole, and writes them and the memory. It returns the new configuration.
func (g *localGateway) install(cmd *cobra.Command, name string, files map[string][]byte, memory site.Memory) (c config.Config, err error) {
	if g.service != nil {
		err = g.service.Install(service.Change{Name: name, Files: files})
	} else {
		err = g.installInFolder(files)
	}
	if err != nil {
		return c, withHint(err, "nothing was changed. Keys of this gateway alone, such as other ports, go into "+g.path(config.OverlayFile))
	}
	if c, err = config.Load(g.file, config.DefaultOverlay(g.file)); err != nil {
		return c, err
	}
	user := gatewayUser(g.file, "", &c)
	if user == nil {
		user = privdrop.Find(filepath.Dir(g.file))
	}
	if err := user.MakeDir(c.Gateway.Data); err != nil {
		return c, err
	}
	return c, g.inData(&c, func() error {
		auditOffline(cmd, c.Gateway.Data, strings.ReplaceAll(name, "-", "."), nil)
		return memory.Save(&c)
	})
}

// formerSuffix ends the name of a file that installInFolder has replaced.
const formerSuffix = ".former"

// installInFolder is service.Service.Install for a gateway without the package. The names have no folders.
func (g *localGateway) installInFolder(files map[string][]byte) error {
	folder, _ := filepath.Abs(filepath.Dir(g.file))
	_, err := service.Stage(folder, files, func(c config.Config, _ string) error {
		return g.inData(&c, func() error {
			if _, errs := agent.CheckStart(c); len(errs) > 0 {
				return startError(g.file, errs)
			}
			return nil
		})
	})
	if err != nil {
		return err
	}
	err = atomicfile.MkdirAll(folder, 0o700)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool { return name == config.MainFile })
	for _, name := range append(names, config.MainFile) { // the configuration after the files that it names
		if old := g.read(name); err == nil && old != nil && !bytes.Equal(old, files[name]) {
			err = atomicfile.WriteBytes(g.path(name)+formerSuffix, old)
		}
		if err == nil {
			err = atomicfile.WriteBytes(g.path(name), files[name])
		}
	}
	return err
}

// printConsequences prints the fate of the records and sessions of a gateway that was on its own.
func (g *localGateway) printConsequences(out io.Writer, c *config.Config) {
	_, neverRan := os.Stat(filepath.Join(c.Gateway.Data, "lock"))
	if g.before.IsSite() || g.running == nil && neverRan != nil || g.running != nil && !hasRecords(g.running) {
		return
	}
	writeLine(out, "Users and retained messages go to the site. Sessions of devices end: they subscribe again.")
	if g.running == nil || g.running.BacklogTotal().Records > 0 {
		writeLine(out, "The gateway begins new logs: %s", recordsNotice)
	}
}

func hasRecords(d *api.Document) bool {
	return slices.ContainsFunc(d.Streams, func(s api.Stream) bool {
		return slices.ContainsFunc(s.Partitions, func(p api.Partition) bool { return p.HighWatermark > 0 })
	})
}

// sitePatience is how long restart waits for a gateway that waits for its site.
const sitePatience = 5 * time.Second

// restart restarts the service, and returns a client for it. If the gateway does not start, restart undoes the change with
// this name. Without systemd it prints the command that starts the gateway and the text then, and returns nil, nil.
func (g *localGateway) restart(c *cobra.Command, conf *config.Config, change, then string) (*api.Client, error) {
	out, began := c.OutOrStdout(), time.Now()
	start, err := "cistern run --config "+g.file, service.ErrNoSystemd
	if g.service != nil {
		start, err = g.service.StartByHand(), g.service.Restart(c.Context(), sitePatience)
	}
	switch {
	case errors.Is(err, service.ErrNoSystemd) && g.running != nil:
		return nil, writeLine(out, "Stop the gateway, and start it again: `%s`. Then %s.", start, then)
	case errors.Is(err, service.ErrNoSystemd):
		return nil, writeLine(out, "Start the gateway: `%s`. Then %s.", start, then)
	case err == nil:
		writeLine(out, "The gateway has restarted in %s.", time.Since(began).Round(100*time.Millisecond))
	case c.Context().Err() != nil:
		return nil, err
	case !errors.Is(err, service.ErrWaiting):
		return nil, g.undo(c.Context(), conf, change, err)
	}
	socket, err := conf.SocketPath()
	return api.NewClient(socket), err
}

// undo undoes a change after a failed start, and returns cause with the result. A gateway that has become a member by the change
// keeps it: on its own again it would lack its retained messages, and a new site's key would be gone.
func (g *localGateway) undo(ctx context.Context, conf *config.Config, change string, cause error) error {
	err := g.service.Stop() // it locks the quorum's file
	id := ""
	err = errors.Join(err, g.inData(conf, func() error { id = storedSiteID(conf); return nil }))
	if !g.before.IsSite() && id != "" {
		_ = g.service.Restart(ctx, sitePatience) // most likely fails with cause again
		return withHint(cause, "it is a member of the site already, so it keeps the new files: see `sudo cistern status`")
	}
	if err = errors.Join(err, g.service.Undo(change), g.service.Restart(ctx, sitePatience)); err != nil {
		return withHint(errors.Join(cause, err), "it does not start with its former files either: see `journalctl -u cistern`")
	}
	return withHint(cause, "the gateway runs with its former files again")
}
