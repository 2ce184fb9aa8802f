package cli

import (
	"cmp"
	"errors"
	"os"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/admin/sitedir"
	"cistern/agent/rollout/dispatch"
	"cistern/agent/uplink/sender"
	"cistern/bridge/auth/operator"
	"cistern/gossip/transport/sitekey"
)

// viaKafkaFlags holds the flags for sending a change to sites through Kafka.
type viaKafkaFlags struct {
	set  bool
	wait time.Duration
}

func (f *viaKafkaFlags) add(c *cobra.Command) {
	c.Flags().BoolVar(&f.set, "via-kafka", false, "for sites that you can't reach")
	addWaitFlag(c, &f.wait)
}

// checkFlags rejects flags that have no effect in the chosen mode, since they could refer to a different site
// than the one being changed.
func (f *viaKafkaFlags) checkFlags(c *cobra.Command) error {
	if !f.set && c.Flags().Changed("wait") {
		return usageError("", "--wait needs --via-kafka")
	}
	for _, name := range []string{"gateway", "data", "overlay", "file"} {
		if f.set && c.Flags().Changed(name) {
			return usageError("specify the site with --site", "--%s and --via-kafka are mutually exclusive", name)
		}
	}
	return nil
}

// kafkaSites are the sites that a command changes through Kafka.
type kafkaSites struct {
	all      []*dispatch.Site
	unusable error // about further sites that --site names
	operator *operator.Key
}

// kafkaSites returns the sites that the flags name. Without --site, the config names one.
func (f *gatewayFlags) kafkaSites() (*kafkaSites, error) {
	named, err := f.remote.sites.find()
	if len(f.remote.sites) == 0 {
		named = []namedSite{{}}
	}
	k := &kafkaSites{unusable: err}
	for _, n := range named {
		site, err := f.kafkaSite(n)
		if err != nil {
			k.unusable = errors.Join(k.unusable, err)
			continue
		}
		k.all = append(k.all, site)
	}
	if len(k.all) == 0 {
		return nil, k.unusable
	}
	if k.operator, err = f.remote.operator.load(); err == nil && k.operator == nil {
		err = usageError("specify it with --operator-key", "a change through Kafka needs an operator key")
	}
	return k, err
}

func (f *gatewayFlags) kafkaSite(n namedSite) (*dispatch.Site, error) {
	cfg, err := (&upstreamFlags{config: f.config}).load(n)
	if errors.Is(err, errNoUpstream) {
		return nil, usageError("pass the site's directory with --site, or a file with [uplink] and [downlink] with --config", "%w", err)
	}
	if err != nil {
		return nil, err
	}
	if err := explainSender(sender.Check(&cfg)); err != nil {
		return nil, err
	}
	site := &dispatch.Site{Config: cfg, Dir: n.dir}
	file := f.remote.keyFile
	if !n.isPath {
		file = cmp.Or(file, cfg.Site.KeyFile, os.Getenv(keyFileEnv))
		site.Dir = sitedir.Find(site.Name(), file)
	}
	if site.Dir != nil {
		site.Key = site.Dir.Keys[0]
		if err := checkKeyFile(site.Dir, file); err != nil || file == "" {
			return site, err
		}
	}
	if file == "" {
		return nil, usageError("pass the site's directory with --site, or its key with --key-file; it encrypts the change", "the site key is missing")
	}
	if site.Key, err = sitekey.Load(file); err != nil {
		return nil, usageError("", "%w", err)
	}
	return site, nil
}
