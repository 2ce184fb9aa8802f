package config

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"cistern/agent/config/configdata"
	"cistern/gossip/base/textfile"
	"cistern/gossip/metadata"
)

// Layers holds the inputs from which a gateway computed its configuration. A command on another host can use
// them to repeat the computation, possibly with a different site config.
type Layers configdata.Layers

// Layers returns the inputs that c was computed from. They are empty unless c was loaded from files.
func (c *Config) Layers() Layers {
	if c.layers == nil {
		return Layers{}
	}
	return *c.layers
}

func (d *document) layers(inputs []input, from Sources) *Layers {
	l := &Layers{Env: d.env, Data: from.Data}
	for _, in := range inputs {
		if in.file == d.siteFile {
			l.Site = string(in.text)
		} else {
			l.Local = append(l.Local, configdata.Text{Name: in.file, Text: string(in.text)})
		}
	}
	return l
}

// read computes as much of the configuration as is valid. Paths are not resolved.
func (l Layers) read() (Config, *document) {
	var inputs []input
	for _, t := range l.Local {
		inputs = append(inputs, input{t.Name, []byte(t.Text)})
	}
	d := newDocument()
	d.siteFile = SiteConfigName
	d.stored = true
	d.getenv = func(name string) string { return l.Env[name] }
	return d.read(append(inputs, input{SiteConfigName, []byte(l.Site)})), d
}

// SiteName returns the name of the gateway's site.
func (l Layers) SiteName() string {
	c, _ := l.read()
	return c.Gateway.Site
}

// NeedsRestartFor returns the options for which the gateway restarts if its site config changes from one document to another.
// They include l.NeedsRestart, since the gateway then reads its local config again.
func (l Layers) NeedsRestartFor(from, to *configdata.Document) []string {
	load := func(doc *configdata.Document) *Config {
		l.Site = doc.Text
		c, d := l.read()
		c.stamps = map[string]string{}
		for _, f := range c.files() {
			if file, isUploaded := doc.Files[*f.path]; isUploaded && f.isStamped() && d.positionOf(f.key).file == d.siteFile {
				c.stamps[f.key] = file.SHA256
				*f.path = filepath.Join(c.Gateway.Data, SiteConfigDir, *f.path)
			}
		}
		return &c
	}
	return append(load(from).NeedsRestart(load(to)), l.NeedsRestart...)
}

// SiteFilePrefix marks an Option's Value as the name of a file in the site config.
const SiteFilePrefix = "site:"

// DefaultOrigin is the Origin of an option that no layer sets.
const DefaultOrigin = "default"

// Option is an option of the effective configuration, or the header of a table.
type Option struct {
	Path    string `json:"path"`              // such as stream[1].retention; list entries include their index
	Value   any    `json:"value,omitempty"`   // a TOML string, number, bool or array; nil for a table
	Written any    `json:"written,omitempty"` // Value before environment variables are expanded; nil if it has none
	Origin  string `json:"origin"`            // FILE:LINE, SiteConfigName, "--data" or DefaultOrigin
	Scope   Scope  `json:"-"`
}

// Options returns the effective configuration in the order of sample.toml, with each table preceding its
// options. Unless all is set, it omits options that are left at their default.
func (l Layers) Options(all bool) []Option {
	c, d := l.read()
	if l.Data != "" {
		d.written["gateway.data"] = value{l.Data, l.Data}
		d.at["gateway.data"] = position{file: "--data"}
	}
	w := &walker{c: &c, d: d, all: all}
	w.table("", reflect.ValueOf(c), reflect.ValueOf(d.defaults))
	return w.options
}

// walker collects the options of a configuration.
type walker struct {
	c       *Config
	d       *document
	all     bool
	options []Option
}

