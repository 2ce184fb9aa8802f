package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/rollout/dispatch"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/bridge/downlink"
	"cistern/gossip/base/human"
)

// kafkaTarget changes the users of sites through Kafka. What it knows about them comes from the sites' directories.
type kafkaTarget struct {
	c          *cobra.Command
	flags      *userFlags
	sites      *kafkaSites
	files      map[*dispatch.Site]*users.File // empty for a site without a directory
	setsTopics bool                           // see userlist.Request
	onSent     func()                         // called once a site may get the change; may be nil
	outcome    error                          // see result
}

func openKafkaTarget(c *cobra.Command, flags *userFlags) (*kafkaTarget, error) {
	sites, err := flags.kafkaSites()
	if err != nil {
		return nil, err
	}
	t := &kafkaTarget{c: c, flags: flags, sites: sites, files: map[*dispatch.Site]*users.File{}, setsTopics: c.Flags().Changed("topic")}
	for _, s := range sites.all {
		t.files[s] = users.Parse("", nil)
		if s.Dir == nil {
			continue
		}
		if t.files[s], err = s.Dir.Users(); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// onlyFile returns the target for the password file of the only site, or nil.
func (t *kafkaTarget) onlyFile() *fileTarget {
	if s := t.sites.all[0]; len(t.sites.all) == 1 && s.Dir != nil {
		return &fileTarget{path: s.Dir.Config.MQTT.PasswordFile, file: t.files[s], config: &s.Dir.Config}
	}
	return nil
}

// find implements userTarget. With many sites it returns no topics, and put keeps those of each site.
func (t *kafkaTarget) find(name string) (u knownUser) {
	if file := t.onlyFile(); file != nil {
		return file.find(name)
	}
	for _, file := range t.files {
		u.exists = u.exists || users.IsPassword(file.Get(name))
	}
	return u
}

func (t *kafkaTarget) hashes(ctx context.Context) (map[string]string, error) {
	if file := t.onlyFile(); file != nil {
		return file.hashes(ctx)
	}
	return nil, usageError("change one site at a time, or set a new password", "a user keeps its password only with the directory of one site")
}

func (t *kafkaTarget) describe(ctx context.Context, name string) *api.AuthInfo {
	s := t.sites.all[0]
	if s.Dir == nil {
		return nil
	}
	info := (&fileTarget{file: t.files[s], config: &s.Dir.Config}).describe(ctx, name)
	if len(t.sites.all) > 1 {
		info.Broker = api.Broker{} // each has its own
	}
	return info
}

func (t *kafkaTarget) cardFile() string {
	if file := t.onlyFile(); file != nil {
		return file.path
	}
	return ""
}

func (t *kafkaTarget) printNotes(w io.Writer, _ string) {
	if t.outcome != nil || t.flags.viaKafka.wait <= 0 {
		writeLine(w, "This takes effect at a site once it has committed the change.")
	}
}

func (t *kafkaTarget) result() error { return t.outcome }

// put implements userTarget. It fails only if no site can have the change: see result.
func (t *kafkaTarget) put(_ context.Context, hashes map[string]string) error {
	if len(hashes) == 0 {
		return nil
	}
	defer t.sites.follow(t.c)()
	if len(t.sites.all) > 1 { // devices at different sites may have the same name
		t.preview(hashes)
		if err := t.sites.confirm(t.c); err != nil {
			return err
		}
	}
	label := t.flags.label.or("users", hashes, t.sites.operator)
	mayHaveChanged := false
	for names := range slices.Chunk(slices.Sorted(maps.Keys(hashes)), api.MaxUserChanges) {
		err := t.send(names, hashes, label)
		t.outcome = cmp.Or(t.outcome, err)
		mayHaveChanged = mayHaveChanged || slices.ContainsFunc(t.sites.all, mayHaveUsers)
	}
	if !mayHaveChanged {
		return t.outcome
	}
	return nil
}

// preview prints what the changes do at each site, according to its directory.
func (t *kafkaTarget) preview(hashes map[string]string) {
	var sites human.Groups
	for _, s := range t.sites.all {
		var effects human.Groups
		for _, name := range slices.Sorted(maps.Keys(hashes)) {
			effects.Add(name, describeUserChange(users.IsPassword(t.files[s].Get(name)), hashes[name] == userlist.Removed))
		}
		for effect, names := range effects.All() {
			sites.Add(s.Name(), effect+" "+human.Names(names))
		}
	}
	printGroups(t.c.ErrOrStderr(), &sites)
}

func describeUserChange(exists, removes bool) string {
	switch {
	case exists && removes:
		return "removes"
	case exists:
		return "replaces the password of"
	case removes:
		return "blocks the name"
	}
	return "adds"
}

// mayHaveUsers reports whether a site may have at least a part of the last request. Only its receipt tells that it has rejected all.
func mayHaveUsers(s *dispatch.Site) bool {
	hasRejectedAll := s.HasReceipt && s.Response.HasFailed() && len(s.Response.Skipped) == 0
	return s.IsSent && !hasRejectedAll
}

// send sends one request to each site, and repeats it in the directories.
func (t *kafkaTarget) send(names []string, hashes map[string]string, label string) error {
	changes := map[*dispatch.Site]map[string]string{}
	for _, s := range t.sites.all {
		changes[s] = map[string]string{}
		for _, name := range names {
			changes[s][name] = t.withKnownTopics(s, name, hashes[name])
		}
	}
	r := &dispatch.Rollout{Label: label, ToUsers: true, Wait: t.flags.viaKafka.wait}
	r.Seal = func(s *dispatch.Site) ([]byte, error) {
		request := &userlist.Request{Label: label, SetsTopics: t.setsTopics}
		for _, name := range names {
			request.Add(s.Name(), name, changes[s][name], t.sites.operator, r.Revision)
		}
		sealed := request.Seal(s.Key)
		if len(sealed) > downlink.MaxCommandBytes/2 { // well within Kafka's default limit
			return nil, errors.New("these users have too many topics for one request: send fewer at a time")
		}
		return sealed, nil
	}
	r.Record = func(s *dispatch.Site) error { return s.Dir.AwaitUsers(r.Sent()) }
	r.OnSent = func(sites []*dispatch.Site) { // the operator may not wait for the responses
		for _, s := range sites {
			t.record(s, changes[s], func(name string) bool { return s.IsSent || hashes[name] == userlist.Removed })
		}
		if t.onSent != nil && slices.ContainsFunc(sites, mayHaveUsers) {
			t.onSent()
		}
	}
	before := map[*dispatch.Site]map[string]string{}
	for _, s := range t.sites.all {
		before[s] = map[string]string{}
		for _, name := range names {
			before[s][name] = t.files[s].Get(name)
		}
	}
	err := t.sites.run(t.c, t.c.ErrOrStderr(), r)
	// A later card must not have a revoked password, whatever becomes of the request. But `user add --list` skips the devices
	// that the directory has, so it must not keep those that the site has rejected.
	for _, s := range t.sites.all {
		t.record(s, before[s], func(name string) bool {
			isRejected := !mayHaveUsers(s) || slices.Contains(s.Response.Skipped, name)
			return s.IsSent && isRejected && hashes[name] != userlist.Removed
		})
	}
	return err
}

// withKnownTopics adds the topics that a user has at a site to its new hash, unless the operator has chosen others.
func (t *kafkaTarget) withKnownTopics(s *dispatch.Site, name, hash string) string {
	if t.setsTopics || hash == userlist.Removed || users.TopicsOf(hash) != nil {
		return hash
	}
	return users.WithTopics(hash, users.TopicsOf(t.files[s].Get(name)))
}

// record sets the selected hashes in a site's directory.
func (t *kafkaTarget) record(s *dispatch.Site, hashes map[string]string, selects func(name string) bool) {
	if s.Dir == nil {
		return
	}
	selected := maps.Clone(hashes)
	maps.DeleteFunc(selected, func(name, _ string) bool { return !selects(name) })
	if err := errors.Join(t.files[s].SetHashes(selected), s.Dir.RecordUsers(selected)); err != nil {
		warnNotRecorded(t.c.ErrOrStderr(), err)
	}
}

// remove revokes a user, whether or not the directories know it: it may have been added from elsewhere, or have a certificate.
func (t *kafkaTarget) remove(name string) error {
	if err := users.ValidateName(name); err != nil {
		return usageError("", "%w", err)
	}
	if err := t.put(t.c.Context(), map[string]string{name: userlist.Removed}); err != nil {
		return err
	}
	isUnknown := func(s *dispatch.Site) bool { return len(s.Response.UnknownUsers) > 0 }
	unknown := namesOf(t.sites.all, isUnknown)
	committed := namesOf(t.sites.all, func(s *dispatch.Site) bool { return s.Response.State == configdata.Committed })
	if len(unknown) > 0 && len(unknown) == len(committed) {
		problem := fmt.Errorf("%s had no password for a user %q", human.Names(unknown), name)
		hasCertificates := slices.ContainsFunc(t.sites.all, func(s *dispatch.Site) bool { return s.Response.HasCertificates })
		if !hasCertificates && t.outcome == nil {
			return usageError("check the name, and the site: a device that was stolen can still log in", "%w", problem)
		}
		writeLine(t.c.ErrOrStderr(), "Check the name: %v.", problem)
	}
	if t.outcome != nil || t.flags.viaKafka.wait <= 0 {
		return t.outcome
	}
	return printf(t.c, "%s is removed\n", name)
}
