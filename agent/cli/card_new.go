package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config"
	"cistern/agent/site/setup"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/transport/sitekey"
)

const cardNewHelp = `New creates a directory with the files for a site's SD cards:

    cistern.toml     the config of all gateways: edit it
    gateway-1.toml   the options of one gateway: copy it for each
    site.key         the site's secret
    users            who may publish; see "cistern user"
    .gitignore       keeps keys and users out of git

The config includes your public operator key: see "cistern operator".

    $ cistern card new plant-7
`

// cardUsers follows siteConfig in the config for cards.
const cardUsers = `
[mqtt]
# Who may publish: cistern user add NAME --file users
password_file = "users"
`

const gatewayConfig = `# Options for one gateway, for cistern card --overlay. Any option from
# cistern.toml can also be set here, and takes precedence.

[machine]
# Also the gateway's name on the site. It must never change.
hostname = "gateway-1"

# For wired Ethernet. The default is DHCP.
# address = "10.0.0.11/24"
# router = "10.0.0.1"
# dns = ["10.0.0.1"]

[site]
# Gateways that can fail together, like those on one power circuit or in one
# building, have the same zone. Replicas are placed in different zones.
# zone = "hall-1"
`

// gitignore keeps secrets out of git. The other files of the directory can be committed.
const gitignore = `# Secrets must not be in git. Keep a copy in a safe place.
*.key
*.nmconnection
users
*password*
# Images contain the same secrets.
*.img
`

const cardNewNext = `%[1]s is ready. Next:

  1. Edit %[1]s/cistern.toml: the uplink, the number of gateways.
  2. Add a user for the devices: cistern user add NAME --file %[1]s/users
  3. Copy the package cistern_VERSION_arm64.deb into %[1]s.
  4. Copy %[1]s/gateway-1.toml for each gateway, and change its hostname.
  5. For each gateway, flash a card with Raspberry Pi OS Lite, and run:
     cistern card %[1]s --overlay %[1]s/gateway-N.toml DRIVE

Keep a copy of the directory in a safe place, and of your operator key:
%[2]s
`

func newCardNew() *cobra.Command {
	var flag operatorFlag
	c := &cobra.Command{
		Use:   "new DIR",
		Short: "create the directory for a new site",
		Long:  cardNewHelp,
		Args:  arguments(1, 1, "one DIR"),
		RunE: func(c *cobra.Command, args []string) error {
			if existing, _ := os.ReadDir(args[0]); len(existing) > 0 {
				return usageError("specify another directory", "%s is not empty", args[0])
			}
			own, ownPath, err := flag.loadOrCreate()
			if err != nil {
				return err
			}
			if err := makeSiteDir(args[0], own.Public()); err != nil {
				return err
			}
			return printf(c, cardNewNext, args[0], ownPath)
		},
	}
	flag.add(c)
	return c
}

func makeSiteDir(dir string, by operator.PublicKey) error {
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	site := setup.Spec{Name: siteName(dir), KeyFile: setup.KeyFile, Operator: by.String(), Gateways: config.Default().Site.BootstrapExpect}
	for name, text := range map[string]string{
		config.MainFile:  site.Text(true) + cardUsers,
		"gateway-1.toml": gatewayConfig,
		"users":          "",
		".gitignore":     gitignore,
	} {
		if err := atomicfile.WriteBytes(filepath.Join(dir, name), []byte(text)); err != nil {
			return err
		}
	}
	key, err := sitekey.Generate()
	if err != nil {
		return err
	}
	return key.Save(filepath.Join(dir, setup.KeyFile))
}

// siteNameWord matches the parts of a directory's name that are valid in topics.
var siteNameWord = regexp.MustCompile(`[a-z0-9_]+`)

// siteName derives the name of a site from the path of its directory.
func siteName(dir string) string {
	const maxBytes = 40        // within the limit of the config
	dir, _ = filepath.Abs(dir) // "" without a working directory
	name := strings.Join(siteNameWord.FindAllString(strings.ToLower(filepath.Base(dir)), -1), "-")
	if name == "" {
		return "default"
	}
	return name[:min(len(name), maxBytes)]
}
