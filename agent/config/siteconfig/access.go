package siteconfig

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/fault"
)

// limitsAccess reports whether an option names an ACL, a CRL or the password file. Any of them may hold a revocation.
func limitsAccess(path string) bool { return config.IsAccessFile(path) || path == "mqtt.password_file" }

// CheckAccessFiles returns an error if the document next would drop such a file from a gateway with the layers l, or take it
// back to that of the local config, without naming its option. unset has the paths that the operator has unset.
func CheckAccessFiles(l config.Layers, next *configdata.Document, unset []string) error {
	before := accessFiles(l)
	l.Site = next.Text
	after := accessFiles(l)
	named := options(next)
	for _, key := range slices.Sorted(maps.Keys(before)) {
		old := before[key]
		now, isThere := after[key]
		_, isNamed := named[old.Path]
		if old.Value == "" || !isThere { // a listener that is gone admits nobody
			continue
		}
		if isNamed || slices.Contains(unset, old.Path) || now.Origin == config.SiteConfigName {
			continue
		}
		if now.Value != old.Value {
			return errDropsAccessFile(old.Path)
		}
	}
	return nil
}

func errDropsAccessFile(path string) error {
	way := "use `config apply --merge`, or name its file in this change. To drop it, run `cistern config unset " + path + "` first"
	if _, key, isInList := strings.Cut(path, "]."); isInList {
		way = fmt.Sprintf(`name its file in the list. To drop it, write %s = "" there`, key)
	}
	return fault.Invalid.Errorf("the change would drop %s, which may let a revoked device in again: %s", path, way)
}

// accessFiles returns the options that limit access, including unset ones. A listener's are keyed by its address, since its
// place in the list may change.
func accessFiles(l config.Layers) map[string]config.Option {
	all := l.Options(true)
	addresses := map[string]any{}
	for _, o := range all {
		if listener, isAddress := strings.CutSuffix(o.Path, "].address"); isAddress {
			addresses[listener] = o.Value
		}
	}
	files := map[string]config.Option{}
	for _, o := range all {
		if !limitsAccess(o.Path) {
			continue
		}
		key := o.Path
		if listener, option, isInList := strings.Cut(o.Path, "]."); isInList {
			key = fmt.Sprint(addresses[listener], " ", option)
		}
		files[key] = o
	}
	return files
}
