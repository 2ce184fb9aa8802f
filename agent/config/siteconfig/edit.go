package siteconfig

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/textfile"
)

// Editor accepts an operator's changes. See [Draft] for the documentation of its methods.
type Editor interface {
	Set(path, value string) error
	SetRoutes(current, next Routes) error
	Unset(path string) error
	Replace(file, text string) error
}

// Draft is a document that an operator is editing.
type Draft struct {
	values map[string]any
	files  map[string]configdata.File
	unsets []string // the arguments of Unset
}

// Unsets returns the paths that were passed to Unset.
func (d *Draft) Unsets() []string { return d.unsets }

// ErrNotSet is returned by Unset for an option that the site config does not set.
var ErrNotSet = fault.NotFound.Errorf("is not in the site config")

func newDraft() *Draft { return &Draft{values: map[string]any{}, files: map[string]configdata.File{}} }

// Edit returns a draft with the text and files of a document.
func Edit(d *configdata.Document) (*Draft, error) {
	draft := newDraft()
	maps.Copy(draft.files, d.Files)
	return draft, toml.Unmarshal([]byte(d.Text), &draft.values)
}

// Replace replaces all values with those in a TOML text. Its options may reference files in the directory of
// file, or files already in the draft. It returns [configdata.Errors].
func (d *Draft) Replace(file, text string) error {
	values, err := config.ParseValues(file, []byte(text))
	if err != nil {
		return err
	}
	return d.replace(values, &fileSource{file: file, text: text, dir: filepath.Dir(file)})
}

func (d *Draft) replace(values map[string]any, from *fileSource) error {
	next := &Draft{values: values, files: map[string]configdata.File{}}
	from.known = d.files
	if err := next.addFiles("", values, from); err != nil {
		return err
	}
	*d = *next
	return nil
}

// Set sets an option, such as mqtt.max_keep_alive or stream.NAME.commit_window. A value that is not valid
// TOML is treated as a string. If the option names a file, Set reads the file.
func (d *Draft) Set(path, value string) error {
	step, err := newStep(path, value)
	if err != nil {
		return err
	}
	return d.apply(step)
}

// SetRoutes changes the routes from current, which are those of the effective config, to next.
func (d *Draft) SetRoutes(_, next Routes) error { return d.Set(routesOption, next.String()) }

// newStep returns the step for Set. It reads the file that the value names.
func newStep(path, value string) (configdata.Step, error) {
	key := path[strings.LastIndex(path, ".")+1:]
	name, _ := parseValue(value).(string)
	if name == "" || !config.IsFileOption(key) {
		return configdata.Step{Path: path, Value: value}, nil
	}
	content, err := textfile.Read(name, configdata.MaxPlainBytes)
	if err != nil {
		return configdata.Step{}, fmt.Errorf("%s: %w", path, err)
	}
	return configdata.Step{Path: path, Value: portableName(name), File: new(configdata.NewFile(content))}, nil
}

func (d *Draft) apply(s configdata.Step) error {
	if s.Unset {
		return d.Unset(s.Path)
	}
	table, key, err := d.find(s.Path, true)
	if err != nil {
		return err
	}
	if s.File == nil {
		table[key] = parseValue(s.Value)
		return nil
	}
	delete(table, key)
	d.dropUnused() // lets the new file reuse the old one's name
	table[key] = d.nameFile(s.Value, *s.File)
	return nil
}

// Unset removes an option, a table or a stream, so that each gateway's local config applies again.
func (d *Draft) Unset(path string) error {
	d.unsets = append(d.unsets, path)
	wasIgnored := d.stopIgnoring(path)
	if err := d.unset(path); !wasIgnored || !errors.Is(err, ErrNotSet) {
		return err
	}
	return nil
}

// stopIgnoring removes an option, or a table with its options, from config.IgnoreLocalKey. It reports whether
// one was there.
func (d *Draft) stopIgnoring(path string) bool {
	list, _ := d.values[config.IgnoreLocalKey].([]any)
	rest := slices.DeleteFunc(slices.Clone(list), func(v any) bool { return strings.HasPrefix(fmt.Sprint(v, "."), path+".") })
	if len(rest) == len(list) {
		return false
	}
	d.values[config.IgnoreLocalKey] = rest
	if len(rest) == 0 {
		delete(d.values, config.IgnoreLocalKey)
	}
	return true
}

func (d *Draft) unset(path string) error {
	if name, isStream := strings.CutPrefix(path, "stream."); isStream {
		list, _ := d.values["stream"].([]any)
		if i := config.StreamIndex(list, name); i >= 0 {
			d.values["stream"] = slices.Delete(list, i, i+1)
			d.removeEmpty(d.values)
			return nil
		}
	}
	table, key, err := d.find(path, false)
	if err != nil {
		return err
	}
	if _, set := table[key]; !set {
		return fmt.Errorf("%s %w", path, ErrNotSet)
	}
	delete(table, key)
	d.removeEmpty(d.values)
	return nil
}

