package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/install/service"
	"cistern/agent/site/setup"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/bridge/netutil/admission"
	"cistern/firmware/card"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/transport/sitekey"
)

// Names in a site's directory, besides the config and the site key.
const (
	gatewaysDir  = "gateways" // NAME.toml is the overlay of each card that was made
	usersFile    = "users"
	deviceUser   = "device"
	passwordFile = "device.password" // of deviceUser; it never goes onto a card
	// unusedFile exists until the site has its first card. A directory that has lost files, or was put together
	// by hand, therefore never starts a second site.
	unusedFile = "no-card-yet"
)

const configTemplate = `# The config of all gateways of this site. After a change, prepare their cards again.
# docs/reference/options.md lists all options. Those for one gateway go into gateways/NAME.toml.

[gateway]
site = %q

[site]
key_file = "site.key"
# Who may configure gateways and add users: cistern operator
operators = [%q]
# Gateways only join this site. Its first card may start it, once.
bootstrap_expect = 0

[mqtt]
password_file = "users"

[[mqtt.listener]]
address = ":1883"

[status]
# This opens the web UI to the network, with HTTPS and a login:
# http = ":7612"

[uplink.kafka]
brokers = []
`

const overlayTemplate = `# The options of this gateway. They override those in cistern.toml.

[machine]
# Also the gateway's name. It must never change.
hostname = %q

# A static address for wired Ethernet. The default is DHCP.
# address = "10.0.0.11/24"
# router = "10.0.0.1"
# dns = ["10.0.0.1"]
`

const gitignore = `# Secrets must not be in git. Keep a copy in a safe place.
*.key
*.nmconnection
users
*password*
`

// siteDir is the directory on the workstation from which all cards of a site are made.
type siteDir struct {
	dir          string
	fingerprints []string // of the site's keys, newest first
	gateways     []string // the names of its cards
}

func isSiteDir(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, config.MainFile))
	return err == nil
}

// createSiteDir creates the directory of a new site.
func createSiteDir(dir string, brokers []string) error {
	if existing, _ := os.ReadDir(dir); len(existing) > 0 {
		return fmt.Errorf("%s is not empty, and has no %s: pass another directory with --site", dir, config.MainFile)
	}
	operatorKey, _ := operator.DefaultPath()
	owner, err := operator.LoadOrCreate(operatorKey)
	if err != nil {
		return err
	}
	text, err := withBrokers(fmt.Appendf(nil, configTemplate, siteName(dir), owner.Public()), brokers)
	if err != nil {
		return err
	}
	key, err := sitekey.Generate()
	if err != nil {
		return err
	}
	password := strings.ToLower(rand.Text())
	hash, err := users.Hash(password, true)
	if err != nil {
		return err
	}
	if err := atomicfile.MkdirAll(filepath.Join(dir, gatewaysDir), 0o700); err != nil {
		return err
	}
	for name, content := range map[string]string{
		setup.KeyFile: string(key.Line()),
		usersFile:     deviceUser + ":" + hash + "\n",
		passwordFile:  password + "\n",
		unusedFile:    "",
		".gitignore":  gitignore,
	} {
		if err := atomicfile.WriteBytes(filepath.Join(dir, name), []byte(content)); err != nil {
			return err
		}
	}
	return atomicfile.WriteBytes(filepath.Join(dir, config.MainFile), text) // last: see isSiteDir
}

func openSiteDir(dir string) (*siteDir, error) {
	s := &siteDir{dir: dir}
	keys, err := sitekey.LoadAll(s.path(setup.KeyFile))
	if err != nil {
		return nil, err
	}
	for _, k := range keys {
		s.fingerprints = append(s.fingerprints, k.Fingerprint())
	}
	overlays, _ := fs.Glob(os.DirFS(s.path(gatewaysDir)), "[^.]*.toml") // the pattern is valid
	for _, file := range overlays {
		s.gateways = append(s.gateways, strings.TrimSuffix(file, ".toml"))
	}
	return s, nil
}

func (s *siteDir) path(name string) string { return filepath.Join(s.dir, name) }

// isUnused reports whether the next card would be the site's first.
func (s *siteDir) isUnused() bool {
	_, err := os.Stat(s.path(unusedFile))
	return err == nil
}

