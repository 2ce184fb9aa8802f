package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/admin/useradmin"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/install/service"
	"cistern/agent/rollout/configpush"
	"cistern/agent/rollout/upgrade"
	"cistern/agent/site"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/human"
	"cistern/gossip/transport/sitekey"
)

const siteInitHelp = `Init makes the key of a new site. Run it once for a site, in one of two ways.

On your own machine it writes site.key, or the file in --key-file, and prints
the configuration for all gateways. It changes no existing file.

    $ cistern site init --site plant-7 --gateways 3 > cistern.toml

On a gateway, --install adds the site to the existing configuration, restarts
the gateway, and prints the command for the other gateways. Devices can connect
again at once, without these. Retained messages stay; sessions of devices end.
Without the package, --config names the gateway's configuration.

    $ sudo cistern site init --install --site plant-7

Init makes your operator's key if you have none, and --install also the key that
signs updates. They should not stay on a card. To make them on your own machine
instead, give --install their public keys: --operator with the line of "cistern
operator", --update-pub with the file of "cistern update keygen".
`

// siteConfig is the configuration of all gateways of a new site.
const siteConfig = `# The same file on all gateways of this site. Other keys: cistern config --all
# Keys of a single gateway go into gateway.toml beside it.

[gateway]
site = %q

[site]
key_file = %q
# Who may update gateways and add users: cistern operator
operators = [%q]
# The site starts when this many gateways have found each other.
bootstrap_expect = %d
# Gateways in one network find each other by mDNS. Across routers, name some:
# join = ["10.0.0.11:7610", "10.0.0.12:7610"]

# Devices on other machines need a listener, and a user: cistern user add NAME
%[5]s[[mqtt.listener]]
%[5]saddress = "0.0.0.0:1883"

# The centre. Without one, gateways only store records.
# [uplink.kafka]
# brokers = ["kafka.example.com:9092"]
`

// siteKeyFile is the usual name of the file with the site's key.
const siteKeyFile = "site.key"

// siteSpec describes a new site.
type siteSpec struct {
	name     string // "" for the default
	keyFile  string
	operator string // the public key
	gateways int
}

// text returns siteConfig. Without isListening the listener for the network is a comment.
func (s *siteSpec) text(isListening bool) string {
	comment := "# "
	if isListening {
		comment = ""
	}
	return fmt.Sprintf(siteConfig, cmp.Or(s.name, config.Default().Gateway.Site), filepath.Base(s.keyFile), s.operator, s.gateways, comment)
}

const siteInitNext = `
%[1]s is the key of a new site (fingerprint %[2]s).
It lets a gateway read the site's records, so keep it secret. Save the
configuration as cistern.toml. Copy both files to each gateway, and run there:

    sudo install -g cistern -m 640 %[3]s cistern.toml /etc/cistern/
    rm %[3]s cistern.toml
    sudo systemctl restart --no-block cistern

Each gateway needs a host name of its own. The site forms when %[4]d of them run:
"sudo cistern site" shows it. For later ones see "cistern site invite".
`

const operatorKeyNote = `
Your operator's key is %s
It updates gateways and adds users. Keep it on your own machine, not on a card.
`

// siteInit holds the flags of site init.
type siteInit struct {
	siteSpec
	key       operatorFlag
	install   bool
	config    string
	updatePub string
}

func newSiteInit() *cobra.Command {
	var f siteInit
	c := &cobra.Command{
		Use:   "init",
		Short: "make the key and the configuration of a new site",
		Long:  siteInitHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if err := f.check(c); err != nil {
				return err
			}
			if f.install {
				return f.installHere(c)
			}
			return f.print(c)
		},
	}
	c.Flags().StringVar(&f.name, "site", "", "the site's `NAME`, which the centre sees")
	c.Flags().IntVar(&f.gateways, "gateways", config.Default().Site.BootstrapExpect, "the `NUMBER` of gateways")
	f.keyFile = siteKeyFile
	takeString(c, "key-file", &f.keyFile)
	f.key.add(c)
	c.Flags().StringVar(&f.operator, "operator", "", "the operator's public `KEY`")
	c.Flags().BoolVar(&f.install, "install", false, "make this gateway the first of the site")
	takeString(c, "config", &f.config)
	c.Flags().StringVar(&f.updatePub, "update-pub", "", "for --install: the `FILE` update.pub")
	return c
}

