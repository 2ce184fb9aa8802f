package cli

import (
	"cmp"
	"errors"
	"net"

	"github.com/spf13/cobra"

	"cistern/agent/admin/sitedir"
	"cistern/agent/config"
	"cistern/agent/uplink"
	"cistern/bridge/kafka"
)

// upstreamFlags holds the flags that select the upstream for a command.
type upstreamFlags struct {
	config, user, passwordFile, caFile, proxy string
	brokers                                   []string
	tls                                       bool
}

func (f *upstreamFlags) add(c *cobra.Command) {
	flags := c.Flags()
	flags.StringSliceVar(&f.brokers, "brokers", nil, "the `ADDRESSES` of the brokers: HOST:PORT,...")
	flags.BoolVar(&f.tls, "tls", false, "connect with TLS")
	flags.StringVar(&f.caFile, "ca-file", "", "the `FILE` with the cluster's CA, for TLS")
	flags.StringVar(&f.user, "user", "", "the user `NAME` (SCRAM-SHA-512)")
	flags.StringVar(&f.passwordFile, "password-file", "", "the `FILE` with the user's password")
	flags.StringVar(&f.proxy, "proxy", "", "the `URL` of a proxy: http://... or socks5://...")
	flags.StringVar(&f.config, "config", "", "a `FILE` with [uplink.kafka], for all options")
}

// load returns the config for package sender. The name of site, if it has one, overrides that in the file.
func (f *upstreamFlags) load(site namedSite) (config.Config, error) {
	c, err := f.find(site, config.LoadUpstream)
	c.Gateway.Site = cmp.Or(site.name, c.Gateway.Site)
	if site.dir == nil {
		return c, err
	}
	// The flags or the file may only have the operator's own login.
	own := &site.dir.Config
	c.Downlink.Topic = cmp.Or(c.Downlink.Topic, own.Downlink.Topic)
	if site.isPath && c.Uplink.Kafka.Topic == config.Default().Uplink.Kafka.Topic {
		c.Uplink.Kafka.Topic = own.Uplink.Kafka.Topic
	}
	return c, err
}

// find returns a config with the upstream set, from the flags, from the site's directory, or from a file that is loaded with read.
func (f *upstreamFlags) find(site namedSite, read func(file, site string) (config.Config, error)) (c config.Config, err error) {
	switch {
	case len(f.brokers) > 0:
		c = config.Default()
		c.Uplink, err = f.uplink()
	case f.tls || f.caFile+f.user+f.passwordFile != "":
		err = usageError("add --brokers, or set these options under [uplink.kafka] in the config file", "--tls, --ca-file, --user and --password-file need --brokers")
	case site.isPath && f.config == "":
		c, err = upstreamOf(site.dir)
	default:
		c, err = f.fromFile(read)
	}
	switch {
	case !errors.Is(err, errNoUpstream) || site.name == "":
	case site.dir != nil:
		c, err = upstreamOf(site.dir)
	default:
		err = usageError("check the name, pass the site's directory, or specify Kafka with --config FILE", "this computer has made no card for a site %q, and the address of Kafka is missing", site.name)
	}
	if f.proxy != "" {
		c.Uplink.Proxy = config.Proxy{URL: f.proxy}
	}
	return c, err
}

func upstreamOf(dir *sitedir.Dir) (config.Config, error) {
	if dir.Config.Uplink.Upstream() != config.UpstreamKafka {
		return dir.Config, usageError("set brokers in its [uplink.kafka], or pass a file that has them with --config", "the site in %s has no Kafka", dir.Path)
	}
	return dir.Config, nil
}

// uplink returns the uplink to --brokers.
func (f *upstreamFlags) uplink() (config.Uplink, error) {
	if f.config != "" {
		return config.Uplink{}, usageError("set brokers under [uplink.kafka] in the config file, or use only flags", "--brokers and --config are mutually exclusive")
	}
	u := config.Default().Uplink
	k := &u.Kafka
	for _, b := range f.brokers {
		if _, _, err := net.SplitHostPort(b); err != nil {
			return u, usageError("addresses look like kafka.example.com:9092", "--brokers has %q, which is not an address", b)
		}
	}
	k.Brokers = f.brokers
	k.TLS.Enabled = f.tls || f.caFile != ""
	k.TLS.CAFile = f.caFile
	if (f.user == "") != (f.passwordFile == "") {
		return u, usageError("authentication requires both", "one of --user and --password-file is missing")
	}
	if f.user != "" {
		k.SASL = config.SASL{Mechanism: kafka.ScramSHA512, User: f.user, PasswordFile: f.passwordFile}
	}
	return u, nil
}

// errNoUpstream means that neither a flag nor a file specifies the upstream.
var errNoUpstream = errors.New("the address of Kafka is missing")

// fromFile reads the file in --config, or else the config of this host's gateway.
func (f *upstreamFlags) fromFile(read func(file, site string) (config.Config, error)) (config.Config, error) {
	files := []string{f.config}
	if f.config == "" {
		files = []string{config.MainFile, packagedConfig}
	}
	for _, file := range files {
		site, err := storedSiteConfig(file)
		if err != nil {
			return config.Config{}, err
		}
		c, err := read(file, site)
		if err == nil || f.config != "" || !errors.Is(err, config.ErrNoFile) {
			return c, err
		}
	}
	return config.Config{}, usageError("specify it with --brokers HOST:PORT, with --config FILE, or with a site's directory in --site", "%w", errNoUpstream)
}

// storedSiteConfig returns the site config of the gateway whose local config is file, or "" if this host has
// no readable one. If there is one, root drops its privileges to the gateway's user; see gatewayFlags.load.
func storedSiteConfig(file string) (site string, err error) {
	gateway := &gatewayFlags{config: file}
	local, _ := gateway.read() // the caller reports the errors that matter
	if local.Gateway.Data == "" {
		return "", nil
	}
	if site, _ = config.CommittedSiteConfig(local.Gateway.Data); site == "" {
		return "", nil
	}
	if _, err := gateway.load(); errors.As(err, new(dataError)) {
		return "", err
	}
	return site, nil
}

// reportsOf returns the config with which a command reads the reports of sites, and the name of the site if there is only one.
func (f *upstreamFlags) reportsOf(sites []namedSite, command string) (client kafka.Config, only string, err error) {
	var first namedSite
	if len(sites) > 0 {
		first = sites[0]
	}
	if len(sites) == 1 {
		only = first.name
	}
	client, err = f.kafkaClient(first, command)
	return client, only, err
}

// kafkaClient returns the config with which a command connects to the upstream.
func (f *upstreamFlags) kafkaClient(site namedSite, command string) (kafka.Config, error) {
	c, err := f.find(site, func(file, site string) (c config.Config, err error) {
		c.Uplink, err = config.LoadKafka(file, site)
		return c, err
	})
	if err != nil {
		return kafka.Config{}, err
	}
	client, err := uplink.KafkaClient(&c.Uplink, command)
	if err != nil {
		return client, usageError("", "%w", err)
	}
	return client, nil
}