// removeEmpty removes empty tables.
func (d *Draft) removeEmpty(table map[string]any) {
	for key, v := range table {
		if inner, ok := v.(map[string]any); ok {
			d.removeEmpty(inner)
			if len(inner) == 0 && key != "tls" { // even an empty tls table enables TLS
				delete(table, key)
			}
		}
		if list, ok := v.([]any); ok && len(list) == 0 && key == "stream" {
			delete(table, key)
		}
	}
}

// find returns the table that contains the option at path, and the option's name in it. If create is set, it
// creates missing tables.
func (d *Draft) find(path string, create bool) (table map[string]any, key string, err error) {
	parts := strings.Split(path, ".")
	last := len(parts) - 1
	if slices.Contains(parts, "") {
		return nil, "", fmt.Errorf("%q is not an option; options look like mqtt.max_keep_alive", path)
	}
	if parts[0] == "stream" && last > 0 {
		if last == 1 {
			return nil, "", fmt.Errorf("%s %w", path, ErrNotSet)
		}
		return d.findStream(strings.Join(parts[1:last], "."), create), parts[last], nil
	}
	table = d.values
	for _, part := range parts[:last] {
		next, isTable := table[part].(map[string]any)
		if table[part] != nil && !isTable {
			return nil, "", fmt.Errorf("%s: %s is not a table: change it with `cistern config edit`", path, part)
		}
		if next == nil {
			next = map[string]any{}
			if create {
				table[part] = next
			}
		}
		table = next
	}
	return table, parts[last], nil
}

// findStream returns the named stream's table. If create is set, it adds the stream if it is missing.
func (d *Draft) findStream(name string, create bool) map[string]any {
	list, _ := d.values["stream"].([]any)
	if i := config.StreamIndex(list, name); i >= 0 {
		return list[i].(map[string]any)
	}
	table := map[string]any{"name": name}
	if create {
		d.values["stream"] = append(list, table)
	}
	return table
}

// parseValue parses a TOML expression, falling back to the text itself for values such as 64KiB or 1h. Shells
// strip the quotes from ["a:9092", "b:9092"], so [a:9092, b:9092] is parsed as the same list.
func parseValue(text string) any {
	var parsed struct{ V any }
	if toml.Unmarshal([]byte("V = "+text), &parsed) != nil {
		if !strings.HasPrefix(text, "[") || !strings.HasSuffix(text, "]") {
			return text
		}
		var list []any
		for part := range strings.SplitSeq(text[1:len(text)-1], ",") {
			list = append(list, strings.TrimSpace(part))
		}
		return list
	}
	switch parsed.V.(type) {
	case nil, time.Time, toml.LocalDate, toml.LocalTime, toml.LocalDateTime: // no option takes such a value
		return text
	}
	return parsed.V
}

// fileSource locates the files that the options in a text reference.
type fileSource struct {
	file, text string // for error positions
	dir        string // base for relative paths; "" if they are not allowed

	known   map[string]configdata.File // files in the site config, by name
	local   []string                   // paths referenced by the gateway's local config
	editing bool                       // a path in local means the gateway's file, even if it also exists on this host

	read func(path string) (configdata.File, error) // nil to read files on this host
}

// addFiles adds the files that the options in v reference and replaces their paths with names. path is the
// location of v in the text.
func (d *Draft) addFiles(path string, v any, from *fileSource) error {
	for _, k := range fileOptions(path, v) {
		name, err := d.addFile(k.path, from)
		if err != nil {
			errs := configdata.Errors{{File: config.SiteConfigName, Key: k.option, Problem: err.Error()}}
			config.Layers{}.Locate(errs, from.file, []byte(from.text))
			return errs
		}
		k.table[k.key] = name
	}
	return nil
}

// addFile adds the file at path and returns the value that refers to it in the document.
func (d *Draft) addFile(path string, from *fileSource) (string, error) {
	if strings.HasPrefix(path, config.LocalFilePrefix) {
		return path, nil
	}
	if from.read != nil {
		f, err := from.read(path)
		return d.nameFile(portableName(path), f), err
	}
	name, inSiteConfig := strings.CutPrefix(path, config.SiteFilePrefix)
	known, isKnown := from.known[name]
	local := slices.Contains(from.local, path)
	switch {
	case inSiteConfig && isKnown:
		return d.nameFile(name, known), nil
	case inSiteConfig:
		return "", fmt.Errorf("the site config has no file %q; write the path of a file on this host", name)
	case local && from.editing:
		return config.LocalFilePrefix + path, nil
	case !filepath.IsAbs(path) && from.dir == "":
		return "", fmt.Errorf("the gateway has no file %q; write the full path of a file on this host", path)
	}
	full := path
	if !filepath.IsAbs(path) {
		full = filepath.Join(from.dir, path)
	}
	content, err := textfile.Read(full, configdata.MaxPlainBytes)
	switch missing := errors.Is(err, os.ErrNotExist); {
	case missing && isKnown:
		return d.nameFile(name, known), nil
	case missing && local:
		return config.LocalFilePrefix + path, nil
	case err != nil:
		return "", err
	}
	return d.nameFile(portableName(path), configdata.NewFile(content)), nil
}