// check checks the flags, before a key is made.
func (i *siteInit) check(c *cobra.Command) error {
	switch {
	case i.install && c.Flags().Changed("key-file"):
		return usageError("remove --key-file", "--install puts the key beside the configuration")
	case !i.install && i.config+i.updatePub != "":
		return usageError("add --install", "--config and --update-pub change a gateway")
	}
	if _, err := operator.ParsePublic(i.operator); err != nil && i.operator != "" {
		return usageError("`cistern operator` prints it; put it in quotes", "--operator: %w", err)
	}
	_, err := config.Parse("", fmt.Appendf(nil, "gateway.site = %q\nsite.key_file = 'k'\nsite.bootstrap_expect = %d", cmp.Or(i.name, "default"), i.gateways))
	if wrong, ok := errors.AsType[config.Errors](err); ok {
		flag := map[string]string{"gateway.site": "--site", "site.bootstrap_expect": "--gateways"}[wrong[0].Key]
		return usageError(wrong[0].Hint, "%s: %s", cmp.Or(flag, "--site"), wrong[0].Problem)
	}
	return nil
}

// findOperator sets the operator's public key. It returns the path of the private key, or "" with --operator.
func (i *siteInit) findOperator() (path string, err error) {
	if i.operator != "" {
		return "", nil
	}
	own, path, err := i.key.loadOrMake()
	if err == nil {
		i.operator = own.Public().String()
	}
	return path, err
}

// print makes the key, and prints the configuration and the next steps.
func (i *siteInit) print(c *cobra.Command) error {
	operatorPath, err := i.findOperator()
	if err != nil {
		return err
	}
	k, err := sitekey.Generate()
	if err != nil {
		return err
	}
	if err := k.Save(i.keyFile); errors.Is(err, fs.ErrExist) {
		return withHint(err, "to join a site, copy that site's key; to make the key of another site, name another file with --key-file")
	} else if err != nil {
		return err
	}
	if err := printf(c, "%s", i.text(false)); err != nil {
		return err
	}
	fmt.Fprintf(c.ErrOrStderr(), siteInitNext, i.keyFile, k.Fingerprint(), filepath.Base(i.keyFile), i.gateways)
	if operatorPath != "" {
		fmt.Fprintf(c.ErrOrStderr(), operatorKeyNote, operatorPath)
	}
	return nil
}

// installHere makes the gateway on this machine the first one of a new site.
func (i *siteInit) installHere(c *cobra.Command) error {
	g, err := findLocalGateway(c.Context(), i.config)
	if err != nil {
		return err
	}
	switch {
	case g.before.IsSite():
		return withHint(fmt.Errorf("%s has a [site] already", g.file), "`cistern site invite` adds gateways to that site")
	case g.read(siteKeyFile) != nil:
		return withHint(fmt.Errorf("%s exists and was not changed", g.path(siteKeyFile)), "move it away if no site needs it")
	case g.siteID() != "":
		return g.errOtherSite("this gateway was a member of a site")
	}
	files, secrets, err := i.makeFiles(g)
	if err != nil {
		return err
	}
	// The first gateway forms the site alone, so that its devices don't wait for the others.
	conf, err := g.install(c, "site-init", files, site.Memory{Expect: new(1)})
	if err != nil {
		return err
	}
	out := c.OutOrStdout()
	writeLine(out, "Added [site] to %s; the site's key is %s.", g.file, g.path(siteKeyFile))
	g.printConsequences(out, &conf)
	if len(secrets) > 0 {
		fmt.Fprintf(out, "\nThe thief of this card could operate the site with these keys. Move them to\nyour own machine, with a copy of %s:\n\n    %s\n\n",
			siteKeyFile, strings.Join(secrets, "\n    "))
	}
	client, err := g.restart(c, &conf, "site-init", "`cistern site invite` prints the command for the other gateways")
	if client == nil {
		return err
	}
	if err := i.adopt(c, client); err != nil {
		writeLine(out, "Warning: other gateways won't get this one's users or site config yet: %s. `cistern status` says what to run.", human.Printable(err.Error()))
	}
	return printInvitation(c, client, inviteValid, files[upgrade.PublicFile])
}

