package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/gossip/base/sys"

	"cistern/agent/admin"
	"cistern/agent/admin/basicauth"
	"cistern/agent/bridges"
	"cistern/agent/config"
	"cistern/agent/health"
	"cistern/agent/host/listen"
	"cistern/agent/host/privdrop"
	"cistern/agent/site"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/drain/preflight"
	"cistern/gossip/base/fault"
	"cistern/gossip/transport/sitekey"
	"cistern/segstore"
)

// Check validates a config along with its templates, certificates and password files. It returns an error if
// the gateway cannot start with it. It returns warnings if the gateway can start, but devices could not
// connect or files are not adequately protected.
func Check(c config.Config) (warnings []string, err error) {
	a := New(c, "", slog.New(slog.DiscardHandler))
	if c.MQTT.PasswordFile != "" {
		v, err := users.Watch(c.MQTT.PasswordFile)
		if err != nil {
			return nil, err
		}
		if problem := v.Problem(); problem != nil {
			warnings = append(warnings, problem.Error())
		}
	}
	warnings = slices.Concat(warnings, health.ConfigFaults(&c), site.VIPWarnings(&c), exposedFiles(&c))
	if ignored := c.Ignored(); len(ignored) > 0 {
		warnings = append(warnings, "the site config has options that this version does not know: "+strings.Join(ignored, ", "))
	}
	if _, err := openACLs(&c.MQTT); err != nil {
		return nil, err
	}
	listeners := map[string]*certs.Server{c.Kafka.Address: &c.Kafka.Server}
	for i := range c.MQTT.Listeners {
		listeners[c.MQTT.Listeners[i].Address] = &c.MQTT.Listeners[i].Server
	}
	if files := c.Status.Files; files.CertFile != "" {
		if _, err := basicauth.Open(files); err != nil {
			return nil, fmt.Errorf("status http: %w", err)
		}
	}
	for address, s := range listeners {
		if address == "" || s.CertFile == "" {
			continue
		}
		if _, err := s.Open().Certificate(); err != nil {
			return nil, fmt.Errorf("the listener %s: %w", address, err)
		}
	}
	_, routesErr := a.newRouter()
	upstream := a.newUpstream()
	_, bridgesErr := bridges.New(bridges.Config{File: &a.config, Credentials: &a.credentials, Uplink: upstream, Logger: a.log})
	var keyErr error
	if c.IsSite() {
		_, keyErr = sitekey.Load(c.Site.KeyFile)
	}
	return warnings, errors.Join(routesErr, bridgesErr, upstream.CheckUplink(), keyErr)
}

// TryUpstream connects to the upstream in c, which must configure one, and reports what works; see package
// preflight. Unlike Check and CheckStart it needs a working uplink, so starting or reconfiguring a gateway
// must never depend on it.
func TryUpstream(ctx context.Context, c config.Config) (preflight.Report, error) {
	a := New(c, "", slog.New(slog.DiscardHandler))
	a.instanceID = fmt.Sprintf("%08x", rand.Uint32()) // for the default MQTT client ID; same length as a real one
	return a.newUpstream().TryUpstream(ctx)
}

// exposedFiles returns warnings for secret files in [mqtt] and [kafka] that other users on this host can
// read. They are not errors because Mosquitto's files often have such permissions.
func exposedFiles(c *config.Config) (warnings []string) {
	uid := os.Getuid()
	if dataOwner, ok := privdrop.OwnerOf(c.Gateway.Data); ok && uid == 0 { // root checks on behalf of the service user
		uid = dataOwner
	}
	check := func(file, danger string) {
		if warning := exposed(file, danger, uid); warning != "" {
			warnings = append(warnings, warning)
		}
	}
	check(c.MQTT.PasswordFile, "try passwords on its hashes")
	for _, l := range c.MQTT.Listeners {
		check(l.KeyFile, "pretend to be this gateway")
	}
	if c.Kafka.Address != "" {
		check(c.Kafka.KeyFile, "pretend to be this gateway")
	}
	return warnings
}

