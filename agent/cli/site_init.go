package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/admin/useradmin"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/site/setup"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

const siteInitHelp = `Init creates the key for a new site. Run it once per site, in one of two ways.

On your workstation it writes site.key, or the file given by --key-file, and
prints the config for all gateways. It changes no existing file.

    $ cistern site init --site plant-7 --gateways 3 > cistern.toml

On a gateway, --install adds the site to the existing config, restarts the
gateway, and prints the command to run on the other gateways. Devices can
reconnect immediately, before the others join. Retained messages are preserved,
but device sessions are not. Without the package, pass the gateway's config with
--config.

    $ sudo cistern site init --install --site plant-7 --operator 'PUBLIC KEY'

Without --install, init creates your operator key if you have none. With it,
init never does, because even a deleted key can be read from a stolen disk. Run
"cistern operator" on your workstation, and pass its output to --operator.
`

const siteInitNext = `
%[1]s is the key of a new site (fingerprint %[2]s).
It lets a gateway read the site's records, so keep it secret. Save the
config as cistern.toml. Copy both files to each gateway, and run there:

    sudo install -g cistern -m 640 %[3]s cistern.toml /etc/cistern/
    rm %[3]s cistern.toml
    sudo systemctl restart --no-block cistern

Each gateway needs a unique host name. The site forms when %[4]d of them run:
"sudo cistern site" shows it. For later ones see "cistern site invite".

Once brokers are set in the config, messages go to the Kafka topic %[5]s.
`

const operatorKeyNote = `
Your operator key is %s
It can configure gateways and add users. Keep it on your workstation, not on a
gateway.
`

const noOperatorWarning = `
Warning: the site has no operator, so a stolen disk gives control of it. Run
"cistern operator" on your workstation, and add its line to the config of each
gateway.

`

const keyOnGatewayWarning = `
Warning: your operator key is %s
If that is on this gateway's disk, a thief can read it even after you delete it.
Replace it with one from your workstation: see "cistern operator --help".

`

// siteInit holds the flags of site init.
type siteInit struct {
	setup.Spec
	key     operatorFlag
	install bool
	config  string
}

func newSiteInit() *cobra.Command {
	var f siteInit
	c := &cobra.Command{
		Use:   "init",
		Short: "create the key and the config of a new site",
		Long:  siteInitHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if err := f.check(c); err != nil {
				return err
			}
			if f.install {
				return withLocalGateway(c, f.config, func(g *setup.Gateway) error { return f.installHere(c, g) })
			}
			return f.print(c)
		},
	}
	c.Flags().StringVar(&f.Name, "site", "", "the site's `NAME`; by default, a unique one")
	c.Flags().Lookup("site").Annotations = map[string][]string{ownMeaning: {}}
	c.Flags().IntVar(&f.Gateways, "gateways", config.Default().Site.BootstrapExpect, "the `NUMBER` of gateways")
	f.KeyFile = setup.KeyFile
	globalString(c, "key-file", &f.KeyFile)
	f.key.add(c)
	c.Flags().StringVar(&f.Operator, "operator", "", "the operator's public `KEY`")
	c.Flags().BoolVar(&f.install, "install", false, "make this gateway the first of the site")
	globalString(c, "config", &f.config)
	return c
}

