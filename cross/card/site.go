package main

import (
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/install/service"
	"cistern/agent/site/setup"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/transport/sitekey"
)

// defaultSiteDir is in the home directory. It does not name its site, since every site would have that name.
const defaultSiteDir = "cistern-site"

// Names in a site's directory, besides the config and the site key.
const (
	gatewaysDir    = "gateways" // NAME.toml is the overlay of each card that was made, and NAME.tls/ has its certificate
	packagesDir    = "packages" // each version that went onto a card
	usersFile      = "users"
	aclFile        = "acl"
	firstDevice    = "sensor-1" // for the first reading
	adminUser      = "admin"
	passwordSuffix = ".password" // follows the name of a user; these files never go onto a card
	// unusedFile exists until the site has its first card. A directory that has lost files, or was put together
	// by hand, therefore never starts a second site.
	unusedFile = "no-card-yet"
	// firstCardPrefix and the token of the first card name unusedFile until that card is complete.
	firstCardPrefix = "first-card-"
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
# If this is set before the cards are made, their certificates have the address too, besides its name:
# virtual_ip = "10.0.0.10/24"

[mqtt]
password_file = "users"
acl_file = "acl"

# In place of tls.pem and tls.key, each card gets its own certificate from the CA in ca.pem.
[[mqtt.listener]]
address = ":8883"
cert_file = "tls.pem"
key_file = "tls.key"

# For sensors without TLS. Anyone on the network can read their passwords, so delete it if you have none.
[[mqtt.listener]]
address = ":1883"

[status]
http = ":7612"
cert_file = "tls.pem"
key_file = "tls.key"

[uplink.kafka]
brokers = []
topic = "` + config.SiteTopic + `"

` + downlinkSection

// downlinkSection lets an operator manage a site that nothing but Kafka reaches.
const downlinkSection = `# With Kafka, the site reads changes to its config and its users from this topic.
[downlink]
topic = "` + config.DefaultCommandTopic + `"
# The MQTT topics to which Kafka may send commands for devices, such as ["cmnd/#"].
allow = []
`

// aclTemplate gives each device the topics with its name. The package has it as an example.
//
//go:embed acl
var aclTemplate string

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
users.token
*password*

# These are only large.
*.deb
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

// createSiteDir creates the directory of a new site, or starts over if that was interrupted. It returns the site's name.
func createSiteDir(dir string, brokers []string) (name string, err error) {
	s := &siteDir{dir: dir}
	if existing, _ := os.ReadDir(dir); len(existing) > 0 && !s.isUnused() {
		return "", fmt.Errorf("%s is not empty, and has no %s: pass another directory with --site", dir, config.MainFile)
	}
	key, err := sitekey.Generate()
	if err != nil {
		return "", err
	}
	switch name = siteName(dir); name {
	case "":
		return "", fmt.Errorf("the site and its Kafka topic are named after %s, so that name needs letters from a to z, or digits", dir)
	case defaultSiteDir:
		name = setup.UniqueName(key)
	}
	if err := checkNameIsFree(name, dir, nil); err != nil {
		return "", err
	}
	return name, s.create(name, key, brokers)
}

func (s *siteDir) create(name string, key sitekey.Key, brokers []string) error {
	operatorKey, _ := operator.DefaultPath()
	owner, err := operator.LoadOrCreate(operatorKey)
	if err != nil {
		return err
	}
	text, err := withBrokers(fmt.Appendf(nil, configTemplate, name, owner.Public()), brokers)
	if err != nil {
		return err
	}
	files, err := newSiteFiles(key)
	if err != nil {
		return err
	}
	if err := atomicfile.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(s.path(unusedFile), nil, 0o600); err != nil { // first, and without a temporary file: see above
		return err
	}
	for name, content := range files {
		if err := atomicfile.WriteBytes(s.path(name), []byte(content)); err != nil {
			return err
		}
	}
	if err := errors.Join(s.createCA(), s.createPlaceholder(), cardusers.Register(name, s.path(usersFile), s.path(setup.KeyFile))); err != nil {
		return err
	}
	return atomicfile.WriteBytes(s.path(config.MainFile), text) // last: see isSiteDir
}

// newSiteFiles returns the site key, the users and the other small files of a new site, by name.
func newSiteFiles(key sitekey.Key) (map[string]string, error) {
	files := map[string]string{setup.KeyFile: string(key.Line()), aclFile: aclTemplate, ".gitignore": gitignore}
	hashes := map[string]string{cardusers.ReservedUser: userlist.Removed}
	for _, user := range []string{adminUser, firstDevice} {
		password := users.RandomPassword()
		hash, err := users.Hash(password, true)
		if err != nil {
			return nil, err
		}
		hashes[user] = hash
		files[user+passwordSuffix] = password + "\n"
	}
	all := users.Parse(usersFile, nil)
	err := all.SetHashes(hashes)
	files[usersFile] = string(all.Text())
	return files, err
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

func (s *siteDir) certificateDir(gateway string) string {
	return filepath.Join(s.dir, gatewaysDir, gateway+".tls")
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

// register records the name of a gateway.
func (s *siteDir) register(gateway string) error {
	if slices.Contains(s.gateways, gateway) {
		return nil
	}
	if err := atomicfile.MkdirAll(s.path(gatewaysDir), 0o700); err != nil {
		return err
	}
	s.gateways = append(s.gateways, gateway)
	return atomicfile.WriteBytes(s.overlay(gateway), fmt.Appendf(nil, overlayTemplate, gateway))
}

// claimFirst reports whether the card with this token is the site's first, now or since an interrupted run. It takes
// one rename, so no two cards can both succeed.
func (s *siteDir) claimFirst(token string) (isFirst bool, err error) {
	claim := s.path(firstCardPrefix + token)
	if err := os.Rename(s.path(unusedFile), claim); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	_, err = os.Stat(claim)
	return err == nil, atomicfile.SyncDir(s.dir)
}

// endClaim passes the claim of a card that could not be written on to the next card, and otherwise deletes it. Most
// cards have none. If this fails, the next card may need --first.
func (s *siteDir) endClaim(token string, isWritten bool) {
	claim := s.path(firstCardPrefix + token)
	if isWritten {
		_ = os.Remove(claim)
	} else {
		_ = os.Rename(claim, s.path(unusedFile))
	}
}

// forget frees the name of a gateway that never ran, unless the operator has edited its overlay.
func (s *siteDir) forget(gateway string) {
	if text, _ := os.ReadFile(s.overlay(gateway)); string(text) == fmt.Sprintf(overlayTemplate, gateway) {
		_ = os.Remove(s.overlay(gateway))
		_ = os.RemoveAll(s.certificateDir(gateway))
	}
}

// keepPackages copies the packages into the site's directory. An upgrade needs the running version for its rollback,
// and by then the clone is newer.
func (s *siteDir) keepPackages(packages map[string]string) error {
	if err := atomicfile.MkdirAll(s.path(packagesDir), 0o700); err != nil {
		return err
	}
	for _, file := range packages {
		content, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if err := atomicfile.WriteBytes(filepath.Join(s.path(packagesDir), filepath.Base(file)), content); err != nil {
			return err
		}
	}
	return nil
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

// siteName derives the name of a site from the path of its directory. It may be "".
func siteName(dir string) string {
	const maxBytes = 40 // within the limit of the config
	name := strings.Join(siteNameWord.FindAllString(strings.ToLower(filepath.Base(dir)), -1), "-")
	return name[:min(len(name), maxBytes)]
}