// portableName returns the base name of path, sanitized so that it is valid in a document.
func portableName(path string) string {
	name := strings.TrimLeft(notInFileName.ReplaceAllString(filepath.Base(path), "_"), ".-")
	if name = name[:min(len(name), 90)]; name == "" || name == textFile {
		return "file-" + name
	}
	return name
}

var notInFileName = regexp.MustCompile(`[^A-Za-z0-9._-]`)

// nameFile adds a file and returns its name, which is base, prefixed with a number if a different file
// already has that name.
func (d *Draft) nameFile(base string, f configdata.File) string {
	for n, name := 2, base; ; n, name = n+1, fmt.Sprintf("%d-%s", n, base) {
		if existing, exists := d.files[name]; !exists || existing.SHA256 == f.SHA256 {
			d.files[name] = f
			return name
		}
	}
}

// dropUnused removes the files that no option references.
func (d *Draft) dropUnused() {
	used := fileOptions("", d.values)
	maps.DeleteFunc(d.files, func(name string, _ configdata.File) bool {
		return !slices.ContainsFunc(used, func(k fileOption) bool { return k.path == name })
	})
}

// Document returns the draft as the given revision of a site config. Files that are no longer referenced are
// dropped.
func (d *Draft) Document(site string, revision int64, timeout time.Duration) (*configdata.Document, error) {
	text, err := toml.Marshal(d.values)
	d.dropUnused()
	return &configdata.Document{Site: site, Revision: revision, Timeout: timeout, Text: string(text), Files: d.files}, err
}

// fileOption is an option that names a file.
type fileOption struct {
	table     map[string]any
	key, path string
	option    string // such as mqtt.listener[0].cert_file
}

// fileOptions recursively finds the options in v that name a file. at is the path of v.
func fileOptions(at string, v any) (all []fileOption) {
	switch v := v.(type) {
	case []any:
		for i, entry := range v {
			all = append(all, fileOptions(entryPath(at, i), entry)...)
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			option := join(at, key)
			if path, _ := v[key].(string); path != "" && config.IsFileOption(key) {
				all = append(all, fileOption{v, key, path, option})
			}
			all = append(all, fileOptions(option, v[key])...)
		}
	}
	return all
}

func join(table, key string) string { return strings.TrimPrefix(table+"."+key, ".") }

// Streams returns the options that d sets for each stream, by stream name. d may be nil.
func Streams(d *configdata.Document) map[string]map[string]any {
	all := map[string]map[string]any{}
	if d == nil {
		return all
	}
	var values struct{ Stream []map[string]any }
	_ = toml.Unmarshal([]byte(d.Text), &values) // Dir.Validate reports errors
	for _, s := range values.Stream {
		name, _ := s["name"].(string)
		all[name] = s
	}
	return all
}

// ChangedOptions returns the names of the options that differ between two documents, sorted. A list of tables
// counts as one option, except for streams. Either document may be nil.
func ChangedOptions(a, b *configdata.Document) (names []string) {
	before, after := optionValues(a), optionValues(b)
	for _, name := range slices.Concat(slices.Collect(maps.Keys(before)), slices.Collect(maps.Keys(after))) {
		old, wasSet := before[name]
		value, isSet := after[name]
		if wasSet != isSet || !reflect.DeepEqual(old, value) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// optionValues is like options, but appends each file's checksum to its name.
func optionValues(d *configdata.Document) map[string]any {
	all := options(d)
	for _, k := range fileOptions("", all) {
		k.table[k.key] = k.path + d.Files[k.path].SHA256
	}
	return all
}

// options returns a document's values by path, such as stream.NAME.retention. Other lists of tables are one value. The value of
// an option in config.IgnoreLocalKey is nil. d may be nil.
func options(d *configdata.Document) map[string]any {
	if d == nil {
		return nil
	}
	values, _ := config.ParseValues("", []byte(d.Text)) // errors are reported when the document is validated
	ignored, _ := values[config.IgnoreLocalKey].([]any)
	delete(values, config.IgnoreLocalKey)
	all := ByPath(values)
	for _, name := range ignored {
		if _, set := all[fmt.Sprint(name)]; !set {
			all[fmt.Sprint(name)] = nil
		}
	}
	return all
}

// ByPath returns the options of a parsed config by their paths for [Draft.Set].
func ByPath(values map[string]any) map[string]any {
	all := config.Flatten("", values)
	if streams, isList := all["stream"].([]any); isList {
		delete(all, "stream")
		for _, entry := range streams {
			stream, _ := entry.(map[string]any)
			name, _ := stream["name"].(string)
			maps.Copy(all, config.Flatten("stream."+name, stream))
		}
	}
	addEmptyTLS(all, "", values)
	return all
}

// addEmptyTLS adds the option that an empty tls table stands for.
func addEmptyTLS(all map[string]any, path string, table map[string]any) {
	for key, v := range table {
		if inner, isTable := v.(map[string]any); isTable {
			addEmptyTLS(all, join(path, key), inner)
		}
	}
	if len(table) == 0 && strings.HasSuffix(path, ".tls") {
		all[path+".enabled"] = true
	}
}
