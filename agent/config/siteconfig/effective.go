package siteconfig

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/textfile"
)

// Editable returns a gateway's effective configuration as text for Draft.Edit. Options that the site config
// cannot change are commented out.
func Editable(l config.Layers) string {
	return format(l.Options(false), func(o config.Option) string {
		if o.Scope != config.SiteWide && !o.IsDefault() {
			return "only in " + o.Origin
		}
		return o.Origin
	})
}

// format renders options as TOML without expanding environment variables. Defaults and options that the site
// config cannot set are commented out. The callback is passed to config.Format.
func format(options []config.Option, comment func(config.Option) string) string {
	return config.Format(asWritten(options), comment, func(o config.Option) bool { return o.Scope != config.SiteWide || o.IsDefault() })
}

// asWritten restores the unexpanded environment variables in the values of options.
func asWritten(options []config.Option) []config.Option {
	for i, o := range options {
		if o.Written != nil {
			options[i].Value = o.Written
		}
	}
	return options
}

// Edit applies the differences between Editable(l) and text, the contents of file. Only changed options go
// into the site config, so the rest continue to follow each gateway's local config. Changing a list of tables
// replaces the whole list. It returns [configdata.Errors].
func (d *Draft) Edit(l config.Layers, file, text string) error {
	from := &fileSource{file: file, text: text, known: maps.Clone(d.files), local: localFiles(l), editing: true}
	after, err := config.ParseValues(file, []byte(text))
	if err != nil {
		return err
	}
	before, err := config.ParseValues(config.SiteConfigName, []byte(Editable(l)))
	if err != nil {
		return err
	}
	return d.change(l, before, after, from)
}

// Apply is like Replace for the site config of a gateway with the layers l. It also accepts the output of
// `cistern config show`, by dropping local-only options whose values match the local config.
func (d *Draft) Apply(l config.Layers, file, text string) error {
	values, err := config.ParseValues(file, []byte(text))
	if err != nil {
		return err
	}
	given := &Draft{values: values}
	for _, o := range l.Options(true) {
		if table, key, err := given.find(o.Path, false); o.Scope != config.SiteWide && err == nil && reflect.DeepEqual(table[key], o.Value) {
			delete(table, key)
		}
	}
	given.removeEmpty(values)
	return d.replace(values, &fileSource{file: file, text: text, dir: filepath.Dir(file), local: localFiles(l)})
}

// localFiles returns the paths of the gateway's local files, as written in its config.
func localFiles(l config.Layers) (paths []string) {
	withoutSite := l
	withoutSite.Site = ""
	for _, o := range asWritten(slices.Concat(l.Options(false), withoutSite.Options(false))) {
		if path, _ := o.Value.(string); config.IsFileOption(o.Path) && !strings.HasPrefix(path, config.SiteFilePrefix) {
			paths = append(paths, path)
		}
	}
	return paths
}

// change updates the draft so that the effective configuration changes from before to after.
func (d *Draft) change(l config.Layers, before, after map[string]any, from *fileSource) error {
	c := &changer{Draft: d, from: from, local: newDraft()}
	for _, t := range l.Local {
		values, _ := config.ParseValues(t.Name, []byte(t.Text)) // valid, since the gateway is running with it
		mergeInto(c.local.values, values)
	}
	if err := c.streams(before["stream"], after["stream"]); err != nil {
		return err
	}
	delete(before, "stream")
	delete(after, "stream")
	return c.table("", before, after)
}

func mergeInto(table, other map[string]any) {
	for key, v := range other {
		inner, isTable := v.(map[string]any)
		if existing, ok := table[key].(map[string]any); ok && isTable {
			mergeInto(existing, inner)
		} else {
			table[key] = v
		}
	}
}

// changer holds the state of Draft.change.
type changer struct {
	*Draft
	local *Draft // the values of the local config
	from  *fileSource
}

