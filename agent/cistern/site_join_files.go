package main

import (
	"bytes"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"cistern/agent/config"
	"cistern/agent/service"
	"cistern/agent/update"
	"cistern/gossip/textfile"
)

// Keys that belong to one gateway. Those in addressKeys have a port, which gateways may share.
var (
	ownKeys     = []string{"gateway.name", "gateway.data", "site.advertise", "site.zone", "kafka.advertise", "status.socket"}
	addressKeys = []string{"site.gossip", "site.listen"}
)

// makeFiles returns the files of the offer for this gateway's folder, by their names there.
func (j *joining) makeFiles() (files map[string][]byte, err error) {
	text, err := j.withoutHost(j.offer.Config)
	if err != nil {
		return nil, fmt.Errorf("the %s of %s: %w", config.MainFile, j.host.Name, err)
	}
	files = map[string][]byte{config.MainFile: nil, config.OverlayFile: nil, update.PublicFile: j.offer.UpdateKeys} // reserves the names
	if own := j.read(update.PublicFile); own != nil && j.offer.UpdateKeys != nil && !bytes.Equal(own, j.offer.UpdateKeys) {
		files[update.PublicFile] = nil // its key installs packages as root, which a gateway of the site must not be able to
		writeLine(j.out, "%s has another %s. This gateway keeps its own. To take that one, delete %s, and join again.", j.host.Name, update.PublicFile, j.path(update.PublicFile))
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
	for _, key := range ownKeys {
		if value := stringAt(text, key); value == "" || j.isDefault(key, value) {
			continue
		}
		if text, err = service.Remove(text, key); err != nil || stringAt(text, key) != "" {
			return nil, fmt.Errorf("%s can't be left out: move it into %s there", key, config.OverlayFile)
		}
	}
	for _, key := range addressKeys {
		host, port, _ := net.SplitHostPort(stringAt(text, key))
		if ip, _ := netip.ParseAddr(host); host != "" && !ip.IsLoopback() && !ip.IsUnspecified() {
			text = replaceString(text, stringAt(text, key), ":"+port)
		}
	}
	// A listener on one address must not get all addresses: it may have no users.
	host, _, _ := net.SplitHostPort(j.host.Address)
	c, _ := config.Parse(config.MainFile, text) // install reports errors
	addresses := []string{c.Kafka.Address, c.Status.HTTP}
	for _, l := range c.MQTT.Listeners {
		addresses = append(addresses, l.Address)
	}
	for _, address := range addresses {
		if h, port, err := net.SplitHostPort(address); err == nil && h == host && !net.ParseIP(h).IsLoopback() {
			text = replaceString(text, address, net.JoinHostPort(j.own, port))
		}
	}
	return text, nil
}

// isDefault reports whether a value of ownKeys is right for this gateway, whichever file has it.
func (j *joining) isDefault(key, value string) bool {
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
	for _, key := range slices.Concat(ownKeys, addressKeys) {
		value := stringAt(j.read(config.MainFile), key)
		if value == "" || value == stringAt(files[config.MainFile], key) || j.isDefault(key, value) || stringAt(j.overlay(files), key) != "" {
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

// stringAt returns the string at a key like site.zone in a TOML text, or "".
func stringAt(text []byte, key string) string {
	var values map[string]any
	_ = toml.Unmarshal(textfile.Plain(text), &values) // a text with errors has no values
	name, key, _ := strings.Cut(key, ".")
	table, _ := values[name].(map[string]any)
	value, _ := table[key].(string)
	return value
}

// replaceString replaces a string in a TOML text, in whichever table it is.
func replaceString(text []byte, old, new string) []byte {
	for _, quoted := range []string{`"` + old + `"`, "'" + old + "'"} {
		text = bytes.ReplaceAll(text, []byte(quoted), fmt.Appendf(nil, "%q", new))
	}
	return text
}
