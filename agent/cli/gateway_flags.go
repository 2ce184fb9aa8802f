package cli

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/agent/install/service"
	"cistern/bridge/auth/operator"
	"cistern/gossip"
	"cistern/gossip/base/sys"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// gatewayFlags holds the flags that select the gateway for a command.
type gatewayFlags struct {
	config, overlay, data string
	remote                remote
	isConfigImplied       bool // no flag names config: read has found it in the current directory
	isDataOnly            bool // the command is about the records in data, and needs no config
}

func (f *gatewayFlags) addFlags(c *cobra.Command) {
	globalString(c, "config", &f.config)
	globalString(c, "overlay", &f.overlay)
	globalString(c, "data", &f.data)
}

// load is like read, for a command that uses the gateway's data directory. If root runs the command, load
// drops its privileges to the gateway's user, even if it returns an error; see package privdrop. Open the
// administrator's files beforehand, or with privdrop.AsRoot.
func (f *gatewayFlags) load() (config.Config, error) {
	c, err := f.read()
	user := service.GatewayUser(f.config, f.data, &c)
	var envErr error
	if s := serviceAs(user); s != nil && os.Geteuid() == 0 { // its site config applies, whichever file points to the directory
		envErr = s.UseEnvironment()
	}
	if enterErr := errors.Join(envErr, user.EnterDir(cmp.Or(f.data, c.Gateway.Data))); enterErr != nil {
		return config.Config{}, dataError{enterErr}
	}
	return c, err
}

// serviceAs returns the package's service if it runs as user u, and nil otherwise. u may be nil.
func serviceAs(u *privdrop.User) *service.Service {
	if u == nil {
		return nil
	}
	if s, err := service.Find(); err == nil && s.Owner().UID == u.UID {
		return s
	}
	return nil
}

// dataError is an error of load after which the data directory must not be used at all.
type dataError struct{ error }

// read reads the local config that the flags name, or else the one in the current directory. The flag --data overrides
// the file's data directory. The caller must not use that directory, except through an api.Client: see load.
func (f *gatewayFlags) read() (config.Config, error) {
	if _, err := os.Stat(config.MainFile); err == nil && f.config == "" && !f.isDataOnly {
		f.config = config.MainFile
		f.isConfigImplied = true
		if err := checkNotPlanted(f.config); err != nil {
			return config.Config{}, err
		}
	}
	if s := service.ForConfig(f.config); s != nil && os.Geteuid() == 0 {
		if err := s.UseEnvironment(); err != nil {
			return config.Config{}, err
		}
	}
	return config.Sources{File: f.config, Overlay: cmp.Or(f.overlay, config.DefaultOverlay(f.config)), Data: f.data}.Local()
}

// checkNotPlanted returns an error if root is about to read a config file that was not specified explicitly
// and that the package's service may have written, for example after `cd /var/lib/cistern`.
func checkNotPlanted(file string) error {
	if serviceAs(privdrop.FindService(file)) == nil || service.ForConfig(file) != nil {
		return nil
	}
	return usageError("run the command in another directory", "the service's user can write ./%s, so root does not trust it", file)
}

// packagedConfig is the config of the installed package.
var packagedConfig = config.PackageDir + "/" + config.MainFile

// loadExisting is load for commands that need an existing gateway. Without flags, and without a gateway in
// this directory, it loads packagedConfig.
func (f *gatewayFlags) loadExisting() (config.Config, error) {
	f.chooseExisting()
	return f.load()
}

// loadEffective is loadExisting with the site config, which is in the data directory.
func (f *gatewayFlags) loadEffective() (config.Config, error) {
	return config.WithCommitted(f.loadExisting())
}

// loadStopped is loadEffective for commands that open the journal of a stopped gateway. Its disk may be in
// another host that lacks the files and variables the site config refers to, which must not prevent access to
// the records.
func (f *gatewayFlags) loadStopped() (config.Config, error) {
	local, localErr := f.loadExisting()
	c, err := config.WithCommitted(local, localErr)
	if err != nil && localErr == nil {
		return c, nil
	}
	return c, err
}

// chooseExisting sets f.config to packagedConfig, unless the flags or the current directory name another gateway.
func (f *gatewayFlags) chooseExisting() {
	if f.config == "" && f.data == "" {
		_, configErr := os.Stat(config.MainFile)
		_, dataErr := os.Stat(config.Default().Gateway.Data)
		_, packagedErr := os.Stat(packagedConfig)
		// If access to the package's file is denied, load returns the error.
		if errors.Is(configErr, fs.ErrNotExist) && errors.Is(dataErr, fs.ErrNotExist) && !errors.Is(packagedErr, fs.ErrNotExist) {
			f.config = packagedConfig
		}
	}
}

// findSocket returns the path of the gateway's status socket.
func (f *gatewayFlags) findSocket() (string, error) {
	if f.data != "" && f.config == "" {
		return f.findSocketOfData()
	}
	f.chooseExisting()
	c, err := f.read()
	if err == nil {
		return c.SocketPath()
	}
	// The local config has errors. A gateway that started before they were introduced still responds, and the
	// site config may override them.
	if c.Gateway.Data != "" {
		socket, _ := c.SocketPath()
		if _, missing := os.Stat(socket); missing == nil {
			return socket, nil
		}
	}
	return "", err
}

