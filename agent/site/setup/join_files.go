package setup

import (
	"bytes"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/install/service"
)

// makeFiles returns the offer's files, keyed by their names in this gateway's config directory.
func (j *Join) makeFiles() (files map[string][]byte, err error) {
	text, err := j.withoutHost(j.Offer.Config)
	if err != nil {
		return nil, fmt.Errorf("the %s of %s: %w", config.MainFile, j.Host.Name, err)
	}
	files = map[string][]byte{config.MainFile: nil, config.OverlayFile: nil} // reserves the names
	if j.Service != nil {
		for _, file := range j.Service.EnvironmentFiles() { // root's processes take their environment from these
			files[strings.TrimPrefix(file, j.Service.Dir+"/")] = nil
		}
	}
	for _, written := range slices.Sorted(maps.Keys(j.Offer.Files)) {
		name, same := j.nameFor(written, files)
		files[name] = append([]byte{}, j.Offer.Files[written]...)
		if !same {
			text = replaceString(text, written, name)
		}
	}
	overlay, _ := config.Parse(config.OverlayFile, j.read(config.OverlayFile)) // install reports errors
	for _, f := range overlay.Files() {
		if f.Key != "site.key_file" { // such as this gateway's own certificate
			delete(files, strings.TrimPrefix(f.Path, j.Path("")+"/"))
		}
	}
	files[config.MainFile] = append([]byte{}, text...)
	maps.DeleteFunc(files, func(_ string, content []byte) bool { return content == nil })
	return files, j.keepLocalOptions(files)
}

// withoutHost returns the inviting gateway's config without the options and addresses that are specific to
// that gateway.
func (j *Join) withoutHost(text []byte) (_ []byte, err error) {
	c, _ := config.Parse(config.MainFile, text) // install reports errors
	options := config.PerGatewayOptions(text)
	for _, key := range slices.Sorted(maps.Keys(options)) {
		value, _ := options[key].(string)
		host, port, _ := net.SplitHostPort(value)
		ip, _ := netip.ParseAddr(host)
		switch {
		case j.isDefault(key, options[key]):
		case config.ScopeOf(key) == config.PerGateway || port == "":
			j.notCopied = append(j.notCopied, key)
			if text, err = service.Remove(text, key); err != nil || config.PerGatewayOptions(text)[key] != nil {
				return nil, fmt.Errorf("%s can't be left out: move it into %s there", key, config.OverlayFile)
			}
		case host != "" && !ip.IsLoopback() && !ip.IsUnspecified():
			text = replaceString(text, value, ":"+port)
		}
	}
	// A listener that is bound to one address must not be widened to all addresses, because it may be
	// unauthenticated.
	host, _, _ := net.SplitHostPort(j.Host.Address)
	for _, address := range append([]string{c.Kafka.Address, c.Status.HTTP}, c.MQTT.Addresses()...) {
		if h, port, err := net.SplitHostPort(address); err == nil && h == host && !net.ParseIP(h).IsLoopback() {
			text = replaceString(text, address, net.JoinHostPort(j.LocalAddr, port))
		}
	}
	return text, nil
}

// isDefault reports whether the value of a per-gateway option is right for this gateway, whichever file has it.
func (j *Join) isDefault(key string, value any) bool {
	return key == "gateway.data" && value == config.PackageData && j.Service != nil
}

// nameFor returns a local name for one of the offer's files that is not already in taken. same reports
// whether the path in the config can stay as it is.
func (j *Join) nameFor(written string, taken map[string][]byte) (name string, same bool) {
	name = j.localName(written)
	_, isTaken := taken[name]
	isFlat := !strings.Contains(name, "/") || j.Service != nil
	safe := filepath.IsLocal(name) && !strings.HasPrefix(name, ".")
	if safe && isFlat && !isTaken {
		return name, true
	}
	base := strings.TrimLeft(filepath.Base(name), "./")
	for n := 1; ; n++ {
		name = base
		if n > 1 {
			name = fmt.Sprintf("%d-%s", n, base)
		}
		if _, taken := taken[name]; !taken && j.Offer.Files[name] == nil && name != "" {
			return name, false
		}
	}
}

// localName returns a path in the config as one that is relative to the config directory, if it can be.
func (j *Join) localName(written string) string {
	if j.Service == nil {
		return path.Clean(written)
	}
	return strings.TrimPrefix(path.Clean(written), j.Service.Dir+"/")
}

// keepLocalOptions moves this gateway's per-gateway options from its current cistern.toml to the overlay in files.
func (j *Join) keepLocalOptions(files map[string][]byte) (err error) {
	own := config.PerGatewayOptions(j.read(config.MainFile))
	shared := config.PerGatewayOptions(files[config.MainFile])
	overlay := config.PerGatewayOptions(j.overlay(files))
	for _, key := range slices.Sorted(maps.Keys(own)) {
		value := own[key]
		covered := reflect.DeepEqual(value, shared[key]) || j.isDefault(key, value)
		if covered || overlay[key] != nil {
			continue
		}
		if files[config.OverlayFile], err = service.Set(j.overlay(files), key, value); err != nil {
			return fmt.Errorf("%s: %w", j.Path(config.OverlayFile), err)
		}
	}
	return nil
}

// overlay returns the overlay in files, or else the current one.
func (j *Join) overlay(files map[string][]byte) []byte {
	if text, ok := files[config.OverlayFile]; ok {
		return text
	}
	return j.read(config.OverlayFile)
}

// replaceString replaces a string value wherever it occurs in a TOML text.
func replaceString(text []byte, old, new string) []byte {
	for _, quoted := range []string{`"` + old + `"`, "'" + old + "'"} {
		text = bytes.ReplaceAll(text, []byte(quoted), fmt.Appendf(nil, "%q", new))
	}
	return text
}
