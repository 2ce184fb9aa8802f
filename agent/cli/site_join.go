package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/install/service"
	"cistern/agent/rollout/upgrade"
	"cistern/agent/site"
	"cistern/agent/site/invite"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/base/sys"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

const siteJoinHelp = `Join makes this machine a gateway of a site. "cistern site invite" at a gateway
of that site prints the code.

    $ sudo cistern site join 10.0.0.11/4kq0z8m1w7c2x9d5t3hrb6vnfy0ae8gs

Join fetches that gateway's cistern.toml, the files that it names, and the
update.pub that the code was made for. It checks them, installs them in
/etc/cistern, restarts the gateway, and waits until it is in sync. Keys of a
single gateway, such as its name, are not copied; those of this one are kept, in
gateway.toml. On a member of the same site, join refreshes the files. It never
replaces update.pub.

A gateway that has the name of a dead one takes its place. The name is the host
name, or that of --name.

Without the package, join writes the files into the current folder, or beside
--config, and you start the gateway.
`

func newSiteJoin() *cobra.Command {
	var file, name string
	c := &cobra.Command{
		Use:   "join CODE",
		Short: "make this machine a gateway of a site",
		Long:  siteJoinHelp,
		Args:  arguments(1, 1, "one CODE, from `cistern site invite` at a gateway of the site"),
		RunE: func(c *cobra.Command, args []string) error {
			code, err := invite.Parse(args[0])
			if err != nil {
				return usageError("copy the whole line that `cistern site invite` has printed", "%w", err)
			}
			if err := sitekey.CheckName(name); err != nil && name != "" {
				return usageError("", "--name: %w", err)
			}
			g, err := findLocalGateway(c.Context(), file)
			if err != nil {
				return err
			}
			j := &joining{localGateway: g, out: c.OutOrStdout()}
			if err := j.fetch(c.Context(), code); err != nil {
				return err
			}
			return j.join(c, name)
		},
	}
	takeString(c, "config", &file)
	c.Flags().StringVar(&name, "name", "", "this gateway's `NAME` (default: the host name)")
	return c
}

// joining is a run of site join.
type joining struct {
	*localGateway
	out   io.Writer
	offer *invite.Offer
	host  api.Member // the inviting gateway
	own   string     // the address from which this machine reaches it

	notCopied  []string // the per-gateway options of the inviting gateway
	updateKeys []byte   // for a new update.pub; nil for none
}

// fetch gets the offer, and checks that this gateway may join its site.
func (j *joining) fetch(ctx context.Context, code invite.Code) (err error) {
	j.offer, j.own, err = invite.Fetch(ctx, code)
	switch {
	case errors.Is(err, invite.ErrEnded):
		return withHint(err, "`cistern site invite` at a gateway of the site prints a new code")
	case errors.Is(err, invite.ErrUnreachable):
		return &exitError{err, "check that it runs, and that a firewall lets this machine reach the port; or get a code from another gateway", exitNotRunning}
	case err != nil:
		return err
	}
	for i := range j.offer.Members {
		m := &j.offer.Members[i]
		if m.Name = human.Printable(m.Name); m.Self {
			j.host = *m
		}
	}
	switch id := j.siteID(); {
	case j.running != nil && j.running.Site != nil && j.running.Site.Quorum.Removed:
		return j.errOtherSite("this gateway was removed from its site")
	case id != "" && id != j.offer.SiteID:
		return j.errOtherSite(fmt.Sprintf("this gateway belongs to another site (%s, id %s)", j.before.Gateway.Site, id))
	}
	return j.chooseUpdateKeys(code)
}

// chooseUpdateKeys sets j.updateKeys. These keys install packages as root, so the inviting gateway's word does not count.
func (j *joining) chooseUpdateKeys(code invite.Code) (err error) {
	path := j.path(upgrade.PublicFile)
	if own := j.read(upgrade.PublicFile); own != nil {
		if offered := j.offer.UnverifiedUpdateKeys; offered != nil && !bytes.Equal(own, offered) {
			writeLine(j.out, "%s has another %s. This gateway keeps its own. To take that one, delete %s, and join again.", j.host.Name, upgrade.PublicFile, path)
		}
		return nil
	}
	install := "`sudo install -m 644 " + upgrade.PublicFile + " " + sys.ShellQuote(path) + "`"
	if j.updateKeys, err = code.UpdateKeys(j.offer); err != nil {
		return withHint(fmt.Errorf("%w; nothing was changed", err), "check the end of the code. If it is right, compare the two files. To join with your own: "+install+", and this command again")
	}
	if j.updateKeys == nil && j.offer.UnverifiedUpdateKeys != nil {
		writeLine(j.out, "Warning: the code was made without %s, so this gateway accepts no updates. To change that, copy yours here, and run %s.", upgrade.PublicFile, install)
	}
	return nil
}