// findSocketOfData is findSocket for --data without --config. The config in the current directory may have moved the socket,
// but it may also be another gateway's, or invalid. Neither must keep a command from the gateway that it names.
func (f *gatewayFlags) findSocketOfData() (string, error) {
	plain := gatewayFlags{overlay: f.overlay, data: f.data, isDataOnly: true}
	c, err := plain.read()
	if err != nil {
		return "", err
	}
	socket, err := c.SocketPath()
	if _, missing := os.Stat(socket); missing == nil {
		return socket, nil
	}
	implied := *f
	if c, _ = implied.read(); c.Status.Socket == "" {
		return socket, err
	}
	d, statusErr := api.NewClient(c.Status.Socket).Status(context.Background())
	if statusErr == nil && !sys.SameFile(d.Gateway.Data, f.data) {
		return socket, err
	}
	return c.Status.Socket, nil
}

// remote holds the flags for a gateway on another host. The command connects to the gateway's site port,
// which requires the site key and, for most admin requests, an operator key.
type remote struct {
	gateway, keyFile string
	sites            siteFlag
	site             *namedSite // the one of sites that the command is at; see siteDir
	operator         operatorFlag
}

// isSet reports whether the flags name a gateway on another host.
func (r *remote) isSet() bool { return r.gateway != "" || len(r.sites) > 0 }

// isEmpty reports whether none of the flags is given.
func (r *remote) isEmpty() bool { return !r.isSet() && r.keyFile == "" && r.operator.file == "" }

// isEmpty reports whether no flag selects a gateway.
func (f *gatewayFlags) isEmpty() bool { return f.config+f.overlay+f.data == "" && f.remote.isEmpty() }

// Environment variables for use on an operator's workstation. Flags that select a gateway take precedence.
const (
	gatewayEnv = "CISTERN_GATEWAY"  // for --gateway
	keyFileEnv = "CISTERN_KEY_FILE" // for --key-file
)

// addClientFlags adds the flags of commands that need a running gateway.
func (f *gatewayFlags) addClientFlags(c *cobra.Command) {
	f.addFlags(c)
	globalString(c, "gateway", &f.remote.gateway)
	globalString(c, "key-file", &f.remote.keyFile)
	f.remote.sites.add(c)
	f.remote.operator.add(c)
}

// client returns a client for the running gateway.
func (f *gatewayFlags) client() (*api.Client, error) {
	if f.data == "" && f.config == "" && !f.remote.isSet() {
		f.remote.gateway = os.Getenv(gatewayEnv)
	}
	if f.remote.isSet() {
		return f.remoteClient()
	}
	if f.remote.keyFile != "" {
		return nil, usageError("specify the gateway with --gateway HOST[:PORT]", "--key-file needs --gateway")
	}
	socket, err := f.findSocket()
	if err != nil {
		return nil, err
	}
	return api.NewClient(socket), nil
}

// remoteClient returns a client for a gateway on another host.
func (f *gatewayFlags) remoteClient() (*api.Client, error) {
	if f.data != "" {
		return nil, usageError("remove --gateway and --site for a gateway on this host", "--data names this host, and another flag a remote one")
	}
	dir, err := f.remote.siteDir()
	if err != nil {
		return nil, err
	}
	address := ""
	if f.remote.gateway != "" {
		if address, err = siteAddress(f.remote.gateway); err != nil {
			return nil, err
		}
	}
	d, err := f.dialer()
	if err == nil && address == "" {
		address, err = findGateway(dir, d)
	}
	if err != nil {
		return nil, err
	}
	return api.NewRemoteClient(resolveMDNS(address), d.Dial), nil
}

// resolveMDNS replaces a host such as pi-1.local with its IP address, since a static binary does not use the system's
// mDNS. If nobody responds, the name may still be in /etc/hosts or in DNS.
func resolveMDNS(address string) string {
	host, port, _ := net.SplitHostPort(address) // it comes from siteAddress
	if !gossip.IsMDNSName(host) {
		return address
	}
	if ip, found := gossip.LookupMDNS(host); found {
		return net.JoinHostPort(ip.String(), port)
	}
	return address
}

// keyFile returns the file with the site key: that of --key-file, or else of the site's directory or the config.
func (f *gatewayFlags) keyFile() (string, error) {
	file := f.remote.keyFile
	if s := f.remote.site; file == "" && s != nil {
		file = s.dir.Config.Site.KeyFile
	}
	if file == "" && f.config != "" {
		c, err := f.read()
		if err != nil {
			return "", err
		}
		file = c.Site.KeyFile
	}
	if file = cmp.Or(file, os.Getenv(keyFileEnv)); file == "" {
		return "", usageError("pass the site's directory with --site, or the key with --key-file; every gateway has it, as "+config.PackageDir+"/site.key", "the site key is missing")
	}
	return file, nil
}

// dialer returns a dialer for site ports. It has the site key, and the operator key if there is one.
func (f *gatewayFlags) dialer() (*transport.Dialer, error) {
	file, err := f.keyFile()
	if err != nil {
		return nil, err
	}
	keys, err := sitekey.LoadAll(file)
	if err != nil {
		return nil, usageError("", "%w", err)
	}
	k, err := f.remote.operator.load()
	if err != nil {
		return nil, err
	}
	return operator.NewDialer(k, keys)
}

// siteAddress returns the address in --gateway, with the default port if it has none.
func siteAddress(s string) (string, error) {
	host, number, err := net.SplitHostPort(s)
	if invalid, ok := errors.AsType[*net.AddrError](err); ok && (invalid.Err == "missing port in address" || invalid.Err == "too many colons in address") {
		host = strings.Trim(s, "[]")
		number = config.SitePort // without a port, or a bare IPv6 address
		err = nil
	}
	incomplete := host == "" || number == ""
	if err != nil || incomplete || strings.ContainsAny(s, "/ ") {
		return "", usageError("addresses look like 10.0.0.11, 10.0.0.11:"+config.SitePort+" or [fd00::11]:"+config.SitePort, "--gateway is %q, which is not an address", s)
	}
	return net.JoinHostPort(host, number), nil
}
