// Package check finds out what would happen if a gateway started with a config, without starting it. Nothing here
// needs the gateway to be stopped.
package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/agent/access"
	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/bridges"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/health"
	"cistern/agent/host/listen"
	"cistern/agent/host/privdrop"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/agent/uplink"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/drain/preflight"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/sys"
	"cistern/gossip/transport/sitekey"
	"cistern/segstore"
)

var discard = slog.New(slog.DiscardHandler)

// Config validates a config along with its templates, certificates and password files. It returns an error if
// the gateway cannot start with it. It returns warnings if the gateway can start, but devices could not
// connect, rules have no effect, or files are not adequately protected.
func Config(c config.Config) (warnings []string, err error) {
	c.Gateway.Name = datadir.Name(&c.Gateway)
	if warnings, err = validate(c); err != nil {
		return warnings, err
	}
	return append(warnings, unknownUsers(&c, func() ([]string, bool) { return storedUsers(&c) })...), nil
}

// validate is the part of Config that does not open the data directory.
func validate(c config.Config) (warnings []string, err error) {
	if c.MQTT.PasswordFile != "" {
		v, err := users.Watch(c.MQTT.PasswordFile)
		if err != nil {
			return nil, err
		}
		if problem := v.Problem(); problem != nil {
			warnings = append(warnings, problem.Error())
		}
	}
	warnings = slices.Concat(warnings, health.ConfigFaults(&c), site.VIPWarnings(&c), access.ExposedFiles(&c))
	if ignored := c.Ignored(); len(ignored) > 0 {
		warnings = append(warnings, "the site config has options that this version does not know: "+strings.Join(ignored, ", "))
	}
	if _, err := access.OpenACLs(&c.MQTT); err != nil {
		return nil, err
	}
	listeners := map[string]*certs.Server{c.Kafka.Address: &c.Kafka.Server}
	for i := range c.MQTT.Listeners {
		listeners[c.MQTT.Listeners[i].Address] = &c.MQTT.Listeners[i].Server
	}
	if c.Status.CertFile != "" {
		listeners[c.Status.HTTP] = &certs.Server{CertFile: c.Status.CertFile, KeyFile: c.Status.KeyFile}
	}
	for address, s := range listeners {
		if address == "" || s.CertFile == "" {
			continue
		}
		if _, err := s.Open().Certificate(); err != nil {
			return nil, fmt.Errorf("the listener %s: %w", address, err)
		}
	}
	var keyErr error
	if c.IsSite() {
		_, keyErr = sitekey.Load(c.Site.KeyFile)
	}
	return warnings, errors.Join(streams.CheckRoutes(&c), bridges.Check(&c), uplink.Check(&c), keyErr)
}

// upstreamTimeout limits the check of the upstream. Connections and requests have their own, shorter timeouts.
const upstreamTimeout = time.Minute

// Upstream is [uplink.Try] with a time limit, which becomes a finding if it is reached.
func Upstream(ctx context.Context, c config.Config) (preflight.Report, error) {
	c.Gateway.Name = datadir.Name(&c.Gateway)
	store, _, err := segstore.OpenDryRun(datadir.StoreConfig(&c, discard))
	if err == nil { // otherwise Start reports why
		defer store.Close()
	}
	ctx, cancel := context.WithTimeout(ctx, upstreamTimeout)
	defer cancel()
	return tryUpstream(ctx, &c, store)
}

// HandleRequests serves api.CheckUpstream for a running gateway, if it has an upstream.
func HandleRequests(server api.Registry, live func() *config.Config, store *segstore.Store) {
	if live().Uplink.Upstream() == config.UpstreamNone {
		return
	}
	var running sync.Mutex // the uplink may be slow and metered
	api.CheckUpstream.Handle(server, func(ctx context.Context, _ struct{}) (preflight.Report, error) {
		if !running.TryLock() {
			return preflight.Report{}, fault.Unavailable.Errorf("the gateway is already checking its upstream: try again in a minute")
		}
		defer running.Unlock()
		return tryUpstream(ctx, live(), store)
	})
}

// tryUpstream is [uplink.Try], with the findings of deviceTimes, and one if ctx ends first.
func tryUpstream(ctx context.Context, c *config.Config, store *segstore.Store) (preflight.Report, error) {
	start := time.Now()
	times := deviceTimes(ctx, c, store)
	report, err := uplink.Try(ctx, c, store)
	report.Findings = append(report.Findings, times...)
	if ctx.Err() != nil {
		report.Findings = append(report.Findings, preflight.Finding{Result: preflight.Failed, Subject: "time limit",
			Text: "the check did not finish within " + human.Age(time.Since(start).Round(time.Second)), Fix: "check the link, and run the check again"})
	}
	return report, err
}

// Start checks whether the gateway can start on this host, that is, open the data directory and listen
// on its addresses. It leaves nothing on disk. running reports whether the gateway is already running, and
// errs lists every error that a start would hit.
func Start(c config.Config) (running bool, errs []error) {
	c.Gateway.Name = datadir.Name(&c.Gateway)
	running, err := checkStore(&c)
	errs = []error{err, checkSocket(&c, err == nil)}
	if c.IsSite() {
		_, _, err := site.Host(&c)
		errs = append(errs, err)
	}
	// The service may have the capability to bind low ports, and only root can see which process owns a port.
	listenErrs, _ := privdrop.AsRoot(func() ([]error, error) { return listen.Try(&c, running), nil })
	return running, slices.DeleteFunc(append(errs, listenErrs...), func(err error) bool { return err == nil })
}

// checkStore returns an error if the data directory cannot be opened, if a stream stored there has a
// different partition count, or if the file system is too small or lacks a feature.
func checkStore(c *config.Config) (running bool, err error) {
	store, running, err := segstore.OpenDryRun(datadir.StoreConfig(c, discard))
	if err != nil {
		return running, err
	}
	defer store.Close()
	if !c.IsSite() {
		if err := datadir.ForSite(c, store, discard).PrepareStandalone(false); err != nil {
			return running, err
		}
	}
	return running, cmp.Or(datadir.CheckSize(c), tryFiles(c.Gateway.Data))
}

// Owner returns an error for each secret file that is unreadable by the owner of the data directory, the
// user that the gateway runs as. It is needed when the check runs as root, who can read every file.
func Owner(c *config.Config) []error {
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
func checkSocket(c *config.Config, dataIsUsable bool) error {
	socket, err := c.SocketPath()
	if err != nil {
		return err
	}
	if c.Status.Socket == "" && !dataIsUsable {
		return nil
	}
	dir := filepath.Dir(socket)
	if _, err := os.Stat(dir); err != nil && c.Status.Socket != "" {
		return fault.WithHint(fmt.Errorf("socket in [status]: %w", err), "create that directory, or omit socket")
	}
	return listen.Explain("", admin.TrySocket(socket, probePath(dir)))
}

// SiteConfig validates a config that has a site config applied to it.
func SiteConfig(c config.Config) error {
	c.Gateway.Name = datadir.Name(&c.Gateway)
	_, err := validate(c)
	return err
}
