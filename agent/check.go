package agent

import (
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

	"cistern/agent/admin/basicauth"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health"
	"cistern/agent/host/listen"
	"cistern/agent/host/privdrop"
	"cistern/agent/site"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/drain/preflight"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/vfs"
)

// Check checks a configuration with its templates, certificates and password files. It returns an error if the gateway
// can't start with it, and warnings if it can, but devices can't connect or files are not safe.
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
	if warning := health.InputWarning(&c); warning != "" {
		warnings = append(warnings, warning)
	}
	if warning := health.ZoneWarning(&c.Uplink); warning != "" {
		warnings = append(warnings, warning)
	}
	warnings = slices.Concat(warnings, site.VIPWarnings(&c), exposedFiles(&c))
	if ignored := c.Ignored(); len(ignored) > 0 {
		warnings = append(warnings, api.OptionsIgnored.Warning().Title+": "+strings.Join(ignored, ", "))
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
	_, sourcesErr := a.newReaders(noAppender{})
	var keyErr error
	if c.IsSite() {
		_, keyErr = sitekey.Load(c.Site.KeyFile)
	}
	return warnings, errors.Join(routesErr, sourcesErr, a.newUpstream().CheckUplink(), keyErr)
}

// TryUpstream connects to the upstream of a configuration, which must have one, and reports what works there: see package
// preflight. Unlike Check and CheckStart it needs the uplink, so nothing that starts or changes a gateway may depend on it.
func TryUpstream(ctx context.Context, c config.Config) (preflight.Report, error) {
	a := New(c, "", slog.New(slog.DiscardHandler))
	a.instanceID = fmt.Sprintf("%08x", rand.Uint32()) // for the default MQTT client id, as long as a real one
	hasSite := func(store *segstore.Store) bool {
		has, err := (&site.Dir{Store: store}).HasSite()
		return has || err != nil
	}
	return a.newUpstream().TryUpstream(ctx, hasSite)
}

// exposedFiles returns warnings for secret files in [mqtt] and [kafka] that other users of this computer can read. These are
// not errors, since Mosquitto's files often have such permissions.
func exposedFiles(c *config.Config) (warnings []string) {
	uid := os.Getuid()
	if dataOwner, ok := privdrop.Of(c.Gateway.Data); ok && uid == 0 { // root checks for the service
		uid = dataOwner
	}
	note := func(file, danger string) {
		if warning := exposed(file, danger, uid); warning != "" {
			warnings = append(warnings, warning)
		}
	}
	note(c.MQTT.PasswordFile, "try passwords on its hashes")
	for _, l := range c.MQTT.Listeners {
		note(l.KeyFile, "pretend to be this gateway")
	}
	if c.Kafka.Address != "" {
		note(c.Kafka.KeyFile, "pretend to be this gateway")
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
	fileOwner, _ := privdrop.Of(file)
	dirOwner, _ := privdrop.Of(filepath.Dir(file))
	isGateways := fileOwner == uid || dirOwner == uid || sys.SameFile(filepath.Dir(file), config.PackageDir)
	if uid != 0 && !isGateways {
		hint = fmt.Sprintf("it belongs to another user, so give the gateway a copy (sudo install -m 600 -o %d %s COPY) and name that in the configuration", uid, sys.ShellQuote(file))
	}
	who := strings.Replace(sys.ExposedTo(info), "others", "other users of this computer", 1)
	return fmt.Sprintf("%s: %s can read it, and %s: %s", file, who, danger, hint)
}

// CheckStart checks whether the gateway can start on this computer: whether it can open the data folder, and listen on its
// addresses. It writes nothing to flash. running reports whether the gateway already runs. errs are all errors that a
// start would have.
func CheckStart(c config.Config) (running bool, errs []error) {
	a := New(c, "", slog.New(slog.DiscardHandler))
	running, err := a.checkStore()
	errs = []error{err, a.checkSocket()}
	if c.IsSite() {
		_, _, err := site.Host(&c)
		errs = append(errs, err)
	}
	// The service may have the capability for low ports, and only root can see which program has a port.
	taken, _ := privdrop.AsRoot(func() ([]error, error) { return listen.Try(&a.config, running), nil })
	return running, slices.DeleteFunc(append(errs, taken...), func(err error) bool { return err == nil })
}

// checkStore returns an error if the data folder can't be opened, if a stream has
// other partitions there, or if the file system is too full for a journal.
func (a *Agent) checkStore() (running bool, err error) {
	a.store, running, err = segstore.OpenDryRun(a.storeConfig())
	if err != nil {
		return running, err
	}
	defer a.store.Close()
	if !a.config.IsSite() {
		if err := a.dataDir().PrepareAlone(); err != nil {
			return running, err
		}
	}
	least := config.MinSegments*a.config.Internal.SegmentBytes - a.store.Stats().TotalBytes
	free, err := vfs.OS.Free(a.config.Gateway.Data)
	if err != nil || free >= least {
		return running, err
	}
	return running, &config.StartError{Key: "data in [gateway]", Err: fmt.Errorf("%s has %s free; the journal needs %s at least", a.config.Gateway.Data, human.Bytes(free), human.Bytes(least)),
		Hint: "make room there, or name a folder on another disk"}
}

// CheckOwner returns an error for each secret file that the owner of the data folder can't read. The gateway runs as
// this user. A check by root needs this, since root can read all files.
func CheckOwner(c *config.Config) []error {
	uid, ok := privdrop.Of(c.Gateway.Data)
	if os.Getuid() != 0 || !ok || uid == 0 {
		return nil
	}
	return checkReadable(uid, c.Secrets())
}

// checkReadable returns an error for each file that only another user than uid can read.
func checkReadable(uid int, secrets []string) (errs []error) {
	for _, file := range secrets {
		info, err := os.Stat(file)
		if has, ok := privdrop.Of(file); err == nil && ok && has != uid && info.Mode()&0o044 == 0 {
			name := privdrop.Name(uid)
			errs = append(errs, fmt.Errorf("%s belongs to %s, and the gateway, which runs as %s, can't read it: chown -h %s %s", file, privdrop.Name(has), name, name, sys.ShellQuote(file)))
		}
	}
	return errs
}

// checkSocket returns an error if the folder of the status socket is missing.
func (a *Agent) checkSocket() error {
	if _, err := newStatusServer(&a.config); err != nil || a.config.Status.Socket == "" {
		return err
	}
	if _, err := os.Stat(filepath.Dir(a.config.Status.Socket)); err != nil {
		return &config.StartError{Key: "socket in [status]", Err: err, Hint: "make that folder, or leave socket out"}
	}
	return nil
}

// noAppender stands for the ingest part, which a check does not open.
type noAppender struct{}

func (noAppender) Append(context.Context, metadata.PartitionID, *batch.Record, ingest.Completion, uint64) error {
	return ingest.ErrUnavailable
}

// CheckSettings checks a configuration with settings of the site.
func CheckSettings(c config.Config) error {
	_, err := Check(c)
	return errors.Join(err, c.DownlinkError())
}