// table applies the differences in one table. path has the same form as for Set.
func (c *changer) table(path string, before, after map[string]any) error {
	for _, key := range slices.Sorted(maps.Keys(before)) {
		if _, kept := after[key]; !kept {
			c.remove(join(path, key), before[key])
		}
	}
	for _, key := range slices.Sorted(maps.Keys(after)) {
		p := join(path, key)
		v := after[key]
		if reflect.DeepEqual(before[key], v) {
			continue
		}
		was, wasTable := before[key].(map[string]any)
		var err error
		if table, isTable := v.(map[string]any); isTable && (wasTable || len(table) > 0) {
			err = c.table(p, was, table)
		} else {
			err = c.set(p, v)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *changer) set(path string, v any) error {
	table, key, err := c.find(path, true)
	if err != nil {
		return c.from.errorAt(path, "", err.Error())
	}
	option := map[string]any{key: v}
	if err := c.addFiles(strings.TrimSuffix(strings.TrimSuffix(path, key), "."), option, c.from); err != nil {
		return err
	}
	table[key] = option[key]
	return nil
}

// remove resets an option, or every option in a table, to its default. was is its previous value.
func (c *changer) remove(path string, was any) {
	if inner, isTable := was.(map[string]any); isTable && !strings.HasSuffix(path, ".tls") {
		_ = c.table(path, inner, nil) // removing options cannot fail
		return
	}
	if table, key, err := c.find(path, false); err == nil {
		delete(table, key)
		c.removeEmpty(c.values)
	}
	ignored, _ := c.values[config.IgnoreLocalKey].([]any)
	if table, key, err := c.local.find(path, false); err == nil && table[key] != nil && !slices.Contains(ignored, any(path)) {
		c.values[config.IgnoreLocalKey] = append(ignored, path)
	}
}

// streams applies the differences in [[stream]]. Unlike other lists, streams are changed one option at a
// time.
func (c *changer) streams(before, after any) error {
	was, _ := before.([]any)
	list, isList := after.([]any)
	if after != nil && !isList {
		return c.from.errorAt("stream", "begin each stream with [[stream]]", "must be a list of tables")
	}
	if err := checkStreamNames(list, c.from); err != nil {
		return err
	}
	for _, entry := range list {
		stream := entry.(map[string]any)
		name := stream["name"].(string)
		var old map[string]any
		if j := config.StreamIndex(was, name); j >= 0 {
			old = was[j].(map[string]any)
		}
		if err := c.table("stream."+name, old, stream); err != nil {
			return err
		}
	}
	local, _ := c.local.values["stream"].([]any)
	for _, entry := range was {
		stream := entry.(map[string]any)
		name, _ := stream["name"].(string)
		switch {
		case config.StreamIndex(list, name) >= 0:
		case config.StreamIndex(local, name) < 0:
			_ = c.unset("stream." + name) // it can only be defined in the draft
		case c.from.editing:
			return c.from.errorAt("", "put it back here, and remove it from each gateway's config file", fmt.Sprintf("the stream %q is missing, but the local config declares it", name))
		}
	}
	return nil
}

func checkStreamNames(streams []any, from *fileSource) error {
	for i, entry := range streams {
		stream, _ := entry.(map[string]any)
		if name, _ := stream["name"].(string); config.StreamIndex(streams, name) != i {
			return from.errorAt(entryPath("stream", i), `give it a unique name, such as name = "alarms"`, "has no name, or the same name as a stream above")
		}
	}
	return nil
}

func entryPath(list string, i int) string { return fmt.Sprintf("%s[%d]", list, i) }

// errorAt returns [configdata.Errors] with the position of path in the text.
func (from *fileSource) errorAt(path, hint, problem string) error {
	errs := configdata.Errors{{File: config.SiteConfigName, Key: path, Problem: problem, Hint: hint}}
	config.Layers{}.Locate(errs, from.file, []byte(from.text))
	if errs[0].Line == 0 {
		errs[0].File = cmp.Or(from.file, errs[0].File)
	}
	return errs
}

// SnapshotDir is the prefix of all file paths in a snapshot.
const SnapshotDir = "files/"

// maxSnapshotFileBytes is the maximum size of a file in a snapshot. An ACL can be this large.
const maxSnapshotFileBytes = 4 << 20

// NewSnapshot takes a snapshot of the gateway with the layers l and the data directory data. It omits the
// overlay, which is specific to the gateway, and the contents of the password file, whose users are in the
// user store.
func NewSnapshot(l config.Layers, data string) (*configdata.Snapshot, error) {
	dir := "."
	if l.Local = l.Local[:min(1, len(l.Local))]; len(l.Local) > 0 {
		dir = filepath.Dir(l.Local[0].Name)
	}
	files := newDraft()
	options := slices.DeleteFunc(l.Options(false), func(o config.Option) bool { return o.Value != nil && o.Scope != config.SiteWide })
	for i, o := range options {
		path, _ := o.Value.(string)
		if !config.IsFileOption(o.Path) || path == "" {
			continue
		}
		if name, inSiteConfig := strings.CutPrefix(path, config.SiteFilePrefix); inSiteConfig {
			path = filepath.Join(data, filesDir, name)
		} else if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		content, err := textfile.Read(path, maxSnapshotFileBytes)
		if o.Path == "mqtt.password_file" { // setting the option is what makes loopback clients authenticate
			path = "no-users"
			content = []byte("# The users are in the user store: see `cistern user`.\n")
			err = nil
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", o.Path, err)
		}
		options[i].Value = SnapshotDir + files.nameFile(portableName(path), configdata.NewFile(content))
		options[i].Written = nil
	}
	s := &configdata.Snapshot{Text: format(options, nil), Files: map[string][]byte{}}
	for name, f := range files.files {
		s.Files[name] = f.Content
	}
	return s, nil
}

// Restore applies the differences between current, the snapshot of the gateway with the layers l, and want.
// As with Edit, only options that differ go into the site config. A server certificate stays if the local config has
// one of the same name, since that of want may be another gateway's, or from a CA that has been replaced. It returns [configdata.Errors], which refer
// to want.Text as file.
func (d *Draft) Restore(l config.Layers, current, want *configdata.Snapshot, file string) error {
	before, err := snapshotValues(current, config.SiteConfigName, localFiles(l))
	if err != nil {
		return err
	}
	after, err := snapshotValues(want, file, localFiles(l))
	if err != nil {
		return err
	}
	return d.change(l, before, after, &fileSource{file: file, text: want.Text, read: func(path string) (configdata.File, error) {
		content, ok := want.Files[filepath.Base(path)]
		if !ok {
			return configdata.File{}, fmt.Errorf("the backup has no file %q", SnapshotDir+filepath.Base(path))
		}
		return configdata.NewFile(content), nil
	}})
}

// serverCertificate matches the options for the certificates and keys of a gateway's listeners.
var serverCertificate = regexp.MustCompile(`^(mqtt\.listener\[\d+\]|status|kafka)\.(cert|chain|key)_file$`)

// snapshotValues parses the text of s. It prefixes each path with its file's checksum, so that equal values
// imply equal files. A server certificate refers to the file in local with its name, if there is one.
func snapshotValues(s *configdata.Snapshot, file string, local []string) (map[string]any, error) {
	values, err := config.ParseValues(file, []byte(s.Text))
	for _, k := range fileOptions("", values) {
		name := filepath.Base(k.path)
		k.table[k.key] = configdata.Checksum(s.Files[name]) + "/" + name
		own := slices.IndexFunc(local, func(path string) bool { return portableName(path) == name })
		if own >= 0 && serverCertificate.MatchString(k.option) {
			k.table[k.key] = config.LocalFilePrefix + local[own]
		}
	}
	return values, err
}
