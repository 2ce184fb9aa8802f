package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/install/service"
	"cistern/agent/site"
	"cistern/agent/site/invite"
	"cistern/agent/site/setup"
	"cistern/gossip/base/human"
	"cistern/gossip/transport/sitekey"
)

const siteJoinHelp = `Join adds this host to a site as a gateway. To get the code, run
"cistern site invite" on a gateway of that site.

    $ sudo cistern site join 10.0.0.11/4kq0z8m1w7c2x9d5t3hrb6vnfy0ae8gs

Join fetches that gateway's cistern.toml and the files it refers to. It checks
them, installs them in /etc/cistern, restarts the gateway, and waits until it is
in sync. Per-gateway options, such as the name, are not copied; this gateway's
own are preserved in gateway.toml. Neither is the TLS key of an SD card. On a
member of the same site, join refreshes the files.

A gateway with the same name as a dead one takes its place. The name is the host
name, unless --name is given.

Without the package, join writes the files to the current directory, or next to
--config, and you start the gateway yourself.
`

func newSiteJoin() *cobra.Command {
	var file, name string
	c := &cobra.Command{
		Use:   "join CODE",
		Short: "make this host a gateway of a site",
		Long:  siteJoinHelp,
		Args:  arguments(1, 1, "one CODE, from `cistern site invite` on a gateway of the site"),
		RunE: func(c *cobra.Command, args []string) error {
			code, err := invite.Parse(args[0])
			if err != nil {
				return usageError("copy the whole line that `cistern site invite` printed", "%w", err)
			}
			if err := sitekey.CheckName(name); err != nil && name != "" {
				return usageError("", "--name: %w", err)
			}
			return withLocalGateway(c, file, func(g *setup.Gateway) error { return joinSite(c, g, code, name) })
		},
	}
	globalString(c, "config", &file)
	c.Flags().StringVar(&name, "name", "", "this gateway's `NAME` (default: the host name)")
	return c
}

// joinSite installs the files of the inviting gateway, restarts this one, and prints the result.
func joinSite(c *cobra.Command, g *setup.Gateway, code invite.Code, name string) error {
	j, err := g.BeginJoin(c.Context(), code)
	switch {
	case errors.Is(err, invite.ErrExpired):
		return withHint(err, "`cistern site invite` on a gateway of the site prints a new code. Both gateways must run the same version")
	case errors.Is(err, invite.ErrUnreachable):
		return &exitError{err, "check that it runs, and that a firewall lets this host reach the port; or get a code from another gateway", exitNotRunning}
	case err != nil:
		return err
	}
	r, err := j.Install(name)
	if err != nil {
		return err
	}
	out := c.OutOrStdout()
	if r.UpToDate {
		return writeLine(out, "%s is a member of this site, and has the same files as %s.", r.Name, j.Host.Name)
	}
	if err := printJoined(out, j, r); err != nil {
		return err
	}
	client, err := restartGateway(c, g, &r.Installed, "`cistern site` shows it in the site")
	if client == nil {
		return err
	}
	switch membership, d, err := j.AwaitSync(c.Context(), client); {
	case err != nil:
		return err
	case membership == setup.Forming:
		return writeLine(out, "%s has found the others. The site forms when bootstrap_expect gateways run: use the same command on the next one.", d.Gateway.Name)
	case membership == setup.NotJoined:
		return withHint(fmt.Errorf("%s has the site's files, but has not joined it: %s", d.Gateway.Name, cmp.Or(d.Site.WaitsFor, quorumLine(d.Site))),
			"it keeps trying: see `cistern status`")
	default:
		return printMember(out, j, d)
	}
}

// printJoined prints which files were installed, and what the operator should know about the new config.
func printJoined(out io.Writer, j *setup.Join, r *setup.Joined) error {
	writeLine(out, "Got the site's files from %s. Changed in %s: %s.", j.Host.Name, j.Path(""), cmp.Or(strings.Join(r.Changed, ", "), "none"))
	if j.Service != nil {
		writeLine(out, "The previous ones are kept in %s.", service.BackupDir)
	} else if r.HadConfig {
		writeLine(out, "Replaced files are kept as *%s.", setup.BackupSuffix)
	}
	if len(r.NotCopied) > 0 {
		writeLine(out, "Not copied, since each gateway has its own: %s. Set them in %s if this one needs them.", human.Printable(strings.Join(r.NotCopied, ", ")), j.Path(config.OverlayFile))
	}
	for _, file := range r.Untrusted {
		writeLine(out, "Warning: the TLS key of %s was not copied, since each gateway of this site has its own. Devices with TLS reject %s\n"+
			"until %s is a certificate for %[2]s.local and %[4]s from the site's CA:\n%s.",
			j.Host.Name, r.Name, human.Printable(j.Path(file)), r.Config.VIPName(), site.CertificateHint)
	}
	if err := j.InData(&r.Config, func() error {
		printSiteAddress(out, &r.Config)
		printUnnamed(out, &r.Config, r.Name, j.LocalAddr)
		return nil
	}); err != nil {
		return err
	}
	printMigration(out, j.Migration(&r.Config))
	return nil
}

func printMember(out io.Writer, j *setup.Join, d *api.Document) error {
	has, lacks := setup.CountInSync(d)
	state := "and in sync"
	switch {
	case lacks > 0:
		state = "and still fetches records: see `cistern partitions`"
	case has == 0:
		state = "and serves devices; other gateways store their records"
	}
	err := writeLine(out, "%s is a gateway of %s, %s.", d.Gateway.Name, d.Site.Name, state)
	writeLine(out, "%s.", quorumLine(d.Site))
	if s := d.SiteConfig; j.Offer.Revision > 0 && (s == nil || s.Revision < j.Offer.Revision) {
		writeLine(out, "It is not running with the site config yet: see `cistern status`.")
	}
	for _, m := range j.Offer.Members {
		if m.Name != d.Gateway.Name && m.State != api.MemberAlive && m.State != api.MemberSuspect {
			writeLine(out, "%s is offline. If it is permanently gone, `sudo cistern site remove %[1]s` reassigns its replicas immediately.", m.Name)
		}
	}
	return err
}

// printUnnamed prints a warning for each listener whose certificate has neither the gateway's name, in any
// domain, nor its address.
func printUnnamed(out io.Writer, c *config.Config, name, address string) {
	for _, l := range c.MQTT.Listeners {
		if l.CertFile == "" {
			continue
		}
		cert, err := l.Server.Open().Certificate()
		if err != nil || cert.VerifyHostname(address) == nil || slices.ContainsFunc(cert.DNSNames, func(host string) bool {
			first, _, _ := strings.Cut(host, ".")
			return first == "*" || strings.EqualFold(first, name)
		}) {
			continue
		}
		writeLine(out, "Warning: %s names neither %s nor %s. Devices that connect to %s by one of these will reject it: see docs/guides/secure.md.",
			l.CertFile, name, address, l.Address)
	}
}

// printSiteAddress prints the address that the gateway chooses for its site, unless the config names it.
func printSiteAddress(out io.Writer, c *config.Config) {
	_, choice, _ := site.Host(c) // check.Start reports an error
	switch {
	case choice == nil:
	case len(choice.Others) == 0:
		writeLine(out, "Other gateways reach %s at %s.", datadir.Name(&c.Gateway), choice)
	default:
		writeLine(out, "Other gateways reach %s at %s, not at %s. To change that, set advertise in [site] of %s.",
			datadir.Name(&c.Gateway), choice, strings.Join(choice.Others, ", "), config.OverlayFile)
	}
}