// table adds the table at path with the values in v. The last argument holds the table's defaults.
func (w *walker) table(path string, v, defaults reflect.Value) {
	_, set := w.d.written[path]
	isEntry := strings.HasSuffix(path, "]")
	set = set || (!isEntry && w.d.isSet(path))
	start := len(w.options)
	w.options = append(w.options, Option{Path: path, Origin: w.origin(path, set), Scope: ScopeOf(path)})
	var inner []declaration
	for _, k := range optionsIn(path) {
		if field := fieldOf(v, k.key); field.Kind() == reflect.Struct || isList(field) {
			inner = append(inner, k)
		} else {
			w.option(join(path, k.key), field, fieldOf(defaults, k.key), k)
		}
	}
	empty := len(w.options) == start+1
	turnsTLSOn := set && strings.HasSuffix(path, ".tls") // even without options
	needsHeader := !empty || isEntry || turnsTLSOn
	if path == "" || !needsHeader {
		w.options = slices.Delete(w.options, start, start+1)
	}
	for _, k := range inner {
		p := join(path, k.key)
		field := fieldOf(v, k.key)
		switch {
		case p == internalTable && !w.d.isSet(p):
		case !isList(field):
			w.table(p, field, fieldOf(defaults, k.key))
		case field.Len() == 0 && w.d.isSet(p):
			w.insert(start, path, Option{Path: p, Value: []any{}, Origin: w.origin(p, true)})
		default:
			w.list(p, field)
		}
	}
}

// insert adds an option to the table at index start, adding the table's header if it is missing.
func (w *walker) insert(start int, table string, o Option) {
	switch {
	case table == "":
		w.options = slices.Insert(w.options, start, o)
	case start < len(w.options) && w.options[start].Path == table:
		w.options = slices.Insert(w.options, start+1, o)
	default:
		w.options = slices.Insert(w.options, start, Option{Path: table, Origin: o.Origin}, o)
	}
}

func (w *walker) list(path string, entries reflect.Value) {
	for i := range entries.Len() {
		p := fmt.Sprintf("%s[%d]", path, i)
		defaults := reflect.New(entries.Type().Elem()).Elem()
		newDocument().readTable(p, entryDefaults(p), defaults)
		w.table(p, entries.Index(i), defaults)
	}
}

// identifyingOptions lists the options that are always shown for a list entry.
var identifyingOptions = []string{"mqtt.listener.address", "mqtt.route.filter", "mqtt.route.stream", "stream.name"}

func (w *walker) option(path string, v, defaults reflect.Value, k declaration) {
	set, isSet := w.d.written[path]
	o := Option{Path: path, Value: set.expanded, Origin: w.origin(path, isSet), Scope: ScopeOf(path)}
	atDefault := reflect.DeepEqual(v.Interface(), defaults.Interface()) && !slices.Contains(identifyingOptions, entryIndex.ReplaceAllString(path, ""))
	switch {
	case !isSet && atDefault && !w.all:
		return
	case !isSet:
		o.Value = toValue(v, k)
	case !reflect.DeepEqual(set.written, set.expanded):
		o.Written = set.written
	}
	if IsFileOption(path) && o.Origin == SiteConfigName {
		o.Value = siteFileValue(o.Value)
		o.Written = siteFileValue(o.Written)
	}
	w.options = append(w.options, o)
}

// siteFileValue converts the value of a file option in the site config to the form that Option uses.
func siteFileValue(v any) any {
	name, _ := v.(string)
	if path, local := strings.CutPrefix(name, LocalFilePrefix); local {
		return path
	}
	if name == "" {
		return v
	}
	return SiteFilePrefix + name
}

func (w *walker) origin(path string, set bool) string {
	if !set {
		return DefaultOrigin
	}
	at := w.d.positionOf(path)
	if at.file == SiteConfigName || at.line == 0 {
		return at.file
	}
	return fmt.Sprintf("%s:%d", at.file, at.line)
}

// toValue returns the TOML value that sets a field to v.
func toValue(v reflect.Value, k declaration) any {
	for _, choice := range k.choices() {
		word, _ := strconv.Unquote(choice)
		meaning := reflect.ValueOf(keywords[word])
		comparable := v.Kind() != reflect.String && meaning.IsValid() && meaning.CanConvert(v.Type())
		if comparable && meaning.Convert(v.Type()).Equal(v) {
			return word
		}
	}
	switch typed := v.Interface().(type) {
	case metadata.Inverted:
		return !bool(typed)
	case time.Duration:
		return formatDuration(typed)
	}
	switch {
	case v.CanInt() && strings.HasSuffix(k.allowed, "B"):
		return formatSize(v.Int())
	case v.CanInt():
		return v.Int()
	case v.CanUint():
		return int64(v.Uint())
	case v.Kind() == reflect.Bool:
		return v.Bool()
	case v.Kind() == reflect.Slice:
		list := []any{}
		for i := range v.Len() {
			list = append(list, toValue(v.Index(i), declaration{}))
		}
		return list
	}
	return fmt.Sprint(cmp.Or(v.Interface(), ""))
}