// adopt signs the users and the site config that the gateway had as a standalone one. Otherwise the gateways that join would
// ignore them.
func (i *siteInit) adopt(c *cobra.Command, client *api.Client) error {
	ctx, out := c.Context(), c.OutOrStdout()
	store, err := useradmin.Open(ctx, client, i.key.load, true)
	if err != nil {
		return err
	}
	change, err := configpush.Begin(ctx, client, configpush.Options{Timeout: siteconfig.TrialDefault, Force: true}) // no value changes
	if err != nil {
		return err
	}
	own := slices.DeleteFunc(slices.Clone(store.Users), func(e users.Entry) bool { return e.FollowsFile || e.IsIgnored })
	if len(own) == 0 && change.Site.Inherited == nil {
		return nil
	}
	if change.Key, err = store.OperatorKey(); err != nil {
		return err
	}
	if len(own) > 0 {
		if err := store.Put(ctx, useradmin.Hashes(own), change.Key); err != nil {
			return err
		}
		writeLine(out, "The site has the gateway's users: see `cistern user`.")
	}
	if change.Site.Inherited == nil {
		return nil
	}
	if change.Next, err = change.Draft.Document(change.Site.ID, change.Site.NextRevision(), change.Timeout); err != nil {
		return err
	}
	writeLine(out, "The site gets the gateway's site config: see `cistern config show --site-only`.")
	return rollOutChange(c, change)
}

// makeFiles returns the files for the gateway's folder, and the paths of the operator's keys that are on this machine.
func (i *siteInit) makeFiles(g *localGateway) (files map[string][]byte, secrets []string, err error) {
	k, err := sitekey.Generate()
	if err != nil {
		return nil, nil, err
	}
	operatorPath, err := i.findOperator()
	if err != nil {
		return nil, nil, err
	}
	public, updatePath, err := i.findUpdateKeys(g)
	if err != nil {
		return nil, nil, err
	}
	text := g.read(config.MainFile)
	for _, s := range []setting{{"gateway.site", i.name}, {"site.key_file", siteKeyFile}, {"site.operators", []string{i.operator}}, {"site.bootstrap_expect", i.gateways}} {
		if s.value != "" && err == nil {
			text, err = service.Set(text, s.key, s.value)
		}
	}
	secrets = slices.DeleteFunc([]string{operatorPath, updatePath}, func(path string) bool { return path == "" })
	return map[string][]byte{config.MainFile: text, siteKeyFile: k.Line(), upgrade.PublicFile: public}, secrets, err
}

// setting is a key of the configuration with its value.
type setting struct {
	key   string
	value any
}

// findUpdateKeys returns the content of update.pub: that of --update-pub, or the gateway's, or that beside the operator's key.
// It makes the last one if it is missing; private is the path of its update.key.
func (i *siteInit) findUpdateKeys(g *localGateway) (public []byte, private string, err error) {
	path := i.updatePub
	if path == "" {
		if public, err = readUpdateKeys(g.path(upgrade.PublicFile)); public != nil || err != nil {
			return public, "", err
		}
		operatorPath, _ := i.key.find()
		dir := filepath.Dir(operatorPath)
		path, private = filepath.Join(dir, upgrade.PublicFile), filepath.Join(dir, upgrade.PrivateFile)
		if err := errors.Join(atomicfile.MkdirAll(dir, 0o700), upgrade.WriteKeys(dir)); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, "", err
		}
	}
	if _, err := upgrade.ReadPublicKeys(path); err != nil {
		return nil, "", usageError("`cistern update keygen` makes update.pub", "%w", err)
	}
	public, err = os.ReadFile(path)
	return public, private, err
}