func (s *siteDir) overlay(gateway string) string {
	return filepath.Join(s.dir, gatewaysDir, gateway+".toml")
}

// load returns the results of [config.LoadForSDCard] for a gateway, which need not have an overlay yet.
func (s *siteDir) load(gateway string) (config.Config, map[string]string, error) {
	if !slices.Contains(s.gateways, gateway) {
		return config.LoadForSDCard(s.dir, "")
	}
	return config.LoadForSDCard(s.dir, s.overlay(gateway))
}

func (s *siteDir) unusedName() string {
	for n := len(s.gateways) + 1; ; n++ {
		if name := fmt.Sprint("gateway-", n); !slices.Contains(s.gateways, name) {
			return name
		}
	}
}

// register records that a card is made for a gateway. If undo fails, the site has a name too many, or its next
// card needs --first.
func (s *siteDir) register(gateway string) (id card.Identity, undo func(), err error) {
	id = card.Identity{Site: s.fingerprints[0], Gateway: gateway, FirstOfName: !slices.Contains(s.gateways, gateway)}
	if id.FirstOfName {
		if err := atomicfile.MkdirAll(s.path(gatewaysDir), 0o700); err != nil {
			return id, nil, err
		}
		if err := atomicfile.WriteBytes(s.overlay(gateway), fmt.Appendf(nil, overlayTemplate, gateway)); err != nil {
			return id, nil, err
		}
		s.gateways = append(s.gateways, gateway)
	}
	id.FirstOfSite = os.Remove(s.path(unusedFile)) == nil
	undo = func() {
		if id.FirstOfName {
			s.forget(gateway)
		}
		if id.FirstOfSite {
			_ = atomicfile.WriteBytes(s.path(unusedFile), nil)
		}
	}
	return id, undo, atomicfile.SyncDir(s.dir)
}

// forget frees the name of a gateway that never ran, unless the operator has edited its overlay.
func (s *siteDir) forget(gateway string) {
	if text, _ := os.ReadFile(s.overlay(gateway)); string(text) == fmt.Sprintf(overlayTemplate, gateway) {
		_ = os.Remove(s.overlay(gateway))
	}
}

func (s *siteDir) setBrokers(brokers []string) error {
	text, err := os.ReadFile(s.path(config.MainFile))
	if err != nil {
		return err
	}
	if text, err = withBrokers(text, brokers); err != nil {
		return err
	}
	return atomicfile.WriteBytes(s.path(config.MainFile), text)
}

func withBrokers(text []byte, brokers []string) ([]byte, error) {
	return service.Set(text, "uplink.kafka.brokers", brokers)
}

// checkBrokers returns an error unless a gateway could connect to each address.
func checkBrokers(brokers []string) error {
	for _, broker := range brokers {
		if err := checkOption("uplink.kafka.brokers", []string{broker}); err != nil {
			return fmt.Errorf("the Kafka address: %w", err)
		}
		if admission.IsLoopback(broker) {
			return fmt.Errorf("on the gateway, %s would be the gateway itself: use the address that Kafka has on the network", broker)
		}
	}
	return nil
}

// checkName returns an error unless name is a valid host name, or "".
func checkName(name string) error {
	if err := checkOption("machine.hostname", name); err != nil {
		return fmt.Errorf("the gateway's name %w", err)
	}
	return nil
}

// checkOption returns the problem that the config would report for a value, without a position in a file.
func checkOption(key string, value any) error {
	text, err := service.Set(nil, key, value)
	if err != nil {
		return err
	}
	_, err = config.Parse("", text)
	if invalid, ok := errors.AsType[configdata.Errors](err); ok {
		return errors.New(strings.TrimSuffix(invalid[0].Problem+"; "+invalid[0].Hint, "; "))
	}
	return err
}

// siteNameWord matches the parts of a directory's name that are valid in topics.
var siteNameWord = regexp.MustCompile(`[a-z0-9_]+`)

// siteName derives the name of a site from the path of its directory.
func siteName(dir string) string {
	const maxBytes = 40 // within the limit of the config
	name := strings.Join(siteNameWord.FindAllString(strings.ToLower(filepath.Base(dir)), -1), "-")
	if name == "" {
		return "default"
	}
	return name[:min(len(name), maxBytes)]
}
