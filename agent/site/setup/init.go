package setup

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"cistern/agent/admin/useradmin"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/install/service"
	"cistern/agent/rollout/configpush"
	"cistern/agent/site"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/drain/kafkasink"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

// configTemplate is the template for the local config that all gateways of a new site share.
const configTemplate = `# The same file on all gateways of this site. Other options: cistern config --all
# Options for a single gateway go in gateway.toml next to it.

[gateway]
site = %q

[site]
key_file = %q
# Who may configure gateways and add users: cistern operator
operators = [%q]
# The site starts when this many gateways have found each other.
bootstrap_expect = %d
# Gateways in one network find each other by mDNS. Across routers, name some:
# join = ["10.0.0.11:7610", "10.0.0.12:7610"]

# Devices on other hosts need a listener, and a user: cistern user add NAME
# [[mqtt.listener]]
# address = "0.0.0.0:1883"

# The upstream. Without brokers, gateways only store records.
[uplink.kafka]
# brokers = ["kafka.example.com:9092"]
topic = %q
`

// KeyFile is the usual name of the file that holds the site key.
const KeyFile = "site.key"

// Spec describes a new site.
type Spec struct {
	Name     string // Init accepts "" for the gateway's, or else a unique one
	KeyFile  string
	Operator string // the public key; Init accepts "" for none
	Gateways int
}

// UniqueName returns a name for a site whose owner has chosen none. Two sites with one name would share their Kafka
// topics and their commands.
func UniqueName(k sitekey.Key) string { return "site-" + k.Fingerprint()[:sitekey.ShortFingerprintLen] }

// Text returns the local config for all gateways of the site.
func (s *Spec) Text() string {
	return fmt.Sprintf(configTemplate, s.Name, filepath.Base(s.KeyFile), s.Operator, s.Gateways, config.SiteTopic)
}

// Topic returns the Kafka topic of the default stream in the config that Text returns.
func (s *Spec) Topic() string {
	return kafkasink.TopicName(config.SiteTopic, s.Name, metadata.DefaultStream)
}

// checkNoSite returns an error if the gateway cannot start a new site.
func (g *Gateway) checkNoSite() error {
	switch {
	case g.before.IsSite():
		return fault.WithHint(fmt.Errorf("%s has a [site] already", g.File), "`cistern site invite` adds gateways to that site")
	case g.read(KeyFile) != nil:
		return fault.WithHint(fmt.Errorf("%s exists and was not changed", g.Path(KeyFile)), "move it away if no site needs it")
	case g.siteID() != "":
		return g.errOtherSite("this gateway was a member of a site")
	}
	return nil
}

// Init makes the gateway the first one of a new site: it generates the site's key and adds the site to the
// local config. It ignores s.KeyFile. It fails if the gateway has or had a site.
func (g *Gateway) Init(s Spec) (*Installed, error) {
	if err := g.checkNoSite(); err != nil {
		return nil, err
	}
	k, err := sitekey.Generate()
	if err != nil {
		return nil, err
	}
	if s.Name == "" && !g.before.HasSiteName() {
		s.Name = UniqueName(k)
	}
	r := &Installed{change: "site-init"}
	text := g.read(config.MainFile)
	// Unlike Text, this does not set config.SiteTopic: consumers may already read the gateway's topics.
	options := []option{{"gateway.site", s.Name}, {"site.key_file", KeyFile}, {"site.bootstrap_expect", s.Gateways}}
	if s.Operator != "" {
		options = append(options, option{"site.operators", []string{s.Operator}})
	}
	for _, o := range options {
		if o.value == "" {
			continue
		}
		if text, err = service.Set(text, o.key, o.value); err != nil {
			return nil, err
		}
	}
	files := map[string][]byte{config.MainFile: text, KeyFile: k.Line()}
	// The first gateway forms the site by itself, so that its devices don't wait for the others.
	if r.Config, err = g.install(r.change, files, site.AddressBook{Expect: new(1)}); err != nil {
		return nil, err
	}
	return r, nil
}

// option is a config option and its value.
type option struct {
	key   string
	value any
}

// Adopt signs the users and the site config that the gateway had while standalone, which joining gateways
// would otherwise ignore. Call it after Init and Restart. It returns [useradmin.ErrNoKey] if that has to be
// done from the operator's workstation.
func (g *Gateway) Adopt(ctx context.Context, client *api.Client, loadKey useradmin.KeyFunc, logf configpush.Logf) error {
	store, err := useradmin.Open(ctx, client, loadKey, true)
	if err != nil {
		return err
	}
	change, err := configpush.Begin(ctx, client, configpush.Options{Timeout: configdata.DefaultTimeout, Force: true}) // no value changes
	if err != nil {
		return err
	}
	own := slices.DeleteFunc(slices.Clone(store.Users), func(e userlist.Entry) bool { return e.FollowsFile || e.Ignored })
	if len(own) == 0 && change.Site.Inherited == nil {
		return nil
	}
	if change.Key, err = store.SigningKey(); err != nil {
		return err
	}
	if len(own) > 0 {
		if err := store.Put(ctx, useradmin.Hashes(own), change.Key); err != nil {
			return err
		}
		g.hooks.Notef("The site has the gateway's users: see `cistern user`.")
	}
	if change.Site.Inherited == nil {
		return nil
	}
	if change.Next, err = change.Draft.Document(change.Site.ID, change.Site.NextRevision(), change.Timeout); err != nil {
		return err
	}
	g.hooks.Notef("The site gets the gateway's site config: see `cistern config show --site-only`.")
	return change.RollOut(ctx, logf)
}