// join installs the offer, restarts the gateway, and prints the result.
func (j *joining) join(c *cobra.Command, name string) error {
	files, err := j.makeFiles()
	if err != nil {
		return err
	}
	if name, err = j.chooseName(name, files); err != nil {
		return err
	}
	changed := slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool {
		old := j.read(name)
		return old != nil && bytes.Equal(old, files[name])
	})
	if len(changed) == 0 && j.running != nil && j.running.Site != nil && j.running.Site.Formed {
		return writeLine(j.out, "%s is a member of this site, and has the same files as %s.", name, j.host.Name)
	}
	memory := site.Memory{Gateways: j.offer.Gateways}
	if j.offer.SiteID != "" {
		memory.Expect = new(0)
	}
	hadFile := j.read(config.MainFile) != nil
	conf, err := j.install(c, "site-join", files, memory)
	if err != nil {
		return err
	}
	writeLine(j.out, "Got the site's files from %s. Changed in %s: %s.", j.host.Name, j.path(""), cmp.Or(strings.Join(changed, ", "), "none"))
	if j.service != nil {
		writeLine(j.out, "The former ones are kept in %s.", service.BackupFolder)
	} else if hadFile {
		writeLine(j.out, "Replaced files are kept as *%s.", formerSuffix)
	}
	if others := slices.DeleteFunc(j.notCopied, func(key string) bool { return strings.HasPrefix(key, "gateway.") }); len(others) > 0 {
		writeLine(j.out, "Not copied, since each gateway has its own: %s. Set them in %s if this one needs them.", human.Printable(strings.Join(others, ", ")), j.path(config.OverlayFile))
	}
	if err := j.inData(&conf, func() error {
		printSiteAddress(j.out, &conf)
		printUnnamed(j.out, &conf, name, j.own)
		return nil
	}); err != nil {
		return err
	}
	j.printConsequences(j.out, &conf)
	client, err := j.restart(c, &conf, "site-join", "`cistern site` shows it in the site")
	if client == nil {
		return err
	}
	return j.awaitSync(c.Context(), client)
}

// chooseName returns the gateway's name, and writes it into the overlay if it is a new one. flag is the value of --name. If a
// gateway that runs has the host name already, as with several "raspberrypi", the end of this one's address is added.
func (j *joining) chooseName(flag string, files map[string][]byte) (name string, err error) {
	present := j.name
	isTaken := func(name string) bool {
		return slices.ContainsFunc(j.offer.Members, func(m api.Member) bool {
			isThis := j.running != nil && j.running.Site != nil && j.running.Site.Self() != nil && j.running.Site.Self().Address == m.Address
			return m.Name == name && m.State == api.MemberAlive && !isThis
		})
	}
	name = cmp.Or(flag, present)
	if isTaken(name) && flag == "" && j.before.Gateway.Name == "" {
		name += "-" + j.own[strings.LastIndexAny(j.own, ".:")+1:]
		writeLine(j.out, "Another gateway has the name %s, so this one is %s.", present, name)
	}
	if isTaken(name) {
		return "", withHint(fmt.Errorf("the site has a gateway %s, and it is running; nothing was changed", name), "give this one another name with --name NAME")
	}
	if name != present {
		files[config.OverlayFile], err = service.Set(j.overlay(files), "gateway.name", name)
	}
	return name, err
}

const (
	syncWait = 30 * time.Second
	// placeWait is how long a new member waits for its first replica. A site may have enough gateways without it.
	placeWait = 3 * time.Second
)

