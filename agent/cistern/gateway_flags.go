package main

import (
	"cmp"
	"errors"
	"io/fs"
	"net"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config"
	"cistern/agent/operator"
	"cistern/agent/status"
	"cistern/gossip/port"
	"cistern/gossip/sitekey"
)

// gatewayFlags holds the flags that name the gateway of a command.
type gatewayFlags struct {
	config, overlay, data string
	remote                remote
}

func (f *gatewayFlags) addFlags(c *cobra.Command) {
	takeString(c, "config", &f.config)
	takeString(c, "overlay", &f.overlay)
	takeString(c, "data", &f.data)
}

// load reads the configuration that the flags name. The flag --data overrides the file's data
// folder.
func (f *gatewayFlags) load() (config.Config, error) {
	if _, err := os.Stat(config.MainFile); err == nil && f.config == "" && f.data == "" {
		f.config = config.MainFile
	}
	c, err := config.Load(f.config, cmp.Or(f.overlay, config.DefaultOverlay(f.config)))
	if err == nil && f.data != "" {
		c.Gateway.Data = f.data
	}
	return c, err
}

// packagedConfig is the configuration of the installed package.
var packagedConfig = config.PackageFolder + "/" + config.MainFile

// loadExisting loads the configuration for commands that need an existing gateway. Without flags, and
// without a gateway in this folder, it loads packagedConfig.
func (f *gatewayFlags) loadExisting() (config.Config, error) {
	if f.config == "" && f.data == "" {
		_, configErr := os.Stat(config.MainFile)
		_, dataErr := os.Stat(config.Default().Gateway.Data)
		_, packagedErr := os.Stat(packagedConfig)
		// If access to the package's file is denied, load returns the error.
		if errors.Is(configErr, fs.ErrNotExist) && errors.Is(dataErr, fs.ErrNotExist) && !errors.Is(packagedErr, fs.ErrNotExist) {
			f.config = packagedConfig
		}
	}
	return f.load()
}

// findSocket returns the path of the gateway's status socket.
func (f *gatewayFlags) findSocket() (string, error) {
	c, err := f.loadExisting()
	if err == nil {
		return c.SocketPath()
	}
	// The configuration has errors. A gateway that was started before them still answers.
	if socket, _ := c.SocketPath(); c.Gateway.Data != "" {
		if _, missing := os.Stat(socket); missing == nil {
			return socket, nil
		}
	}
	return "", err
}

// remote holds the flags for a gateway on another machine. The command connects to the gateway's site
// port, which requires the key of the site, and for most orders that of an operator.
type remote struct {
	gateway, keyFile string
	operator         operatorFlag
}

// Environment variables for commands at an operator's desk. Flags that name a gateway go first.
const (
	gatewayEnv = "CISTERN_GATEWAY"  // for --gateway
	keyFileEnv = "CISTERN_KEY_FILE" // for --key-file
)

// addClientFlags adds the flags of commands that need a running gateway.
func (f *gatewayFlags) addClientFlags(c *cobra.Command) {
	f.addFlags(c)
	takeString(c, "gateway", &f.remote.gateway)
	takeString(c, "key-file", &f.remote.keyFile)
	f.remote.operator.add(c)
}

// client returns a client for the running gateway.
func (f *gatewayFlags) client() (*status.Client, error) {
	if f.data == "" && f.config == "" {
		f.remote.gateway = cmp.Or(f.remote.gateway, os.Getenv(gatewayEnv))
	}
	if f.remote.gateway != "" {
		return f.remoteClient()
	}
	if f.remote.keyFile != "" {
		return nil, usageError("name the gateway with --gateway HOST[:PORT]", "--key-file needs --gateway")
	}
	socket, err := f.findSocket()
	if err != nil {
		return nil, err
	}
	return status.NewClient(socket), nil
}

// remoteClient returns a client for a gateway on another machine.
func (f *gatewayFlags) remoteClient() (*status.Client, error) {
	if f.data != "" {
		return nil, usageError("remove --gateway for a gateway on this machine", "--gateway names another machine, --data this one")
	}
	address, err := siteAddress(f.remote.gateway)
	if err != nil {
		return nil, err
	}
	d, err := f.dialer()
	if err != nil {
		return nil, err
	}
	return status.NewRemoteClient(address, d.Dial), nil
}

// dialer returns a dialer for site ports. It has the site's key from --key-file, or else from the
// configuration, and the operator's key if there is one.
func (f *gatewayFlags) dialer() (*port.Dialer, error) {
	file := f.remote.keyFile
	if file == "" && f.config != "" {
		c, err := f.load()
		if err != nil {
			return nil, err
		}
		file = c.Site.KeyFile
	}
	if file = cmp.Or(file, os.Getenv(keyFileEnv)); file == "" {
		return nil, usageError("name the key file with --key-file; every gateway has it, as "+config.PackageFolder+"/site.key", "the site's key is missing")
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
	if wrong, ok := errors.AsType[*net.AddrError](err); ok && (wrong.Err == "missing port in address" || wrong.Err == "too many colons in address") {
		host, number, err = strings.Trim(s, "[]"), config.SitePort, nil // without a port, or a bare IPv6 address
	}
	if err != nil || host == "" || number == "" || strings.ContainsAny(s, "/ ") {
		return "", usageError("addresses look like 10.0.0.11, 10.0.0.11:"+config.SitePort+" or [fd00::11]:"+config.SitePort, "--gateway is %q, which is not an address", s)
	}
	return net.JoinHostPort(host, number), nil
}