// exposed returns a warning if others can read a file. uid is the user that the gateway runs as.
func exposed(file, danger string, uid int) string {
	info, err := os.Stat(file)
	if err != nil || !sys.IsExposed(info) {
		return ""
	}
	hint := sys.ProtectCommand(file)
	fileOwner, _ := privdrop.OwnerOf(file)
	dirOwner, _ := privdrop.OwnerOf(filepath.Dir(file))
	ownedByGateway := fileOwner == uid || dirOwner == uid || sys.SameFile(filepath.Dir(file), config.PackageDir)
	if uid != 0 && !ownedByGateway {
		hint = fmt.Sprintf("it belongs to another user, so give the gateway a copy (sudo install -m 600 -o %d %s COPY) and use that in the local config", uid, sys.ShellQuote(file))
	}
	who := strings.Replace(sys.ExposedTo(info), "others", "other users of this host", 1)
	return fmt.Sprintf("%s: %s can read it, and %s: %s", file, who, danger, hint)
}

// CheckStart checks whether the gateway can start on this host, that is, open the data directory and listen
// on its addresses. It leaves nothing on disk. running reports whether the gateway is already running, and
// errs lists every error that a start would hit.
func CheckStart(c config.Config) (running bool, errs []error) {
	a := New(c, "", slog.New(slog.DiscardHandler))
	running, err := a.checkStore()
	errs = []error{err, a.checkSocket(err == nil)}
	if c.IsSite() {
		_, _, err := site.Host(&c)
		errs = append(errs, err)
	}
	// The service may have the capability to bind low ports, and only root can see which process owns a port.
	listenErrs, _ := privdrop.AsRoot(func() ([]error, error) { return listen.Try(&a.config, running), nil })
	return running, slices.DeleteFunc(append(errs, listenErrs...), func(err error) bool { return err == nil })
}

// checkStore returns an error if the data directory cannot be opened, if a stream stored there has a
// different partition count, or if the file system is too small or lacks a feature.
func (a *Agent) checkStore() (running bool, err error) {
	a.store, running, err = segstore.OpenDryRun(a.storeConfig())
	if err != nil {
		return running, err
	}
	defer a.store.Close()
	if !a.config.IsSite() {
		if err := a.dataDir().PrepareStandalone(); err != nil {
			return running, err
		}
	}
	return running, cmp.Or(a.checkDiskSize(), tryFiles(a.config.Gateway.Data))
}

// CheckOwner returns an error for each secret file that is unreadable by the owner of the data directory, the
// user that the gateway runs as. It is needed when the check runs as root, who can read every file.
func CheckOwner(c *config.Config) []error {
	uid, ok := privdrop.OwnerOf(c.Gateway.Data)
	if os.Getuid() != 0 || !ok || uid == 0 {
		return nil
	}
	return checkReadable(uid, c.Secrets())
}

// checkReadable returns an error for each file that is readable only by a user other than uid.
func checkReadable(uid int, secrets []string) (errs []error) {
	for _, file := range secrets {
		info, err := os.Stat(file)
		has, ok := privdrop.OwnerOf(file)
		if err != nil || !ok {
			continue
		}
		if ownerOnly := info.Mode()&0o044 == 0; ownerOnly && has != uid {
			name := privdrop.Name(uid)
			errs = append(errs, fmt.Errorf("%s belongs to %s, and the gateway, which runs as %s, can't read it: chown -h %s %s", file, privdrop.Name(has), name, name, sys.ShellQuote(file)))
		}
	}
	return errs
}

// checkSocket returns an error if the status socket can't be created. If the data directory is not usable, its error
// is not repeated for a socket in it.
func (a *Agent) checkSocket(dataIsUsable bool) error {
	s, err := newStatusServer(&a.config)
	if err != nil {
		return err
	}
	if a.config.Status.Socket == "" && !dataIsUsable {
		return nil
	}
	dir := filepath.Dir(s.Socket)
	if _, err := os.Stat(dir); err != nil && a.config.Status.Socket != "" {
		return fault.WithHint(fmt.Errorf("socket in [status]: %w", err), "create that directory, or omit socket")
	}
	return listen.Explain("", admin.TrySocket(s.Socket, probePath(dir)))
}

// CheckSiteConfig validates a config that has a site config applied to it.
func CheckSiteConfig(c config.Config) error {
	_, err := Check(c)
	return err
}