// check checks the flags, before a key is created.
func (i *siteInit) check(c *cobra.Command) error {
	switch {
	case i.install && c.Flags().Changed("key-file"):
		return usageError("remove --key-file", "--install puts the key next to the config")
	case !i.install && i.config != "":
		return usageError("add --install", "--config changes a gateway")
	case i.Gateways == 0:
		return usageError("", "--gateways: is 0; a site needs at least one gateway")
	}
	if _, err := operator.ParsePublic(i.Operator); err != nil && i.Operator != "" {
		return usageError("`cistern operator` prints it; put it in quotes", "--operator: %w", err)
	}
	_, err := config.Parse("", fmt.Appendf(nil, "gateway.site = %q\nsite.key_file = 'k'\nsite.bootstrap_expect = %d", cmp.Or(i.Name, "default"), i.Gateways))
	if invalid, ok := errors.AsType[configdata.Errors](err); ok {
		flag := map[string]string{"gateway.site": "--site", "site.bootstrap_expect": "--gateways"}[invalid[0].Key]
		return usageError(invalid[0].Hint, "%s: %s", cmp.Or(flag, "--site"), invalid[0].Problem)
	}
	if metadata.ValidateStreamName(i.Topic()) != nil && !i.install {
		return usageError("use a short name of letters, digits, - and _", "--site: gives the invalid Kafka topic %q", i.Topic())
	}
	return nil
}

// findOperator sets the operator's public key, if there is one. It returns the path of the private key, or ""
// if it has not used one.
func (i *siteInit) findOperator() (path string, err error) {
	if i.Operator != "" {
		return "", nil
	}
	var own *operator.Key
	if i.install {
		path, _ = i.key.find()
		own, err = i.key.load()
	} else {
		own, path, err = i.key.loadOrCreate()
	}
	if err != nil || own == nil {
		return "", err
	}
	i.Operator = own.Public().String()
	return path, nil
}

// print creates the key, and prints the config and the next steps.
func (i *siteInit) print(c *cobra.Command) error {
	operatorPath, err := i.findOperator()
	if err != nil {
		return err
	}
	k, err := sitekey.Generate()
	if err != nil {
		return err
	}
	if err := k.Save(i.KeyFile); errors.Is(err, fs.ErrExist) {
		return withHint(err, "to join a site, copy its key; to create a key for another site, specify another file with --key-file")
	} else if err != nil {
		return err
	}
	i.Name = cmp.Or(i.Name, setup.UniqueName(k))
	if err := printf(c, "%s", i.Text()); err != nil {
		return err
	}
	fmt.Fprintf(c.ErrOrStderr(), siteInitNext, i.KeyFile, k.Fingerprint(), filepath.Base(i.KeyFile), i.Gateways, i.Topic())
	if operatorPath != "" {
		fmt.Fprintf(c.ErrOrStderr(), operatorKeyNote, operatorPath)
	}
	return nil
}

// installHere makes the gateway on this host the first one of a new site.
func (i *siteInit) installHere(c *cobra.Command, g *setup.Gateway) error {
	operatorPath, err := i.findOperator()
	if err != nil {
		return err
	}
	r, err := g.Init(i.Spec)
	if err != nil {
		return err
	}
	out := c.OutOrStdout()
	writeLine(out, "Added [site] to %s; the site key is %s.", g.File, g.Path(setup.KeyFile))
	if stream, ok := r.Config.Stream(metadata.DefaultStream); ok && r.Config.TopicOf(stream) != "" {
		writeLine(out, "Messages go to the Kafka topic %s.", r.Config.TopicOf(stream))
	}
	printMigration(out, g.Migration(&r.Config))
	switch {
	case i.Operator == "":
		fmt.Fprint(out, noOperatorWarning)
	case operatorPath != "":
		fmt.Fprintf(out, keyOnGatewayWarning, operatorPath)
	}
	client, err := restartGateway(c, g, r, "`cistern site invite` prints the command for the other gateways")
	if client == nil {
		return err
	}
	switch err := g.Adopt(c.Context(), client, i.key.load, stepPrinter(c)); {
	case errors.Is(err, useradmin.ErrNoKey):
		writeLine(out, "Users from `cistern user add` can't log in at other gateways until you run `cistern user sign` on your workstation.")
	case err != nil:
		writeLine(out, "Warning: other gateways won't get this one's users or site config yet: %s. `cistern status` says what to run.", human.Printable(err.Error()))
	}
	return fault.OutcomeUnknown.Wrap(printInvitation(c, client, defaultInviteTTL)) // the site exists by now
}