// IsDefault reports whether no layer sets the option.
func (o Option) IsDefault() bool { return o.Origin == DefaultOrigin }

// Format renders options as TOML. The first callback returns an option's trailing comment, or "". An option
// for which isComment returns true is commented out, and so is a table header if isComment is true for the
// header and all its options. Either callback may be nil.
func Format(options []Option, comment func(Option) string, isComment func(Option) bool) string {
	var b strings.Builder
	for i, o := range options {
		line := "[" + entryIndex.ReplaceAllString(o.Path, "") + "]"
		switch _, key := split(o.Path); {
		case o.Value != nil:
			line = key + " = " + FormatValue(o.Value)
		case strings.HasSuffix(o.Path, "]"):
			line = "[" + line + "]"
		}
		if o.Value == nil && b.Len() > 0 {
			b.WriteByte('\n')
		}
		if isComment != nil && isComment(o) {
			if usedHeader := o.Value == nil && !areComments(options[i+1:], isComment); !usedHeader {
				line = "# " + line
			}
		}
		if o.Value != nil && comment != nil && comment(o) != "" {
			line = fmt.Sprintf("%-38s  # %s", line, strings.Join(strings.Fields(comment(o)), " ")) // a file name must not inject lines
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}

// areComments reports whether all options up to the next table are comments.
func areComments(options []Option, isComment func(Option) bool) bool {
	for _, o := range options {
		if o.Value == nil {
			break
		}
		if !isComment(o) {
			return false
		}
	}
	return true
}

// FormatValue renders a parsed TOML value on one line.
func FormatValue(v any) string {
	var parts []string
	switch v := v.(type) {
	case string:
		return quote(v)
	case []any:
		for _, entry := range v {
			parts = append(parts, FormatValue(entry))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			name := key
			if strings.Trim(key, "abcdefghijklmnopqrstuvwxyz_") != "" || key == "" {
				name = quote(key)
			}
			parts = append(parts, name+" = "+FormatValue(v[key]))
		}
		return "{ " + strings.Join(parts, ", ") + " }"
	}
	return fmt.Sprint(v)
}

// quote returns s as a TOML basic string. Some Go escapes, such as \x1b, are not valid in TOML.
func quote(s string) string {
	var b strings.Builder
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b.WriteString(`\` + string(r))
		case strconv.IsPrint(r):
			b.WriteRune(r)
		default:
			fmt.Fprintf(&b, `\U%08X`, r)
		}
	}
	return `"` + b.String() + `"`
}

// Locate maps errors in the site config to positions in the text it was built from, such as a file that the
// user edited.
func (l Layers) Locate(errs configdata.Errors, file string, text []byte) {
	values, err := ParseValues(file, text)
	if err != nil {
		return
	}
	at := positions(input{file, textfile.Plain(text)})
	c, _ := l.read()
	lists := Flatten("", values)
	var names, filters []string
	for _, s := range c.Streams {
		names = append(names, s.Name)
	}
	for _, r := range c.MQTT.Routes {
		filters = append(filters, r.Filter)
	}
	for _, e := range errs {
		path := inText(e.Key, "stream", "name", names, lists)
		path = inText(path, "mqtt.route", "filter", filters, lists)
		if place, ok := nearest(at, path); ok && e.File == SiteConfigName {
			e.File = file
			e.Line = place.line
			e.Column = place.column
			e.Key = path
		}
	}
	slices.SortStableFunc(errs, func(a, b *configdata.Error) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})
}

// inText returns the path that an option of a list's entry has in a text, which may have only some of the entries. The option id
// identifies an entry, and ids has its values in the effective config. lists has the lists of the text.
func inText(path, list, id string, ids []string, lists map[string]any) string {
	i := -1
	_, _ = fmt.Sscanf(path, list+"[%d]", &i) // after an error, i is still -1
	if i < 0 || i >= len(ids) {
		return path
	}
	entries, _ := lists[list].([]any)
	isIt := func(entry any) bool {
		table, _ := entry.(map[string]any)
		return table[id] == ids[i]
	}
	j := slices.IndexFunc(entries, isIt)
	if isInPlace := i < len(entries) && isIt(entries[i]); isInPlace || j < 0 { // two entries may have one id
		return path
	}
	return fmt.Sprintf("%s[%d%s", list, j, path[strings.IndexByte(path, ']'):])
}