// awaitSync waits until the gateway is in sync, for syncWait at most, and prints its state.
func (j *joining) awaitSync(ctx context.Context, client *api.Client) error {
	for began := time.Now(); ; {
		d, err := client.Status(ctx)
		isLate := time.Since(began) > syncWait
		switch {
		case err != nil || d.Site == nil:
			if isLate {
				return withHint(cmp.Or(err, api.ErrNoSite), "`journalctl -u cistern` shows why")
			}
		case !d.Site.Formed && j.offer.SiteID == "" && len(d.Site.Members) > 1:
			return writeLine(j.out, "%s has found the others. The site forms when bootstrap_expect gateways run: use the same command on the next one.", d.Gateway.Name)
		case !d.Site.Formed || d.Site.WaitsFor != "":
			if isLate {
				return withHint(fmt.Errorf("%s has the site's files, but has not joined it: %s", d.Gateway.Name, cmp.Or(d.Site.WaitsFor, quorumLine(d.Site))),
					"it keeps trying: see `cistern status`")
			}
		case !isLate && !hasSettings(d, j.offer.Revision): // it restarts once more for them
		default:
			if has, lacks := countInSync(d); isLate || lacks == 0 && (has > 0 || time.Since(began) > placeWait) {
				return j.printMember(d, has, lacks)
			}
		}
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
}

// hasSettings reports whether a gateway runs with a revision of the site's settings or a later one, or has refused it.
func hasSettings(d *api.Document, revision int64) bool {
	s := cmp.Or(d.Settings, new(api.SettingsState))
	return s.Revision >= revision && !s.Trial || s.Refused != nil
}

// countInSync returns the numbers of a gateway's replicas that are in sync, and that are not. has is without tables,
// which every gateway has.
func countInSync(d *api.Document) (has, lacks int) {
	for s, p := range d.Partitions() {
		switch {
		case s.Origin != "":
		case !slices.Contains(p.Replicas, d.Gateway.Name):
		case !slices.Contains(p.ISR, d.Gateway.Name):
			lacks++
		case !metadata.IsReserved(s.Name):
			has++
		}
	}
	return has, lacks
}

func (j *joining) printMember(d *api.Document, has, lacks int) error {
	state := "and in sync"
	switch {
	case lacks > 0:
		state = "and still fetches records: see `cistern partitions`"
	case has == 0:
		state = "and serves devices; other gateways store their records"
	}
	err := writeLine(j.out, "%s is a gateway of %s, %s.", d.Gateway.Name, d.Site.Name, state)
	writeLine(j.out, "%s.", quorumLine(d.Site))
	if s := d.Settings; j.offer.Revision > 0 && (s == nil || s.Revision < j.offer.Revision) {
		writeLine(j.out, "It does not run with the site's settings yet: see `cistern status`.")
	}
	for _, m := range j.offer.Members {
		if m.Name != d.Gateway.Name && m.State != api.MemberAlive && m.State != api.MemberSuspect {
			writeLine(j.out, "%s is away. If it is gone for good, others get its replicas at once after `sudo cistern site remove %[1]s`.", m.Name)
		}
	}
	return err
}

// printUnnamed prints a warning for each listener whose certificate has neither the gateway's name, in any domain, nor its address.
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
		writeLine(out, "Warning: %s names neither %s nor %s. Devices that connect to %s by one of these will refuse it: see docs/secure.md.",
			l.CertFile, name, address, l.Address)
	}
}

// printSiteAddress prints the address that the gateway chooses for its site, unless the configuration names it.
func printSiteAddress(out io.Writer, c *config.Config) {
	_, choice, _ := site.Host(c) // agent.CheckStart reports an error
	switch {
	case choice == nil:
	case len(choice.Others) == 0:
		writeLine(out, "Other gateways reach %s at %s.", agent.Name(&c.Gateway), choice)
	default:
		writeLine(out, "Other gateways reach %s at %s, not at %s. To change that, set advertise in [site] of %s.",
			agent.Name(&c.Gateway), choice, strings.Join(choice.Others, ", "), config.OverlayFile)
	}
}

// makeFiles returns the files of the offer for this gateway's folder, by their names there.
func (j *joining) makeFiles() (files map[string][]byte, err error) {
	text, err := j.withoutHost(j.offer.Config)
	if err != nil {
		return nil, fmt.Errorf("the %s of %s: %w", config.MainFile, j.host.Name, err)
	}
	files = map[string][]byte{config.MainFile: nil, config.OverlayFile: nil, upgrade.PublicFile: j.updateKeys} // reserves the names
	if j.service != nil {
		for _, file := range j.service.EnvironmentFiles() { // root's processes get their variables
			files[strings.TrimPrefix(file, j.service.Folder+"/")] = nil
		}
	}
	for _, written := range slices.Sorted(maps.Keys(j.offer.Files)) {
		name, isSame := j.nameFor(written, files)
		if files[name] = append([]byte{}, j.offer.Files[written]...); !isSame {
			text = replaceString(text, written, name)
		}
	}
	overlay, _ := config.Parse(config.OverlayFile, j.read(config.OverlayFile)) // install reports errors
	for _, f := range overlay.Files() {
		if f.Key != "site.key_file" { // such as this gateway's own certificate
			delete(files, strings.TrimPrefix(f.Path, j.path("")+"/"))
		}
	}
	files[config.MainFile] = append([]byte{}, text...)
	maps.DeleteFunc(files, func(_ string, content []byte) bool { return content == nil })
	return files, j.keepOwnKeys(files)
}

