package access

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/sys"
)

// ExposedFiles returns warnings for secret files in [mqtt] and [kafka] that other users on this host can
// read. They are not errors because Mosquitto's files often have such permissions.
func ExposedFiles(c *config.Config) (warnings []string) {
	uid := os.Getuid()
	if dataOwner, ok := privdrop.OwnerOf(c.Gateway.Data); ok && uid == 0 { // root checks on behalf of the service user
		uid = dataOwner
	}
	check := func(file, danger string) {
		if warning := exposed(file, danger, uid); warning != "" {
			warnings = append(warnings, warning)
		}
	}
	check(c.MQTT.PasswordFile, "try passwords on its hashes")
	for _, l := range c.MQTT.Listeners {
		check(l.KeyFile, "pretend to be this gateway")
	}
	if c.Kafka.Address != "" {
		check(c.Kafka.KeyFile, "pretend to be this gateway")
	}
	return warnings
}

// exposed returns a warning if others can read a file. uid is the user that the gateway runs as.
func exposed(file, danger string, uid int) string {
	info, err := os.Stat(file)
	if err != nil || !sys.IsExposed(info) {
		return ""
	}
	hint := sys.ProtectCommand(file)
	fileOwner, _ := privdrop.OwnerOf(file)
	dirOwner, _ := privdrop.OwnerOf(filepath.Dir(file))
	ownedByGateway := fileOwner == uid || dirOwner == uid || sys.SameFile(filepath.Dir(file), config.PackageDir)
	if uid != 0 && !ownedByGateway {
		hint = fmt.Sprintf("it belongs to another user, so give the gateway a copy (sudo install -m 600 -o %d %s COPY) and use that in the local config", uid, sys.ShellQuote(file))
	}
	who := strings.Replace(sys.ExposedTo(info), "others", "other users of this host", 1)
	return fmt.Sprintf("%s: %s can read it, and %s: %s", file, who, danger, hint)
}
