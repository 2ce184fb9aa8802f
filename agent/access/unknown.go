package access

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt"
)

// UnknownUser is a section of an ACL whose name matches no user, so that its rules have no effect.
type UnknownUser struct {
	acl.Section
	File   string
	Likely string // a user whose name differs only in letter case, or ""
}

// String describes the section, and how to correct it.
func (u UnknownUser) String() string {
	fix := "correct the name, or add the user with `cistern user add`"
	if u.Likely != "" {
		fix = fmt.Sprintf("letter case matters, so you probably mean %q", u.Likely)
	}
	return fmt.Sprintf("%s:%d: no user %.100q is known, so these rules have no effect: %s", u.File, u.Line, u.User, fix)
}

// KnownUsers returns the names of users, including removed ones. isComplete is false if there may be others.
type KnownUsers func() (names []string, isComplete bool)

// UnknownUsers returns the sections in acls, which are those of c by path, whose names no client can have. It calls known at
// most once, and only if there are sections.
func UnknownUsers(c *config.Config, acls map[string]*acl.File, known KnownUsers) (all []UnknownUser) {
	known = sync.OnceValues(known)
	for _, path := range slices.Sorted(maps.Keys(acls)) {
		sections := acls[path].Sections()
		hasPasswords, hasOtherNames := nameSources(c, path)
		if len(sections) == 0 || !hasPasswords {
			continue
		}
		names, isComplete := known()
		areAllKnown := isComplete && !hasOtherNames && len(names) > 0 // without users, any name is accepted
		isKnown, byLowercase := map[string]bool{}, map[string]string{}
		for _, name := range names {
			isKnown[name] = true
			byLowercase[strings.ToLower(name)] = name
		}
		for _, b := range c.Bridges { // for auth.MirrorTopic
			isKnown[b.Name] = true
		}
		for _, s := range sections {
			likely := byLowercase[strings.ToLower(s.User)]
			if !isKnown[s.User] && (areAllKnown || likely != "") {
				all = append(all, UnknownUser{s, siteconfig.DisplayName(c.Gateway.Data, path), likely})
			}
		}
	}
	return all
}

// nameSources reports whether the clients to which an ACL file applies can log in as a user, and whether they can have
// other names: those in their certificates, or unverified ones.
func nameSources(c *config.Config, path string) (hasPasswords, hasOtherNames bool) {
	namesUser := func(s *certs.Server) bool { return s.CAFile != "" && s.CertificateUser != certs.NoUser }
	for _, l := range c.MQTT.Listeners {
		if l.SkipACL || cmp.Or(l.ACLFile, c.MQTT.ACLFile) != path {
			continue
		}
		honorsClaims := l.Passwords == mqtt.IgnorePasswords && l.ACLFile != ""
		hasOtherNames = hasOtherNames || honorsClaims || namesUser(&l.Server)
		verifies := cmp.Or(l.Passwords, mqtt.VerifyPasswords) == mqtt.VerifyPasswords
		hasPasswords = hasPasswords || (verifies && !l.NeedsCertificate())
	}
	if k := &c.Kafka; k.Address != "" && path == c.MQTT.ACLFile {
		hasOtherNames = hasOtherNames || namesUser(&k.Server)
		hasPasswords = hasPasswords || !k.NeedsCertificate()
	}
	return hasPasswords, hasOtherNames
}

// KnownUsers implements [KnownUsers].
func (c *Control) KnownUsers() (names []string, isComplete bool) {
	for _, u := range c.Users.List(false).Users {
		names = append(names, u.Name)
	}
	return names, true
}

// ineffectiveCache holds the result of IneffectiveRules, because listing the users takes too long for each status.
type ineffectiveCache struct {
	mu       sync.Mutex
	revision uint64
	all      []string
}

// IneffectiveRules describes the unknown users in the ACLs that are worth a lasting warning: a deny has no effect, or the
// name is misspelled. Other sections may be waiting for their user, and a device that lacks a permission is reported anyway.
func (c *Control) IneffectiveRules() []string {
	cache := &c.ineffective
	cache.mu.Lock()
	defer cache.mu.Unlock()
	revision := c.Revision()
	if revision == cache.revision {
		return cache.all
	}
	listeners := c.listeners.Load()
	acls := maps.Clone(listeners.byPath)
	acls[listeners.config.MQTT.ACLFile] = c.acl
	cache.revision = revision
	cache.all = nil
	for _, u := range UnknownUsers(listeners.config, acls, c.KnownUsers) {
		if u.HasDeny || u.Likely != "" {
			cache.all = append(cache.all, u.String())
		}
	}
	return cache.all
}