// withoutHost returns the inviting gateway's configuration without the keys and the address of that gateway.
func (j *joining) withoutHost(text []byte) (_ []byte, err error) {
	c, _ := config.Parse(config.MainFile, text) // install reports errors
	options := c.PerGatewayOptions(text)
	for _, key := range slices.Sorted(maps.Keys(options)) {
		value, _ := options[key].(string)
		host, port, _ := net.SplitHostPort(value)
		ip, _ := netip.ParseAddr(host)
		switch {
		case j.isDefault(key, options[key]):
		case c.ScopeOf(key) == config.PerGateway || port == "":
			j.notCopied = append(j.notCopied, key)
			if text, err = service.Remove(text, key); err != nil || c.PerGatewayOptions(text)[key] != nil {
				return nil, fmt.Errorf("%s can't be left out: move it into %s there", key, config.OverlayFile)
			}
		case host != "" && !ip.IsLoopback() && !ip.IsUnspecified():
			text = replaceString(text, value, ":"+port)
		}
	}
	// A listener on one address must not get all addresses: it may have no users.
	host, _, _ := net.SplitHostPort(j.host.Address)
	for _, address := range append([]string{c.Kafka.Address, c.Status.HTTP}, c.MQTT.Addresses()...) {
		if h, port, err := net.SplitHostPort(address); err == nil && h == host && !net.ParseIP(h).IsLoopback() {
			text = replaceString(text, address, net.JoinHostPort(j.own, port))
		}
	}
	return text, nil
}

// isDefault reports whether the value of a per-gateway option is right for this gateway, whichever file has it.
func (j *joining) isDefault(key string, value any) bool {
	return key == "gateway.data" && value == config.PackageData && j.service != nil
}

// nameFor returns the local name for a file of the offer. The name is not a key of taken. isSame reports whether the path in
// the configuration needs no change.
func (j *joining) nameFor(written string, taken map[string][]byte) (name string, isSame bool) {
	name = path.Clean(written)
	if j.service != nil {
		name = strings.TrimPrefix(name, j.service.Folder+"/")
	}
	_, isTaken := taken[name]
	isFlat := !strings.Contains(name, "/") || j.service != nil
	if filepath.IsLocal(name) && isFlat && !strings.HasPrefix(name, ".") && !isTaken {
		return name, true
	}
	base := strings.TrimLeft(filepath.Base(name), "./")
	for n := 1; ; n++ {
		if name = base; n > 1 {
			name = fmt.Sprintf("%d-%s", n, base)
		}
		if _, isTaken := taken[name]; !isTaken && j.offer.Files[name] == nil && name != "" {
			return name, false
		}
	}
}

// keepOwnKeys moves the keys of this gateway from its present cistern.toml into the overlay in files.
func (j *joining) keepOwnKeys(files map[string][]byte) (err error) {
	c, _ := config.Parse(config.MainFile, files[config.MainFile]) // install reports errors
	own, shared, overlay := c.PerGatewayOptions(j.read(config.MainFile)), c.PerGatewayOptions(files[config.MainFile]), c.PerGatewayOptions(j.overlay(files))
	for _, key := range slices.Sorted(maps.Keys(own)) {
		value := own[key]
		isCovered := reflect.DeepEqual(value, shared[key]) || j.isDefault(key, value)
		if isCovered || overlay[key] != nil {
			continue
		}
		if files[config.OverlayFile], err = service.Set(j.overlay(files), key, value); err != nil {
			return fmt.Errorf("%s: %w", j.path(config.OverlayFile), err)
		}
	}
	return nil
}

// overlay returns the overlay in files, or else the present one.
func (j *joining) overlay(files map[string][]byte) []byte {
	if text, ok := files[config.OverlayFile]; ok {
		return text
	}
	return j.read(config.OverlayFile)
}

// replaceString replaces a string in a TOML text, in whichever table it is.
func replaceString(text []byte, old, new string) []byte {
	for _, quoted := range []string{`"` + old + `"`, "'" + old + "'"} {
		text = bytes.ReplaceAll(text, []byte(quoted), fmt.Appendf(nil, "%q", new))
	}
	return text
}
